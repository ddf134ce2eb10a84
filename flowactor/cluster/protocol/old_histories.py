"""Exports for clients below level 6, which cannot decode what ordinary runs record from then on."""

from attrs import evolve

from flowactor.cluster.protocol.requests import ExportHistory, HistoryPart
from flowactor.codec import records
from flowactor.machine.commands import Command, MarkUndo, ScheduleStep
from flowactor.machine.events import RunStarted
from flowactor.machine.history import Arrived
from flowactor.machine.operations import Advance

__all__ = ["without_fork_records"]


def without_fork_records(asked: ExportHistory, part: HistoryPart) -> HistoryPart:
    """Leave out the marks of sagas, the scheduled time, and how attempts are counted. A row that is
    so large that it spans several parts cannot be changed.
    """
    whole = range(bool(asked.offset), len(part.pieces) - bool(part.next_offset))
    pieces = (_row(piece) if at in whole else piece for at, piece in enumerate(part.pieces))
    return evolve(part, pieces=tuple(pieces))


def _row(data: bytes) -> bytes:
    match row := records.decode(data):
        case Advance(commands=commands):
            kept = tuple(_command(each) for each in commands if not isinstance(each, MarkUndo))
            return records.encode(evolve(row, commands=kept))
        case Arrived(event=RunStarted() as started):
            return records.encode(evolve(row, event=evolve(started, scheduled="")))
        case _:
            return data


def _command(command: Command) -> Command:
    if not isinstance(command, ScheduleStep):
        return command
    return evolve(command, retry=evolve(command.retry, counts_only_failures=False))
