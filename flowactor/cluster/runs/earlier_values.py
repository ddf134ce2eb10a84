"""Records a run's large values as deltas against similar values in its history. Since level 8.

This covers the values that a run tends to repeat: the arguments and results of steps, checkpoints,
variables, the attributes of actors, and the run's own result or next input. Messages, answers,
stream values and the entries of collections are also stored outside the history, where a delta
would need a copy of its base. Any value in the history can be a base.

Only the owner does this, and its choices are not rules: whatever it picks, every node restores the
same bytes (``machine.values.shared_values``). It keeps a few samples of each recent value, and
takes the value whose samples best match the new one. It finds these values in the newest rows of
the history, so a new owner continues where the previous one stopped.
"""

from collections.abc import Callable, Sequence
from functools import cache, partial
from threading import get_ident
from typing import Final, NamedTuple, TypeVar

from attrs import evolve

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.runs.large_sealing import RunBySize
from flowactor.codec import records
from flowactor.codec.sealing import HEAD, plain_size
from flowactor.errors import Unavailable, UnsealError
from flowactor.identity import RunId
from flowactor.limits import DELTA_BYTES_MIN, OPERATION_BYTES_MAX
from flowactor.machine.interaction.heartbeats import ReportProgress
from flowactor.machine.level import DELTAS
from flowactor.machine.operations import Advance
from flowactor.machine.values.record_values import Conversion, converted
from flowactor.machine.values.sealed_records import plain_bytes, sealed, with_large_values
from flowactor.machine.values.shared_values import (
    SAME_ROW,
    Piece,
    SharedAdvance,
    SharedValue,
    Stored,
    is_shared,
    joined,
    locate,
    part_of,
    pieces_of,
    restored,
)

T = TypeVar("T")

_CANDIDATES_MAX: Final = 32
"""A value is compared with this many of the latest ones, and with the largest older one."""
_SCAN_ROWS_MAX: Final = 256
_SCAN_BYTES_MAX: Final = 8 * 1024 * 1024
"""How far an owner looks back in the history for them."""
_SAMPLES: Final = 8
_SAMPLE_BYTES: Final = 24
_NEAR_BYTES: Final = 256
"""A sample is first looked for this close to its old offset, which is cheap."""
_SEARCHES_MAX: Final = 2
"""The whole value is searched for the newest candidate, and for this many of the closest size."""
_TIMES_FASTER: Final = 8
"""Making a delta is at least this much faster than compressing, so larger values count as small."""


class _Candidate(NamedTuple):
    """A stored value with ``length`` bytes at ``offset`` of the whole record in ``row``. ``size``
    and ``samples`` describe its plain form.
    """

    row: int
    offset: int
    length: int
    size: int
    samples: bytes

    def shared_bytes(self, value: bytes, *, anywhere: bool) -> int:
        """Estimate how much of it is in ``value``: anywhere, or close to where it was."""
        found = 0
        for index, at in enumerate(_sample_offsets(self.size)):
            sample = self.samples[index * _SAMPLE_BYTES : (index + 1) * _SAMPLE_BYTES]
            is_near = value.find(sample, max(0, at - _NEAR_BYTES), at + _NEAR_BYTES) >= 0
            found += is_near or (anywhere and sample in value)
            if index - found >= _SAMPLES // 2 - 1:
                break
        return min(self.size, len(value)) * found // _SAMPLES


class _Sealed(NamedTuple):
    """A value of the row that is being made. It ends with the bytes ``base``. Since that row has
    no number yet, the row ``~index`` stands for the bytes that its value ``index`` adds to it.
    """

    stored: bytes
    base: tuple[Piece, ...]
    candidate: _Candidate | None

    @property
    def own_length(self) -> int:
        return len(self.stored) - sum(size for _, _, size in self.base)


def _sample_offsets(size: int) -> range:
    step = size // _SAMPLES
    return range(step - 3 * _SAMPLE_BYTES, size, step)[:_SAMPLES]


def _samples(value: bytes) -> bytes:
    return b"".join(value[at : at + _SAMPLE_BYTES] for at in _sample_offsets(len(value)))


def _most_similar(value: bytes, candidates: Sequence[_Candidate]) -> _Candidate | None:
    """The candidates are in order, oldest first. An older one must be clearly better to win,
    because two lines of versions would each store what is new.
    """
    fitting = [each for each in reversed(candidates) if each.size <= 2 * len(value)]
    closest = sorted(fitting, key=lambda each: abs(each.size - len(value)))[:_SEARCHES_MAX]
    best, wanted = None, 0
    for each in fitting:
        if min(each.size, len(value)) > wanted:
            shared = each.shared_bytes(value, anywhere=each is fitting[0] or each in closest)
            if shared > wanted:
                best, wanted = each, shared + shared // (2 * _SAMPLES)
    return best


class EarlierValues:
    """Seals and encodes the operations of one run that have large values.

    Args:
        run_by_size: keeps the work on very large values off the engine's thread.
        in_engine: see ``UserCode``.
    """

    def __init__(
        self,
        group: ExecutionGroup,
        run_id: RunId,
        run_by_size: RunBySize,
        in_engine: Callable[[Stored], Stored],
    ) -> None:
        self._group: Final = group
        self._run_id: Final = run_id
        self._run_by_size: Final = run_by_size
        self._in_engine: Final = in_engine
        self._scanned = 1  # the newest row that was searched for candidates
        self._candidates: Sequence[_Candidate] = ()
        self._sampled: dict[object, bytes] = {}  # of the latest values, to spare opening them

    def pack_advance(self, advance: Advance, done: Callable[[Advance, bytes], None]) -> None:
        """Pass the sealed activation, and the bytes that the history keeps of it, to ``done``."""
        actor_type = self._group.machine.runs[self._run_id].workflow_type
        self._run(advance, partial(self._advance, advance, actor_type), lambda both: done(*both))

    def pack_report(self, report: ReportProgress, done: Callable[[bytes], None]) -> None:
        """Pass the sealed and encoded report to ``done``."""
        self._run(report, partial(self._report, report), done)

    def _run(
        self, operation: object, pack: Callable[[Stored | None], object], done: Callable[..., None]
    ) -> None:
        machine, size = self._group.machine, plain_bytes(operation)
        if machine.level < DELTAS or size > OPERATION_BYTES_MAX:
            self._run_by_size(size, partial(pack, None), done)
            return
        read, engine = partial(machine.history.stored, self._run_id), get_ident()
        first = machine.history.first_visible(self._run_id)

        @cache
        def stored(row: int) -> bytes | None:
            try:
                here = read if get_ident() == engine else self._in_engine(read)
                return here(row) if row >= first else None
            except Unavailable:  # the node is stopping
                return None

        rows = self._new_rows(stored, first)

        def work() -> object:
            self._add_candidates(rows, first)
            return pack(stored)

        self._run_by_size(size if self._group.sealer.is_on else size // _TIMES_FASTER, work, done)

    def _new_rows(self, stored: Stored, first: int) -> list[tuple[int, bytes]]:
        """The numbers and the whole records of the large rows since the last call, oldest first."""
        last = self._group.machine.runs[self._run_id].history_length
        numbers = range(last, max(self._scanned, first - 1, last - _SCAN_ROWS_MAX), -1)
        rows, size, self._scanned = list[tuple[int, bytes]](), 0, last
        for number in numbers:
            data = stored(number)
            if data is None or size > _SCAN_BYTES_MAX:
                break
            may_be_large = len(data) >= DELTA_BYTES_MIN or is_shared(data) or HEAD in data
            if may_be_large and (whole := restored(data, stored)):
                rows.append((number, whole))
                size += len(whole)
        return rows[::-1]

    def _add_candidates(self, rows: list[tuple[int, bytes]], first: int) -> None:
        found, room = list[_Candidate](), _SCAN_BYTES_MAX
        places = [(*row, value) for row in rows for value in _large_values(row[1])]
        for number, whole, value in places[: -_CANDIDATES_MAX - 1 : -1]:
            size = plain_size(value)
            try:
                samples = self._sampled.get(_hint(value))
                samples = samples or _samples(self._group.sealer.open(value))
            except UnsealError:
                continue
            found.append(_Candidate(number, locate(value, whole), len(value), size, samples))
            if (room := room - size) < 0:
                break
        known = [each for each in self._candidates if each.row >= first] + found[::-1]
        older = sorted(known[:-_CANDIDATES_MAX], key=lambda each: each.size)
        self._candidates, self._sampled = older[-1:] + known[-_CANDIDATES_MAX:], {}

    def _advance(
        self, advance: Advance, actor_type: str, stored: Stored | None
    ) -> tuple[Advance, bytes]:
        values: list[_Sealed] = []

        def seal(value: bytes) -> bytes:
            values.append(self._seal(value, stored, values))
            return values[-1].stored

        advance = with_large_values(advance, actor_type, seal)
        advance = self._with_rest_sealed(advance, values, actor_type)
        encoded = records.encode(advance)
        if not any(value.base for value in values):
            return advance, encoded
        shared, parts, starts = list[SharedValue](), list[bytes](), list[int]()
        done = rest_size = 0
        for value in values:
            at = locate(value.stored, encoded, done)
            starts.append(rest_size + at - done)
            parts.append(encoded[done : at + value.own_length])
            done, rest_size = at + len(value.stored), rest_size + len(parts[-1])
            for row, start, size in value.base:
                place = (row, start) if row > 0 else (SAME_ROW, starts[~row] + start)
                shared.append(SharedValue(rest_size, *place, size))
        head = (advance.run_id, advance.epoch, advance.position)
        rest = b"".join([*parts, encoded[done:]])
        return advance, records.encode(SharedAdvance(*head, tuple(shared), rest))

    def _report(self, report: ReportProgress, stored: Stored | None) -> bytes:
        values = [self._seal(value, stored) for _, value in report.checkpoints]
        own = [value.stored[: value.own_length] for value in values]
        keys = [key for key, _ in report.checkpoints]
        bases = tuple(value.base for value in values)
        report = self._with_rest_sealed(evolve(report, checkpoints=()), ())
        checkpoints = tuple(zip(keys, own, strict=True))
        return records.encode(evolve(report, checkpoints=checkpoints, bases=any(bases) * bases))

    def _with_rest_sealed(self, record: T, values: Sequence[_Sealed], actor_type: str = "") -> T:
        sealer, done = self._group.sealer, {id(value.stored) for value in values}
        return sealed(record, sealer, actor_type, done) if sealer.is_on else record

    def _seal(self, value: bytes, stored: Stored | None, row: Sequence[_Sealed] = ()) -> _Sealed:
        """Seal a value, as a delta if that pays. ``row`` has the earlier values of its row."""
        sealer, base = self._group.sealer, tuple[Piece, ...]()
        if stored is None or len(value) < DELTA_BYTES_MIN:
            return _Sealed(sealer.seal(value), base, None)
        known = [*self._candidates, *(each.candidate for each in row[-_CANDIDATES_MAX:])]
        best, made = _most_similar(value, list(filter(None, known))), None
        pieces: list[Piece] = []
        if best is not None and best.row < 0:
            similar = row[~best.row]
            pieces = [(best.row, 0, similar.own_length), *similar.base]
            made = sealer.seal_as_delta(value, similar.stored)
        elif best is not None and (data := stored(best.row)):
            pieces = list(part_of(pieces_of(data, best.row), best.offset, best.length))
            made = sealer.seal_as_delta(value, joined(pieces, stored) or b"")
        envelope, base_length = made or (sealer.seal(value), 0)
        if best is not None and base_length:
            base = tuple(part_of(pieces, best.length - base_length, base_length))
        samples = self._sampled[_hint(envelope)] = _samples(value)
        return _Sealed(envelope, base, _Candidate(~len(row), 0, len(envelope), len(value), samples))


def _hint(stored: bytes) -> tuple[int, bytes, bytes]:
    """Tells stored values apart well enough for their samples, which only guide a choice."""
    return len(stored), stored[:96], stored[-32:]


def _large_values(row: bytes) -> list[bytes]:
    found: list[bytes] = []

    def note(value: bytes) -> bytes:
        if plain_size(value) >= DELTA_BYTES_MIN:
            found.append(value)
        return value

    converted(records.decode(row), Conversion(note, note, lambda failure: failure))
    return found
