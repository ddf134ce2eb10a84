"""Keeps the large values of a fork's plan as deltas. Since level 9.

A fork's *plan* holds the history that the fork keeps, and must fit into one log entry. An agent
that passes its growing conversation to every step has a small history on a node, which stores only
the differences. Written out in full, the same history would be too large for a plan.

The stored form of a delta is its *own* bytes followed by the stored form of its base, so it can be
opened without looking anything up. The *parts* of a plan are its events, commands and checkpoints,
and the *ordinal* of a part is its index among them.

A part has at most one field that can be listed, such as a step's arguments or result.
``with_repeated_value(part, f)`` replaces that field's value with ``f(value)``, and returns a part
without such a field unchanged.

**Example.** The commands at ordinals 1 and 3 have the arguments A and B, where B is A with one more
message. ``packed`` empties both arguments, and *lists* them in ``ForkPlan.values``:

    index   ordinal   own                       base
    0       1       A, sealed                 -1 (none)
    1       3       B's difference from A     0

The stored form of B is then ``values[1].own + values[0].own``. When the state machine starts the
fork, ``PlanValues`` puts the values back one at a time. It writes A into the history row of the
first command. The row of the second command gets only the difference, and a reference to the bytes
of A in the earlier row (``machine.values.shared_values``).

The last value of a variable is never listed. It outlives the history, and as a delta it would keep
its base alive too.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain, count
from typing import Any, Final, TypeVar

from attrs import evolve

from flowactor.codec import records
from flowactor.codec.sealing import Sealer
from flowactor.codec.similar_values import CandidateValue, most_similar, samples_of, worth_keeping
from flowactor.errors import InvalidInput, UnsealError
from flowactor.limits import DELTA_BYTES_MIN, OPERATION_BYTES_MAX
from flowactor.machine.commands import SetVariable
from flowactor.machine.events import RunEvent
from flowactor.machine.forks.plan import ForkPlan, KeptActivation, PlanValue
from flowactor.machine.history import Checkpoint, HistoryRecord
from flowactor.machine.values.repeated_values import with_repeated_value
from flowactor.machine.values.shared_values import SharedRow, SharedValue, locate

T = TypeVar("T")


class PlanValues:
    """Puts the listed values back into a plan. Read ``kept``, ``inbox`` and ``checkpoints`` once
    each, in that order.

    The order matters because a part does not know its ordinal: ``whole`` counts the parts as they
    pass. To write a history, alternate between reading parts and calling ``row`` for the records
    that hold them. In the module's example:

    1. ``kept`` yields the activation with A, and adds index 0 to ``_unwritten``.
    2. ``row`` finds A in the encoded record, and notes its row and offset in ``_written``.
    3. ``kept`` yields the activation with B, whose stored form ends with the bytes of A.
    4. ``row`` keeps B's own bytes, and replaces the bytes of A with a reference to that offset.

    Args:
        convert: is applied to each stored value. ``row`` searches for the stored bytes, so it needs
            the default, which changes nothing.
    """

    def __init__(self, plan: ForkPlan, convert: Callable[[bytes], bytes] = bytes) -> None:
        self._plan: Final = plan
        self._convert: Final = convert
        self._indexes: Final = {value.place: index for index, value in enumerate(plan.values)}
        self._ordinals: Final = count()
        # The indexes of the values that have been put back, but are not in a history row yet.
        self._unwritten: Final[list[int]] = []
        # For the others, the number of the row that has their own bytes, and the offset in it.
        self._written: Final[dict[int, tuple[int, int]]] = {}

    def kept(self) -> Iterator[KeptActivation]:
        for one in self._plan.kept:
            events = tuple(map(self.whole, one.events))
            yield evolve(one, events=events, commands=tuple(map(self.whole, one.commands)))

    def inbox(self) -> Iterator[RunEvent]:
        return map(self.whole, self._plan.inbox)

    def checkpoints(self) -> Iterator[Checkpoint]:
        return map(self.whole, self._plan.checkpoints)

    def whole(self, part: T) -> T:
        """Return the plan's next event, command or checkpoint with its value."""
        ordinal = next(self._ordinals)
        index = self._indexes.get(ordinal)
        if index is None:
            return part
        self._unwritten.append(index)
        return with_repeated_value(part, lambda _: self._convert(_stored(self._plan.values, index)))

    def row(self, record: HistoryRecord, number: int) -> bytes | None:
        """Return the stored bytes of the history row ``number``, which holds parts that were just
        read. None if it has no listed value.
        """
        if not self._unwritten:
            return None
        encoded = records.encode(record)
        values = self._plan.values
        shared: list[SharedValue] = []  # references to bytes that earlier rows hold
        rest = bytearray()  # the encoded record without those bytes
        starts: dict[int, int] = {}  # where in ``rest`` the newly written values begin
        done = 0  # how much of ``encoded`` has been handled
        while self._unwritten:
            at = _find(_stored(values, self._unwritten[0]), encoded, done)
            if at < 0:
                break
            rest += encoded[done:at]
            done = at
            for index in _chain(values, self._unwritten.pop(0)):
                own = values[index].own
                if index in self._written:
                    earlier_row, offset = self._written[index]
                    shared.append(SharedValue(len(rest), earlier_row, offset, len(own)))
                else:
                    starts[index] = len(rest)
                    rest += own
                done += len(own)
        rest += encoded[done:]
        data = records.encode(SharedRow(tuple(shared), bytes(rest))) if shared else encoded
        # ``rest`` must stay the last field of ``SharedRow``, so that ``data`` ends with it.
        header_size = len(data) - len(rest)
        for index, start in starts.items():
            self._written[index] = (number, header_size + start)
        return data


def _find(value: bytes, data: bytes, start: int) -> int:
    try:
        return locate(value, data, start)
    except ValueError:  # it belongs to a later row
        return -1


def _chain(values: Sequence[PlanValue], index: int) -> Iterator[int]:
    """Yield the index of a listed value, then the index of its base, and so on."""
    yield index
    while 0 <= values[index].base < index:
        index = values[index].base
        yield index


def _stored(values: Sequence[PlanValue], index: int) -> bytes:
    """The stored form of a listed value, which includes its bases."""
    return b"".join(values[each].own for each in _chain(values, index))


def _with_parts(plan: ForkPlan, new: Callable[[Any], Any]) -> ForkPlan:
    """Replace each event, command and checkpoint, in the order in which ordinals are counted."""

    def each(parts: tuple[object, ...]) -> tuple[Any, ...]:
        return tuple(map(new, parts))

    kept = tuple(evolve(k, events=each(k.events), commands=each(k.commands)) for k in plan.kept)
    return evolve(plan, kept=kept, inbox=each(plan.inbox), checkpoints=each(plan.checkpoints))


def unpacked(plan: ForkPlan) -> ForkPlan:
    """Return a plan with all its stored values in place. It can be very large."""
    return evolve(_with_parts(plan, PlanValues(plan).whole), values=())


def plain_values(plan: ForkPlan) -> PlanValues:
    """Read the plan of a client, whose values are not encrypted."""
    return PlanValues(plan, Sealer().open)


def listed_values(plan: ForkPlan) -> Iterator[bytes]:
    """Yield the plain form of each listed value of a client's plan.

    Raises:
        InvalidInput: one is damaged, or an activation is larger than any that a node can record.
    """
    sealer = Sealer()
    sizes: dict[int, int] = {}
    for index, value in enumerate(plan.values):
        try:
            plain = sealer.open(_stored(plan.values, index))
        except UnsealError:
            raise InvalidInput(f"value {index} of the fork is damaged") from None
        sizes[value.place] = len(plain)
        yield plain
    ordinals = count()
    for one in plan.kept:
        listed = [sizes.get(next(ordinals), 0) for _ in chain(one.events, one.commands)]
        command_sizes = listed[len(one.events) :]  # events may have had log entries of their own
        if sum(command_sizes) > OPERATION_BYTES_MAX:
            raise InvalidInput(f"an activation of the fork exceeds {OPERATION_BYTES_MAX} bytes")


def packed(plan: ForkPlan, sealer: Sealer) -> ForkPlan:
    """Return a client's plan with its large values listed and sealed. The others stay plain."""
    reader = plain_values(plan)
    ordinals = count()
    values: list[PlanValue] = []
    # The possible bases. Here, the ``row`` of a candidate is its index in ``values``.
    candidates: list[CandidateValue] = []
    last_assignments = {each.name: each for each in plan.commands if isinstance(each, SetVariable)}

    def list_value(ordinal: int, value: bytes) -> bytes:
        """List a value if it is large, and return what remains of it in its part."""
        if len(value) < DELTA_BYTES_MIN:
            return value
        best = most_similar(value, candidates)
        delta = best and sealer.seal_as_delta(value, _stored(values, best.row))
        stored, base_length = delta or (sealer.seal(value), 0)
        base = -1
        if best and delta:
            # The sealer may have used a base of the candidate instead. The length tells which.
            lengths = ((each, len(_stored(values, each))) for each in _chain(values, best.row))
            base = next(each for each, length in lengths if length == base_length)
        new = CandidateValue(
            row=len(values),
            offset=0,
            length=len(stored),
            size=len(value),
            samples=samples_of(value),
            is_delta=bool(delta),
        )
        candidates[:] = worth_keeping([*candidates, new])
        values.append(PlanValue(ordinal, stored[: len(stored) - base_length], base))
        return b""

    def pack(part: T) -> T:
        ordinal = next(ordinals)
        whole = reader.whole(part)
        if isinstance(part, SetVariable) and last_assignments[part.name] is part:
            return whole  # a variable's last value outlives the history
        return with_repeated_value(whole, lambda value: list_value(ordinal, value))

    short = _with_parts(plan, pack)
    return evolve(short, values=tuple(values))
