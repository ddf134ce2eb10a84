"""The shared-commit checker: a follower with a waiting client must learn that its entry is
committed.
"""

import pytest

from flowactor.raft import (
    Append,
    AppendReply,
    Effects,
    EntriesLoaded,
    LoadEntries,
    Receive,
    Role,
    ShareCommit,
)
from flowactor.simulation.checks.consensus.shared_commits import SharedCommitChecker
from flowactor.simulation.failure import CheckFailed
from tests.simulation.checks.consensus_story import Core

HAS_3 = Receive(2, AppendReply(1, True, 3, 1))


@pytest.fixture
def step():
    """Leader 1 has sent all entries up to 3 to node 2, and is asked to share its commit index."""
    checker, core = SharedCommitChecker(), Core(1, Role.LEADER, 3, 3, {2: 0})

    def step(*events, sent=(), loads=(), snapshots=()):
        messages = [(2, append) for append in sent]
        checker.stepped(
            1,
            core,
            events,
            Effects(messages=messages, loads=list(loads), snapshots=list(snapshots)),
        )

    step(sent=[Append(1, 3, 1, 2, 1, ())])
    step(ShareCommit((2,)), sent=[Append(1, 2, 1, 3, 1, ())])
    return step


def test_a_commit_is_shared_with_the_answer(step):
    """A commit that an append could not cover is shared once the peer has the entry, and only
    once.
    """
    step(HAS_3, sent=[Append(1, 3, 1, 3, 1, ())])
    step(HAS_3)


def test_a_commit_that_is_not_shared_is_found(step):
    """A leader that does not share the commit after the acknowledgement is reported."""
    with pytest.raises(CheckFailed, match="does not tell node 2 of commit 3"):
        step(HAS_3)


def test_entries_that_are_read_back_go_first(step):
    """Entries being read from disk have priority, because the commit index is sent with them."""
    step(HAS_3, loads=[LoadEntries(2, 4, 5, 100)])
    with pytest.raises(CheckFailed):
        step(EntriesLoaded(2, 0, ()))


def test_a_peer_that_needs_a_snapshot_is_told_after_it(step):
    """The leader no longer knows the term of the peer's last entry."""
    step(HAS_3, loads=[LoadEntries(2, 4, 5, 100)])
    step(EntriesLoaded(2, 0, ()), snapshots=[2])
    step(HAS_3)
    with pytest.raises(CheckFailed):
        step(Receive(2, AppendReply(1, True, 9, 1)))
