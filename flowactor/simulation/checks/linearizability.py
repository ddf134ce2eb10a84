"""Linearizability checker: searches for an order of the calls that explains all answers.

For example, a read that overlaps a write may return the old value or the new one, because either
call may take effect first. A read that is sent after the write was answered must not return the old
value. A call without an answer may take effect at any later time, or never.

Uses the algorithm of Wing and Gong in the form of Lowe ("Testing for linearizability", 2017, *just
in time*). It goes through the answers in order of arrival, and lets a call take effect only when an
answer requires it. It remembers visited configurations: the next answer, the open calls that took
effect, and the state. Each key is searched separately, because linearizability is local (Herlihy
and Wing 1990). The search is depth first, without recursion, and does not depend on the order of
sets.

Four rules shorten the search without changing its result:

- A call that cannot change the state takes effect as soon as it fits.
- An unanswered call is not applied if it would not change the state, or if the search was in the
  same configuration without it.
- Of unanswered calls with equal requests, the earliest goes first.
- A state that is too many steps from the next answer is not pursued.

A change must preserve these rules (see ``tests/simulation/checks/test_linearizability.py``):

- ``distance`` must never be too high, or correct histories fail.
- To the search, a call is *unanswered* if its ``returned_ns`` is None. It may still have an
  ``answer`` that ``simplified`` has inferred, and that only restricts where it can take effect.
- The ``arguments`` are (value,) for a write, (expected version, value) for a compare-and-set, and
  empty otherwise. So the last argument is always the written value.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Any, Final, Generic, Protocol, TypeVar

from attrs import evolve, frozen

from flowactor.errors import CallerError
from flowactor.simulation.checks.clients import (
    Deleted,
    Held,
    Mismatched,
    ObservedCall,
    Wrote,
    by_key,
    describe,
)
from flowactor.simulation.failure import CheckFailed

CONFIGURATIONS_MAX: Final = 100_000
"""Limit of visited configurations per key; takes a few seconds. Most histories need one per answer.
"""
EXPLAINING_MAX: Final = 3_000
"""Limit of visited configurations for shortening the report of a violation."""
COMPARISONS: Final = 100
"""This many comparisons with earlier configurations cost as much as visiting one more."""
LINES_MAX: Final = 24
"""Maximum number of calls shown in a report."""

S = TypeVar("S")


class Model(Protocol[S]):
    """Sequential specification of a key. States must be immutable and hashable."""

    def initial(self) -> S:
        """The state before the first call."""

    def step(self, state: S, operation: ObservedCall) -> Sequence[S]:
        """All possible states after ``operation`` took effect in ``state`` with its recorded
        answer. Empty if that answer is impossible. An unanswered call accepts any answer.
        """

    def changes(self, operation: ObservedCall) -> bool:
        """False if ``operation`` with its recorded answer can never change the state."""

    def distance(self, state: S, operation: ObservedCall) -> int:
        """Lower bound for the number of other calls that must take effect in ``state`` before
        ``operation`` can have its answer; 0 if unknown.
        """

    def simplified(self, history: Sequence[ObservedCall]) -> Sequence[ObservedCall]:
        """An equivalent history with fewer distinctions: the same calls at the same indexes,
        linearizable exactly if ``history`` is. May return ``history`` itself.
        """


class Undecided(CallerError):
    """The search was abandoned: too many concurrent or unanswered calls on one key. No violation
    was found so far.
    """


@frozen
class LinearizabilityViolation:
    """The reason why the calls on one key are not linearizable.

    Attributes:
        key: the key.
        operation: the first call, in order of answers, that fits into no order.
        prefix: this call and all calls sent before its answer: the shortest prefix with a
            violation. Calls still in progress then count with their later answers.
        needed: the part of the prefix that proves the violation: all calls that change the state,
            and the necessary reads.
        states: possible states of the key when that answer arrived, as text.
        total: number of calls on the key.
    """

    key: str
    operation: ObservedCall
    prefix: tuple[ObservedCall, ...]
    needed: tuple[ObservedCall, ...]
    states: tuple[str, ...]
    total: int

    def __str__(self) -> str:
        hidden = max(0, len(self.needed) - LINES_MAX)
        lines = [f"  ... {hidden} earlier ones"] if hidden else []
        lines += [
            describe(one) + ("   <-- fits nowhere" if one == self.operation else "")
            for one in self.needed[hidden:]
        ]
        return (
            f"{self.key!r}: no order of its calls explains their answers. The shortest invalid"
            f" prefix has {len(self.prefix)} of {self.total} calls; these matter:\n"
            + "\n".join(lines)
            + f"\n  possible states when that answer arrived: {' or '.join(self.states)}"
        )


def check_linearizable(
    operations: Iterable[ObservedCall],
    model: "Model[Any] | None" = None,
    checker: str = "I18",
    configurations_max: int = CONFIGURATIONS_MAX,
) -> None:
    """Check that the calls on each key are linearizable.

    Args:
        operations: calls on any number of keys, in any order.
        model: specification of a key; ``Register`` by default.
        checker: name of the invariant for failures.
        configurations_max: limit of the search for each key.

    Raises:
        CheckFailed: they are not; shows the shortest invalid prefix for the first such key.
        Undecided: the search reached its limit.
    """
    model = Register() if model is None else model
    violation = find_violation(operations, model, configurations_max)
    if violation is not None:
        raise CheckFailed(checker, str(violation))


def find_violation(
    operations: Iterable[ObservedCall],
    model: Model[S],
    configurations_max: int = CONFIGURATIONS_MAX,
) -> LinearizabilityViolation | None:
    """Find the first key, in sorted order, whose calls are not linearizable under ``model``.

    Raises:
        Undecided: the search reached its limit.
    """
    for key, history in by_key(operations).items():
        simplified = model.simplified(history)
        search = _Search(model, simplified, configurations_max)
        if not search.succeeds():
            return _explained(key, history, simplified, model, search)
    return None


# -- versioned register ---------------------------------------------------------------------------


class _Unread(Enum):
    """Replaces every value that no client read, because these need not be distinguished."""

    VALUE = "a value nobody read"

    def __repr__(self) -> str:
        return self.value


class Register:
    """A stand-alone variable as the state machine implements it: a value, and a version that counts
    writes.

    A missing variable has value None and version 0. After a delete, versions continue, or start at
    1 again if the group was below level ``LASTING_VERSIONS``. Clients cannot tell the level, so
    both are accepted. The state of a deleted variable has its last version, negated.
    Requests and answers come from ``checks.clients``; values must be hashable.
    """

    def initial(self) -> Held:
        """A missing variable."""
        return Held(None, 0)

    def step(self, state: Held, operation: ObservedCall) -> Sequence[Held]:
        """See ``Model``."""
        answer = operation.answer
        arguments = operation.arguments
        version = max(state.version, 0)
        match operation.what:
            case "read":
                return (state,) if answer in (None, Held(state.value, version)) else ()
            case "delete":
                fits = answer is None or answer == Deleted(changed=version > 0)
                return (Held(None, -abs(state.version)),) if fits else ()
            case "compare_and_set" if version != arguments[0]:
                # A bare ``Mismatched()`` is a refusal that did not tell the client the version.
                fits = answer is None or answer in (Mismatched(version), Mismatched())
                return (state,) if fits else ()
            case "write" | "compare_and_set":
                # These differ only after a delete, when the version continues or starts at 1.
                versions = dict.fromkeys((abs(state.version) + 1, version + 1))
                return [Held(arguments[-1], n) for n in versions if answer in (None, Wrote(n))]
            case other:
                raise AssertionError(f"a register has no operation {other!r}")

    def changes(self, operation: ObservedCall) -> bool:
        """See ``Model``."""
        return operation.what != "read" and not isinstance(operation.answer, Mismatched)

    def distance(self, state: Held, operation: ObservedCall) -> int:
        """See ``Model``. Versions increase by one, and only a delete reduces them."""
        version = abs(state.version)
        exists = state.version > 0
        match operation.answer:
            case Held(version=needed):
                if needed == 0:  # the read found no variable, which may take a delete
                    return 1 if exists else 0
                if state == operation.answer:
                    return 0
                if version < needed:
                    return needed - version
                # The version must start over: a delete if the variable exists, then the writes.
                return needed + 1 if exists else needed
            case Wrote(version=made):
                needed = made - 1  # the version that this write must find
                if version <= needed:
                    return needed - version
                is_deleted = state.version < 0
                return needed if is_deleted else needed + 1
            case _:
                return 0

    def simplified(self, history: Sequence[ObservedCall]) -> Sequence[ObservedCall]:
        """Merge all values that no client read. An unanswered write gets an answer if its value has
        no other writer and was read at a single version.
        """
        versions: dict[Any, list[int]] = {}
        for operation in history:
            if isinstance(operation.answer, Held):
                known = versions.setdefault(operation.answer.value, [])
                if operation.answer.version not in known:
                    known.append(operation.answer.version)
        writers = Counter(one.arguments[-1] for one in history if one.arguments)
        return [_simplified(one, versions, writers) for one in history]


def _simplified(
    operation: ObservedCall, versions: dict[Any, list[int]], writers: Counter[Any]
) -> ObservedCall:
    if not operation.arguments:
        return operation
    *others, value = operation.arguments
    read_at = versions.get(value, ())
    if not read_at:
        return evolve(operation, arguments=(*others, _Unread.VALUE))
    if operation.returned_ns is None and len(read_at) == 1 and writers[value] == 1:
        return evolve(operation, answer=Wrote(read_at[0]))
    return operation


# -- the search -----------------------------------------------------------------------------------


@frozen
class _Candidate:
    """A call in progress.

    Attributes:
        bit: marks the call as effective; answered and unanswered calls have separate sets of bits.
        operation: the call.
        changes: False if it cannot change the state.
        twin: bit of an earlier unanswered call with the same request, or 0.
    """

    bit: int
    operation: ObservedCall
    changes: bool
    twin: int = 0


@frozen
class _Moment:
    """The arrival of an answer.

    Attributes:
        index: index of the answered call in the history.
        now: the answered call.
        answered: all calls in progress that get an answer, now or later. Calls that change nothing
            are tried first.
        open: calls in progress that never get an answer. Rare requests are tried first, then late
            ones, because most calls take effect soon or never.
        changing: bits of the calls in ``answered`` that may change the state.
    """

    index: int
    now: _Candidate
    answered: tuple[_Candidate, ...]
    open: tuple[_Candidate, ...]
    changing: int


def _moments(model: Model[Any], history: Sequence[ObservedCall]) -> list[_Moment]:
    """All answers in order. A call sent at the time of an answer counts as sent before it. Bits are
    reused after a call was answered.
    """
    # An event is (time, 0 for a request or 1 for an answer, index in the history).
    events = [(one.invoked_ns, 0, index) for index, one in enumerate(history)]
    events += [
        (one.returned_ns, 1, index)
        for index, one in enumerate(history)
        if one.returned_ns is not None
    ]
    moments: list[_Moment] = []
    answered: dict[int, _Candidate] = {}  # the calls in progress that will be answered, by index
    unanswered: list[_Candidate] = []  # the calls so far that are never answered
    twins: dict[Any, int] = {}  # request -> the bit of its latest unanswered call
    alike = Counter(_request(one) for one in history if one.returned_ns is None)
    free: list[int] = []  # the bits that can be reused
    for _, is_end, index in sorted(events):
        one = history[index]
        if is_end:
            now = answered.pop(index)
            in_progress = sorted([now, *answered.values()], key=lambda one: one.changes)
            rarest_first = sorted(
                unanswered, key=lambda one: (alike[_request(one.operation)], -one.bit)
            )
            changing = sum(one.bit for one in in_progress if one.changes)
            moments.append(_Moment(index, now, tuple(in_progress), tuple(rarest_first), changing))
            free.append(now.bit)
        elif one.returned_ns is not None:
            # If no bit is free, the calls in progress use exactly the lowest bits.
            bit = free.pop() if free else 1 << len(answered)
            answered[index] = _Candidate(bit, one, model.changes(one))
        elif model.changes(one):
            request = _request(one)
            bit = 1 << len(unanswered)
            unanswered.append(_Candidate(bit, one, changes=True, twin=twins.get(request, 0)))
            twins[request] = bit
    return moments


def _request(operation: ObservedCall) -> tuple[Any, ...]:
    return operation.what, operation.arguments, operation.answer


_Configuration = tuple[int, int, int, S]
"""(number of the next answer, bits of effective answered calls, bits of effective unanswered calls,
state)
"""


class _Search(Generic[S]):
    """A search through one history.

    Attributes:
        furthest: after a failed search, the first answer that no order explains.
        states: the states that were possible there.
        visited: number of visited configurations; the search stops at ``configurations_max``.
    """

    def __init__(
        self, model: Model[S], history: Sequence[ObservedCall], configurations_max: int
    ) -> None:
        self._model: Final = model
        self._configurations_max: Final = configurations_max
        self._moments: Final = _moments(model, history)
        # (number, done, state) -> the value of ``spent`` at each visit. See ``succeeds``.
        self._seen: Final[dict[tuple[int, int, S], list[int]]] = {}
        self.visited = 0
        self.furthest = -1
        self.states: dict[S, None] = {}

    @property
    def index(self) -> int:
        """Index in the history of the call whose answer cannot be explained."""
        return self._moments[self.furthest].index

    def succeeds(self) -> bool:
        """True if some order explains all answers.

        Raises:
            Undecided: the search reached its limit.
        """
        moments = self._moments
        waiting = [(0, 0, 0, self._model.initial())]
        while waiting:
            # ``number`` is the next answer to explain. ``done`` and ``spent`` are bit sets of the
            # answered and the unanswered calls that have taken effect.
            number, done, spent, state = waiting.pop()
            while number < len(moments) and done & moments[number].now.bit:
                # This answer is explained. Clear its bit, which a later call reuses.
                done ^= moments[number].now.bit
                number += 1
            if number == len(moments):
                return True
            if number > self.furthest:
                self.furthest = number
                self.states.clear()
            if number == self.furthest:
                self.states[state] = None
            if self._is_new(number, done, spent, state):
                waiting += self._nexts(number, done, spent, state)
        return False

    def _is_new(self, number: int, done: int, spent: int, state: S) -> bool:
        """False if the search was here before with at least as many calls left."""
        before = self._seen.setdefault((number, done, state), [])
        # An earlier visit that had spent a subset of these calls had all the options of this one.
        if any(less & ~spent == 0 for less in before):
            return False
        self.visited += 1 + len(before) // COMPARISONS
        before.append(spent)
        if self.visited > self._configurations_max:
            raise Undecided(
                f"no result after {self.visited} ways to order {len(self._moments)} answers: use"
                " more keys, or fewer calls of unknown outcome on one key"
            )
        return True

    def _nexts(self, number: int, done: int, spent: int, state: S) -> list[_Configuration[S]]:
        """The possible next configurations. The last one is visited first."""
        moment = self._moments[number]
        answered_left = (moment.changing & ~done).bit_count()
        unanswered_left = len(moment.open) - spent.bit_count()
        # Give up if even all remaining calls cannot bring the state to the next answer.
        if self._model.distance(state, moment.now.operation) > answered_left + unanswered_left:
            return []
        nexts: list[_Configuration[S]] = []
        step = self._model.step
        for one in moment.answered:
            if not one.bit & done:
                after = step(state, one.operation)
                if after and not one.changes:
                    return [(number, done | one.bit, spent, state)]
                nexts += [(number, done | one.bit, spent, new) for new in after]
        for one in moment.open:
            # Of equal unanswered calls, the earlier one (``twin``) must take effect first.
            if not one.bit & spent and not one.twin & ~spent:
                after = step(state, one.operation)
                nexts += [(number, done, spent | one.bit, new) for new in after if new != state]
        nexts.reverse()
        return nexts


# -- reports --------------------------------------------------------------------------------------


def _explained(
    key: str,
    history: Sequence[ObservedCall],
    simplified: Sequence[ObservedCall],
    model: Model[S],
    search: _Search[S],
) -> LinearizabilityViolation:
    """Describe a violation, without the reads that are not needed to prove it. Tries to leave out
    all of them, then halves, quarters and so on, within a limited effort. Simplifications derived
    from omitted reads are not used.
    """
    last_ns = history[search.index].returned_ns
    assert last_ns is not None, "only an answered call can fail"
    prefix = [index for index, one in enumerate(history) if one.invoked_ns <= last_ns]
    if not _fails(_searched(model, history, prefix, EXPLAINING_MAX)):
        prefix = list(range(len(history)))  # later reads are needed to prove it
    needed = prefix
    optional = [p for p in prefix if p != search.index and not model.changes(simplified[p])]
    size = len(optional)
    effort = EXPLAINING_MAX
    while size and effort > 0:
        left = []
        for first in range(0, len(optional), size):
            chunk = optional[first : first + size]
            fewer = [index for index in needed if index not in chunk]
            trial = _searched(model, history, fewer, effort)
            if effort > 0 and _fails(trial):
                needed = fewer
            else:
                left += chunk
            effort -= trial.visited
        optional = left
        size = size // 2
    return LinearizabilityViolation(
        key,
        history[search.index],
        tuple(history[index] for index in prefix),
        tuple(history[index] for index in needed),
        tuple(map(str, search.states)),
        len(history),
    )


def _searched(
    model: Model[S], history: Sequence[ObservedCall], indexes: Sequence[int], effort: int
) -> _Search[S]:
    return _Search(model, model.simplified([history[index] for index in indexes]), effort)


def _fails(search: _Search[Any]) -> bool:
    try:
        return not search.succeeds()
    except Undecided:
        return False
