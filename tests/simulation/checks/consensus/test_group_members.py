"""The consensus checker on membership (I13): valid changes pass, and nodes that change members,
lead or campaign against the rules fail at that step.
"""

from functools import partial

import pytest

from flowactor.limits import ELECTION_TICKS_MIN
from flowactor.raft import Append, AppendReply, Configuration, Receive, Role, Tick, Vote
from flowactor.raft.membership import configuration_entry
from tests.simulation.checks.consensus_story import Story, begun
from tests.simulation.checks.consensus_story import entry as entry_of
from tests.simulation.checks.violations import assert_violates, violations


def members(index, *voters, learners=()):
    """An entry of term 1 with this configuration."""
    return configuration_entry(1, index, Configuration(voters, learners))


@pytest.fixture
def story():
    """Three nodes without any steps."""
    return Story()


def commits(story, entry, follower):
    """Let leader 1 append a configuration at index 2 and commit it with a follower. Node 2 already
    has the blank entry before it.
    """
    (blank,) = story.checker.committed
    story.step(1, entries=[entry])
    story.sync(1)
    if follower == 2:
        story.append(2, 1, blank, entry)
    else:
        story.append(follower, 1, None, blank, entry)
    story.step(1, Receive(follower, AppendReply(1, True, 2, 1)), commit=2)


def test_a_sound_change_passes(story):
    """A voter may become a learner once an entry of the leader's term is committed."""
    begun(story)
    commits(story, members(2, 1, 2, learners=(3,)), 2)
    assert story.coverage["members changed"] == 1
    assert story.checker.members == Configuration((1, 2), (3,))
    assert story.checker.is_able([1, 2])
    assert not story.checker.is_able([1, 3])


def test_a_leader_commits_before_it_changes_the_members(story):
    """In one step it commits with the old members and appends the new ones, which count from then
    on.
    """
    blank, payload, entry = begun(story), entry_of(2, 1), members(3, 1, 3)
    story.step(1, entries=[payload])
    story.sync(1)
    story.append(2, 1, blank, payload)
    story.step(1, Receive(2, AppendReply(1, True, 2, 1)), commit=2, entries=[entry])
    story.sync(1)
    story.append(2, 1, payload, entry)
    answer = Receive(2, AppendReply(1, True, 3, 1))
    assert_violates("I8", partial(story.step, 1, answer, commit=3))


def change_before_an_entry_of_the_own_term_is_committed(story):
    story.elect(1, 1, 2, 3)
    return partial(story.step, 1, entries=[members(2, 1, 2)])


def change_inside_another(story):
    begun(story)
    story.step(1, entries=[members(2, 1, 2)])
    return partial(story.step, 1, entries=[members(3, 1)])


def vote_for_one_who_has_nothing(story):
    begun(story)
    return partial(story.step, 1, entries=[members(2, 1, 2, 3, 4)])


def change_to_voters_that_share_nobody(story):
    begun(story)
    return lambda: commits(story, members(2, 3), 3)


def leader_that_stays_when_it_is_removed(story):
    begun(story)
    blank, entry = story.checker.committed[0], members(2, 2, 3)
    story.append(3, 1, None, blank, entry)
    commits(story, entry, 2)
    for _ in range(3 * ELECTION_TICKS_MIN):  # it may hand over meanwhile
        story.step(1, Tick())
    return partial(story.step, 1, Tick())


def campaign_of_one_who_was_removed(story):
    begun(story)
    blank, entry = story.checker.committed[0], members(2, 1, 2)
    commits(story, entry, 2)
    append = Receive(1, Append(1, 0, 0, 2, 1, (blank, entry)))
    story.step(3, append, entries=[blank, entry], commit=2)
    story.sync(3)
    story.cores[3].members = Configuration((1, 2))
    story.vote(3, 2, 3)
    return lambda: story.step(3, messages=[(1, Vote(2, 2, 1, pre=False))])


def other_members_than_in_the_log(story):
    begun(story)
    story.step(1, entries=[members(2, 1, 2)])
    return partial(story.step, 1, role=Role.FOLLOWER)


WRONG = (
    change_before_an_entry_of_the_own_term_is_committed,
    change_inside_another,
    vote_for_one_who_has_nothing,
    change_to_voters_that_share_nobody,
    leader_that_stays_when_it_is_removed,
    campaign_of_one_who_was_removed,
    other_members_than_in_the_log,
)


@violations([("I13", prepare) for prepare in WRONG])
def test_violation_is_reported(story, invariant, prepare):
    """All steps but the last pass, and the last one is reported under its invariant."""
    assert_violates(invariant, prepare(story))
