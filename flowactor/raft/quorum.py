"""Computes what a majority of the voters has agreed to. A joint configuration needs a majority in
each of its two sets.
"""

import enum
from collections.abc import Mapping, Sequence
from itertools import repeat

from flowactor.identity import NodeId
from flowactor.raft.configuration import Configuration


class VoteResult(enum.Enum):
    """The result of a vote."""

    WON = "won"
    LOST = "lost"
    PENDING = "pending"


def majority(voters: int) -> int:
    """The size of the smallest majority: any two of them share a voter."""
    return voters // 2 + 1


def reached(configuration: Configuration, values: Mapping[NodeId, int]) -> int:
    """The highest value that a quorum has reached. Voters without a value count as 0.

    For example, if three voters have stored the log up to 9, 7 and 4, a majority has reached 7.
    """
    index = _reached(configuration.voters, values)
    if configuration.outgoing:
        return min(index, _reached(configuration.outgoing, values))
    return index


def _reached(voters: Sequence[NodeId], values: Mapping[NodeId, int]) -> int:
    if not voters:
        raise AssertionError("a quorum of nobody agrees to everything")
    if len(voters) == 1:
        return values.get(voters[0], 0)
    return sorted(map(values.get, voters, repeat(0)))[-majority(len(voters))]


def verdict(configuration: Configuration, answers: Mapping[NodeId, bool]) -> VoteResult:
    """Won with a quorum of yes; lost once that is impossible. Only voters count."""
    verdicts = [_verdict(voters, answers) for voters in configuration.quorums]
    if VoteResult.LOST in verdicts:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in verdicts else VoteResult.WON


def _verdict(voters: Sequence[NodeId], answers: Mapping[NodeId, bool]) -> VoteResult:
    if not voters:
        raise AssertionError("a vote of nobody")
    yes = sum(answers.get(voter, False) for voter in voters)
    no = sum(not answers.get(voter, True) for voter in voters)
    if yes >= majority(len(voters)):
        return VoteResult.WON
    if len(voters) - no < majority(len(voters)):
        return VoteResult.LOST
    return VoteResult.PENDING
