"""A node that is not a voter influences no decision, whatever it has announced and when."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flowactor.identity import ACTOR_VERSION
from flowactor.levels import VOTERS_DECIDE
from flowactor.machine.alerts.handlers import DeclareHandler, Handler
from flowactor.machine.level import RaiseLevel
from flowactor.machine.operations import AnnounceNode, ReportDisk
from flowactor.machine.requests import StartRun
from flowactor.machine.retention.attributes import DeclareRetention, Keep

UPGRADE = RaiseLevel(VOTERS_DECIDE, "test")
REMOVAL = "removal"
PAST = [
    AnnounceNode(2, "first", (("Cart", ACTOR_VERSION), ("T", 1), ("T", 2), ("U", 1))),
    DeclareRetention(2, Keep(1, 1)),
    DeclareHandler(2, Handler(1, "T")),
    ReportDisk(2, True),
    REMOVAL,
]


def decisions(make_group, events):
    group = make_group(voters=(1, 2))
    group.apply(RaiseLevel(VOTERS_DECIDE - 1, "test"))
    group.announce(1, ("T", 1))
    for event in events:
        group.configure(1) if event == REMOVAL else group.apply(event)
    group.start("kept")
    found = {
        "retention": group.machine.retention.filing_of("kept"),
        "version": group.ask(StartRun("a", "a", "T", 0, b"", 1)),
        "unknown type": group.ask(StartRun("b", "b", "U", 0, b"", 1)),
        "actor id": group.ask(StartRun("Cart/1", "c", "T", 1, b"", 1)),
        "handlers": group.machine.alerts.handlers,
        "full disks": group.machine.disks.blocking(),
    }
    group.check()
    return found


@settings(max_examples=25)
@given(events=st.permutations([*PAST, UPGRADE]))
def test_the_group_decides_as_if_the_node_had_never_spoken(make_group, events):
    """That includes reports that arrive after the removal, and removals before the upgrade."""
    assert decisions(make_group, events) == decisions(make_group, [UPGRADE, REMOVAL])


@pytest.mark.parametrize("what", ["retention", "version", "unknown type", "actor id", "handlers"])
def test_older_levels_keep_their_rules(make_group, what):
    """Nodes of the released versions must reach the same state."""
    assert decisions(make_group, PAST)[what] != decisions(make_group, [REMOVAL])[what]
