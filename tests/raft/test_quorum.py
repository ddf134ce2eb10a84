"""Quorum arithmetic, compared with a naive implementation."""

from itertools import combinations
from random import Random

import pytest

from flowactor.raft import Configuration
from flowactor.raft.quorum import VoteResult, majority, reached, verdict

COMPARISONS = 60_000


def naive_quorum(nodes, configuration):
    """Whether these nodes are a majority of the voters, and of the outgoing ones."""
    sets = [configuration.voters, configuration.outgoing]
    return all(
        2 * sum(voter in nodes for voter in voters) > len(voters) for voters in sets if voters
    )


def naive_reached(configuration, values):
    """The highest value that a quorum has reached, found by counting."""
    candidates = {0, *values.values()}
    everybody = range(1, 15)
    return max(
        value
        for value in candidates
        if naive_quorum({node for node in everybody if values.get(node, 0) >= value}, configuration)
    )


def naive_verdict(configuration, answers):
    """Won if a quorum said yes, lost if that is no longer possible."""
    yes = {node for node, answer in answers.items() if answer}
    silent = set(range(1, 15)) - set(answers)
    if naive_quorum(yes, configuration):
        return VoteResult.WON
    return VoteResult.PENDING if naive_quorum(yes | silent, configuration) else VoteResult.LOST


@pytest.mark.long
def test_quorum_arithmetic():
    """Commit indexes and results of votes agree with the naive implementation for 60,000 random
    inputs. They have 1 to 9 voters, half of them are joint with as many others, and there are
    learners, missing answers and answers of unknown nodes (paper 5.2, 5.3; thesis 4.3).
    """
    random = Random(1802)
    for number in range(COMPARISONS // 2):
        members = Configuration(
            voters=tuple(random.sample(range(1, 15), random.randint(1, 9))),
            learners=tuple(random.sample(range(1, 15), random.randint(0, 3))),
            outgoing=tuple(random.sample(range(1, 15), random.randint(1, 9) * (number % 2))),
        )
        told = random.sample(range(1, 15), random.randint(0, 14))
        values = {node: random.randint(0, 6) for node in told}
        answers = {node: random.random() < 0.5 for node in told}
        assert reached(members, values) == naive_reached(members, values), (number, members, values)
        assert verdict(members, answers) is naive_verdict(members, answers), (number, members)


def test_majorities_intersect():
    """Any two majorities of up to 7 voters have a common voter, and smaller sets may have none."""
    for count in range(1, 8):
        size = majority(count)
        groups = [set(group) for group in combinations(range(count), size)]
        assert all(a & b for a in groups for b in groups)
        smaller = [set(group) for group in combinations(range(count), size - 1)]
        assert not all(a & b for a in smaller for b in smaller)


def test_empty_set_of_voters_is_refused():
    """Counting the votes of an empty set is a bug."""
    with pytest.raises(AssertionError):
        reached(Configuration(), {})
    with pytest.raises(AssertionError):
        verdict(Configuration(), {})
