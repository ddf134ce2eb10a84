"""Records the calls of simulated clients, and checks that their answers are consistent.

Each check costs no more than sorting the record. Versions show which value is newer, but at older
levels they start again after a delete, so I14 and I20 make no claims across a delete. The
linearizability checker (I18) does, and implies both. These checks are faster, and describe a
problem in one line.
"""

from bisect import bisect_right
from collections.abc import Container, Iterable, Mapping
from itertools import accumulate
from math import inf
from typing import Any, Final

from attrs import frozen

from flowactor.machine.replies import Ending, Moved, Rejected
from flowactor.simulation.failure import CheckFailed

# -- records --------------------------------------------------------------------------------------


@frozen
class ObservedCall:
    """A client's request and its answer.

    Requests about variables, with their arguments and answers:

    - ``read`` () -> ``Held``
    - ``write`` (value,) -> ``Wrote``
    - ``delete`` () -> ``Deleted``
    - ``compare_and_set`` (expected version, value) -> ``Wrote`` or ``Mismatched``

    Calls that certainly had no effect are not recorded.

    Attributes:
        client: number of the client, from 1. In ``final_reads``, the negated number of a node.
        number: number of the request at this client, from 1.
        key: the variable. Calls on different keys are independent.
        what, arguments: the request.
        invoked_ns: when the request was sent.
        returned_ns: when the answer arrived. None if none arrived: the call may take effect at any
            later time, or never. Only the order of times matters; calls at equal times are
            concurrent.
        answer: the answer.
    """

    client: int
    number: int
    key: str
    what: str
    arguments: tuple[Any, ...]
    invoked_ns: int
    returned_ns: int | None = None
    answer: Any = None

    def __attrs_post_init__(self) -> None:
        assert self.returned_ns is None or self.returned_ns >= self.invoked_ns, self


@frozen
class Held:
    """State of a variable. A missing one has value None and version 0."""

    value: Any
    version: int


@frozen
class Wrote:
    """Answer to a write that created this version."""

    version: int


@frozen
class Deleted:
    """Answer to a delete. ``changed`` is False if the variable did not exist."""

    changed: bool


@frozen
class Mismatched:
    """Answer to a compare-and-set that changed nothing. ``version`` is the actual one, if known."""

    version: int | None = None


def by_key(operations: Iterable[ObservedCall]) -> dict[str, list[ObservedCall]]:
    """The calls on each key in the order in which they were sent; keys sorted."""
    found: dict[str, list[ObservedCall]] = {}
    for operation in operations:
        found.setdefault(operation.key, []).append(operation)
    return {
        key: sorted(found[key], key=lambda one: (one.invoked_ns, one.client, one.number))
        for key in sorted(found)
    }


def describe(operation: ObservedCall) -> str:
    """One line with client, times, request and answer."""
    arguments = ", ".join(map(repr, operation.arguments))
    begun = operation.invoked_ns / 1e9
    ended = "..."
    if operation.returned_ns is not None:
        ended = f"{operation.returned_ns / 1e9:.9f}"
    answer = "unknown" if operation.returned_ns is None else repr(operation.answer)
    client = operation.client
    who = f"client {client:<3}" if client >= 0 else f"node {-client:<5}"
    return (
        f"  {who} #{operation.number:<4} {begun:.9f} - {ended:<12} s"
        f"  {operation.what}({arguments}) -> {answer}"
    )


# -- freshness ------------------------------------------------------------------------------------


def check_fresh_reads(operations: Iterable[ObservedCall]) -> None:
    """I14: a read returns at least the newest version that was acknowledged before it was sent.

    Raises:
        CheckFailed: names the read and the write it missed.
    """
    for history in by_key(operations).values():
        for stretch in _stretches(history):
            _check_not_older("I14", stretch, [one for one in stretch if _wrote(one)])


def check_session_order(operations: Iterable[ObservedCall]) -> None:
    """I20: the reads of one client never go back in time, and include that client's own writes.

    Raises:
        CheckFailed: names the read and the newer version that its client already knew.
    """
    for history in by_key(operations).values():
        for stretch in _stretches(history):
            clients: dict[int, list[ObservedCall]] = {}
            for one in stretch:
                clients.setdefault(one.client, []).append(one)
            for own in clients.values():
                _check_not_older("I20", own, own)


def _wrote(operation: ObservedCall) -> bool:
    return isinstance(operation.answer, Wrote)


def _stretches(history: Iterable[ObservedCall]) -> list[list[ObservedCall]]:
    """Split the answered reads and writes wherever a delete may have happened. Within each part a
    higher version is a newer one.
    """
    history = list(history)
    deletes = [one for one in history if one.what == "delete"]
    begins = [one.invoked_ns for one in deletes]
    # ``history`` is sorted by sending time. ``ends[i]`` is when the deletes up to ``i`` had all
    # ended.
    ends = list(accumulate((_end_of(one) for one in deletes), max))
    stretches: list[list[ObservedCall]] = [[] for _ in range(len(deletes) + 1)]
    for one in history:
        if one.returned_ns is not None and isinstance(one.answer, Held | Wrote):
            # ``before`` deletes were sent before this answer. Use the call only if all of them had
            # ended before it was sent.
            before = bisect_right(begins, one.returned_ns)
            if not before or ends[before - 1] < one.invoked_ns:
                stretches[before].append(one)
    return stretches


def _end_of(operation: ObservedCall) -> float:
    """The latest time at which the call can take effect."""
    return inf if operation.returned_ns is None else operation.returned_ns


def _check_not_older(
    checker: str, stretch: Iterable[ObservedCall], sources: Iterable[ObservedCall]
) -> None:
    """Each read in ``stretch`` has at least the version of all ``sources`` answered before it was
    sent.
    """
    known = sorted(sources, key=_end_of, reverse=True)
    newest: ObservedCall | None = None
    for read in stretch:
        if not isinstance(read.answer, Held):
            continue
        while known and _end_of(known[-1]) < read.invoked_ns:
            one = known.pop()
            if newest is None or one.answer.version > newest.answer.version:
                newest = one
        if newest is not None and read.answer.version < newest.answer.version:
            raise CheckFailed(
                checker,
                f"{read.key!r}: a read returned version {read.answer.version}, but version"
                f" {newest.answer.version} was known before the read was sent\n"
                f"{describe(newest)}\n{describe(read)}",
            )


# -- phantoms -------------------------------------------------------------------------------------


def check_no_phantoms(operations: Iterable[ObservedCall]) -> None:
    """I20: a read only returns values whose write was sent before the read was answered. Its
    version is at most the number of writes sent by then.

    Raises:
        CheckFailed: names the read.
    """
    for history in by_key(operations).values():
        writes = [one for one in history if one.what in ("write", "compare_and_set")]
        begins = [one.invoked_ns for one in writes]
        first: dict[Any, int] = {}  # value -> when the first write of it was sent
        for one in writes:
            if not isinstance(one.answer, Mismatched):
                first.setdefault(one.arguments[-1], one.invoked_ns)
        for read in history:
            if isinstance(read.answer, Held) and read.answer.version:
                asked = bisect_right(begins, _end_of(read))
                if first.get(read.answer.value, inf) > _end_of(read):
                    _phantom(read, "no client had sent a write of that value")
                if read.answer.version > asked:
                    _phantom(read, f"only {asked} writes had been sent")


def _phantom(read: ObservedCall, why: str) -> None:
    raise CheckFailed("I20", f"{read.key!r}: {why}\n{describe(read)}")


# -- durability -----------------------------------------------------------------------------------


def check_acknowledged_everywhere(
    acknowledged: Iterable[tuple[str, int]], applied: Mapping[int, Container[tuple[str, int]]]
) -> None:
    """I17: after recovery, every acknowledged command is in every replica.

    Args:
        acknowledged: (session, sequence) of the commands acknowledged to clients.
        applied: node -> the commands it has applied.

    Raises:
        CheckFailed: names the first missing command and the nodes that lack it.
    """
    for command in acknowledged:
        missing = [node for node in sorted(applied) if command not in applied[node]]
        if missing:
            session, sequence = command
            raise CheckFailed(
                "I17",
                f"sequence {sequence} of session {session!r} was acknowledged, but is missing on"
                f" node {', '.join(map(str, missing))}",
            )


def final_reads(
    replicas: Mapping[int, Mapping[str, Held]], keys: Iterable[str], at_ns: int
) -> list[ObservedCall]:
    """I17 for values: the final content of every replica, as reads to be appended to a history,
    where they must fit like any other read. Their client number is the negated node number.

    Args:
        replicas: node -> key -> state, for the variables that exist.
        keys: every key of the history.
        at_ns: a time after all answers of the history.
    """
    return [
        ObservedCall(-node, number, key, "read", (), at_ns, at_ns, stored.get(key, Held(None, 0)))
        for node, stored in sorted(replicas.items())
        for number, key in enumerate(sorted(keys), 1)
    ]


# -- exactly once ---------------------------------------------------------------------------------


class RepliedOnce:
    """I19: every client command, identified by (session, sequence), is applied once.

    A second application shows in its reply: another version, or a run that already exists. Other
    checks must find a second application with an identical reply.
    """

    def __init__(self) -> None:
        self._replies: Final[dict[tuple[str, int], tuple[int, int, object]]] = {}

    def applied(self, node: int, index: int, replies: Iterable[tuple[str, int, object]]) -> None:
        """Check the replies to the entry at ``index``, which ``node`` has applied.

        Raises:
            CheckFailed: a command had a different reply before.
        """
        for session, sequence, reply in replies:
            if not sequence or (isinstance(reply, Rejected) and reply.code == "SessionExpired"):
                continue  # 0 opens a session; expired sessions are refused without any effect
            if isinstance(reply, Moved | Ending):
                continue  # not applied; the client will ask again
            first = self._replies.setdefault((session, sequence), (node, index, reply))
            first_node, first_index, first_reply = first
            if first_reply != reply:
                raise CheckFailed(
                    "I19",
                    f"sequence {sequence} of session {session!r} was answered twice:"
                    f" {first_reply} at entry {first_index} on node {first_node},"
                    f" {reply} at entry {index} on node {node}",
                )
