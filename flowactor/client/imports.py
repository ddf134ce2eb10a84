"""Checks an exported run, and cuts it into the requests that import it."""

from collections.abc import Iterator
from hashlib import blake2b
from typing import Final

from attrs import evolve

from flowactor.client.exports import ExportedHistory
from flowactor.codec.records import encode
from flowactor.errors import InvalidInput, MalformedDataError
from flowactor.identity import NodeId
from flowactor.limits import IMPORT_PIECE_BYTES, IMPORT_PIECE_ROWS, LEVEL
from flowactor.machine.commands import CompleteRun, FailRun, SetAttributes
from flowactor.machine.events import Forked, RunStarted
from flowactor.machine.forks.imported import ImportedRow, RunDetails
from flowactor.machine.forks.plan import ForkedFrom
from flowactor.machine.history import Arrived, Closed, Opened, OwnerAssigned
from flowactor.machine.operations import Advance
from flowactor.machine.requests import ImportRun
from flowactor.machine.retention.attributes import Filing
from flowactor.machine.values.input_digests import input_digest
from flowactor.protocol.import_checks import check_piece


class ImportPlan:
    """Splits the history rows of one run into *pieces*, each of which is an ``ImportRun`` request.

    Raises:
        InvalidInput: it is not an export, or the exported run was open.
        MalformedDataError: it is damaged.
    """

    def __init__(self, given: object) -> None:
        history = _closed_history(given)
        info = history.info
        start = _start_of(history)
        past = history.activations()
        # A stamp is a row's log time and the run's owner then. The last time is when the run
        # closed.
        stamps = history.stamps or tuple(_estimated_stamps(history))
        details = history.details or _estimated_details(history, stamps[-1][0])
        self._rows: Final = tuple(
            ImportedRow(row, *stamp) for row, stamp in zip(history.rows, stamps, strict=True)
        )
        self._sizes: Final[list[int]] = []  # the encoded size of each row
        digest = blake2b(digest_size=16)
        try:
            for data in map(encode, self._rows):
                digest.update(data)
                self._sizes.append(len(data))
        except InvalidInput as error:
            raise MalformedDataError(f"run {info.run_id} has an invalid value: {error}") from None
        # The run's last command, which has its result or failure.
        self._end: Final = past[-1].commands[-1] if past and past[-1].commands else None
        # The fields that all pieces share.
        self._empty: Final = ImportRun(
            info.workflow_id,
            info.run_id,
            info.workflow_type,
            info.version,
            info.started_ns,
            # The run's final position. It counts the activations before a continue-as-new too.
            start.position + len(past),
            details,
            digest.digest(),
        )
        # Check all pieces before any is sent. A partial import of a damaged file would block the
        # import of an intact copy.
        after = 0
        while after < len(self._rows):
            piece = self.piece(after)
            check_piece(piece, LEVEL)
            after += len(piece.rows)

    def piece(self, after: int) -> ImportRun:
        """The next request for a group that already has the first ``after`` rows.

        The first piece has only one row, because the group may already have all or part of the run.
        """
        last = after + 1  # exclusive; the first row is included however large it is
        if after:
            room = IMPORT_PIECE_BYTES - sum(self._sizes[after:last])
            for size in self._sizes[last : after + IMPORT_PIECE_ROWS]:
                room -= size
                if room < 0:
                    break
                last += 1
        end = self._end if last == len(self._rows) else None
        return evolve(
            self._empty,
            after=after,
            rows=self._rows[after:last],
            result=end.result if isinstance(end, CompleteRun) else None,
            failure=end.failure if isinstance(end, FailRun) else None,
        )


def _closed_history(given: object) -> ExportedHistory:
    history = ExportedHistory.from_bytes(given) if isinstance(given, bytes) else given
    if not isinstance(history, ExportedHistory):
        raise InvalidInput(
            f"history is {given!r:.80}, but it must be what export() returns, or the bytes of its"
            " file"
        )
    if not isinstance(history.rows[-1], Closed):
        raise InvalidInput(
            f"{history.info.workflow_id!r} was open when it was exported, and would run in two"
            " clusters: terminate it, export it again, import that and fork it"
        )
    if history.stamps and len(history.stamps) != len(history.rows):
        raise MalformedDataError(f"run {history.run_id} does not have a timestamp for each row")
    return history


def _start_of(history: ExportedHistory) -> RunStarted:
    first = next((row.event for row in history.rows if isinstance(row, Arrived)), None)
    if not isinstance(first, RunStarted):
        raise MalformedDataError(f"the history of run {history.run_id} has no input")
    return first


def _estimated_stamps(history: ExportedHistory) -> Iterator[tuple[int, NodeId]]:
    """For an export from below level 5: each row gets the time of the latest activation."""
    stamp_ns = history.started_ns
    node = NodeId(0)
    for row in history.rows:
        if isinstance(row, Advance):
            stamp_ns = max(stamp_ns, row.now_ns)
        elif isinstance(row, Opened | OwnerAssigned):
            node = row.owner
        yield stamp_ns, node


def _estimated_details(history: ExportedHistory, closed_ns: int) -> RunDetails:
    """For an export from below level 5: as much as its rows tell."""
    attributes: dict[str, str] = {}
    epoch = 1
    origin = None
    for row in history.rows:
        match row:
            case Advance():
                for command in row.commands:
                    attributes.update(command.changes if isinstance(command, SetAttributes) else ())
            case OwnerAssigned():
                epoch = row.epoch
            case Arrived(event=Forked() as forked):
                origin = ForkedFrom(forked.origin_id, forked.origin_run_id)
            case _:
                pass
    filing = Filing(tuple((name, value) for name, value in sorted(attributes.items()) if value))
    digest = input_digest(_start_of(history).arguments, LEVEL)
    return RunDetails(closed_ns, epoch, digest, filing, origin)
