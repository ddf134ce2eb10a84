"""The bug of 2015 in changes of members that begin before an entry of the leader's own term is
committed (rule *config_needs_own_term_commit*).
"""

import pytest

from flowactor.raft import changes
from flowactor.raft.roles import Leader
from flowactor.simulation.checks.consensus.safety import ConsensusChecker
from tests.raft.membership_search import FourVoters, Scene, play_random, shrink, violation

FOUND_BY = 906
"""The first seed that finds the bug without the rule. Of 10,000 seeds one more does."""

FOUND = [
    Scene(4, "campaigns", 3, (2, 3, 4)),
    Scene(4, "removes", 1, (3, 4)),
    Scene(1, "removes", 3, (1,)),
    Scene(1, "campaigns", 4, (1, 2)),
]
"""These scenes after shrinking."""


@pytest.fixture
def without_the_rule(monkeypatch):
    """Let leaders change members at once, and disable the check of this rule."""
    objection = changes._objection

    def rash(state, wanted):
        role = state.role
        if not isinstance(role, Leader):
            return objection(state, wanted)
        kept, role.first_index = role.first_index, 0
        try:
            return objection(state, wanted)
        finally:
            role.first_index = kept

    monkeypatch.setattr(changes, "_objection", rash)
    monkeypatch.setattr(ConsensusChecker, "_changes_members", lambda *step: None)


def test_the_bug_of_2015():
    """Node 4 removes node 1, which does not know of it and removes node 3. With the rule, both must
    first commit in their own term, and a leader that has not cannot be elected again.
    """
    assert violation(FOUND) == ""
    assert play_random(FOUND_BY)[1] == ""


@pytest.mark.usefixtures("without_the_rule")
def test_the_bug_of_2015_without_the_rule():
    """Two of {2, 3, 4} commit an entry with leader 4. Then two of {1, 2, 4} elect node 1, which
    does not have this entry, so a committed entry is lost.
    """
    assert "I7" in violation(FOUND)


@pytest.mark.long
@pytest.mark.usefixtures("without_the_rule")
def test_the_search_finds_the_bug_of_2015():
    """A random search finds it, and then removes the steps that are not necessary."""
    scenes, found = play_random(FOUND_BY)
    assert "I7" in found
    assert shrink(scenes) == FOUND


@pytest.mark.usefixtures("without_the_rule")
def test_the_bug_of_2015_needs_every_scene():
    """Any three of the scenes violate no invariant."""
    for place in range(len(FOUND)):
        assert violation(FOUND[:place] + FOUND[place + 1 :]) == ""


def test_scenes_do_what_they_say():
    """In one scene only the leader has the change in its log. In another a majority has it, and it
    is committed.
    """
    cluster = FourVoters()
    cluster.play(Scene(1, "removes", 4, (1,)))
    assert [cluster.status(node).configuration.voters for node in (1, 2)] == [
        (1, 2, 3),
        (1, 2, 3, 4),
    ]
    cluster = FourVoters()
    cluster.tick(times=3)
    cluster.play(Scene(1, "removes", 4, (1, 2)))
    assert cluster.status(1).commit_index == cluster.status(1).configuration_index
