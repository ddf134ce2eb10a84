"""Validates the import of an exported run before it enters the log.

A client uploads the history in *pieces*: ``ImportRun`` requests with consecutive rows. Each
piece is checked on its own, well enough that the run can safely be stored, moved, listed and
shown. The client must check that the pieces form a valid history together. If they do not, only
queries and forks of that run fail.
"""

from flowactor.codec.record_layouts import level_of_fields
from flowactor.errors import InvalidInput, Refused
from flowactor.identity import ACTOR_VERSION, BUILT_IN_TYPES
from flowactor.limits import IMPORT_PIECE_ROWS, LEVEL, NAME_BYTES_MAX, REQUEST_NUMBER_MAX
from flowactor.machine.commands import BeginMessage, ContinueAsNew, EndMessage
from flowactor.machine.events import Reminder, RunStarted
from flowactor.machine.history import Arrived, Closed, HistoryRecord, Opened
from flowactor.machine.operations import Advance
from flowactor.machine.replies import RunStatus
from flowactor.machine.requests import ImportRun
from flowactor.protocol.validation import check_copied_filing


def check_piece(piece: ImportRun, level: int) -> None:
    """Check a piece for a group of this level.

    Raises:
        InvalidInput: no workflow has such rows.
        Refused: the run began at a later level, or has used one.
    """
    if piece.version == ACTOR_VERSION or piece.workflow_type in BUILT_IN_TYPES:
        raise InvalidInput(f"{piece.workflow_type} is a built-in type, which cannot be imported")
    if not (piece.workflow_id and piece.run_id and piece.workflow_type) or piece.version < 1:
        raise InvalidInput("an imported run needs a workflow id, a run id, a type and a version")
    if not 0 < len(piece.rows) <= IMPORT_PIECE_ROWS:
        raise InvalidInput(f"a piece of an import must have 1 to {IMPORT_PIECE_ROWS} rows")
    if max(len(piece.digest), len(piece.details.input_digest)) > NAME_BYTES_MAX:
        raise InvalidInput(f"a digest must have at most {NAME_BYTES_MAX} bytes")
    check_copied_filing(piece.details.filing)
    for number, row in enumerate(piece.rows, piece.after + 1):
        in_range = all(0 <= each <= REQUEST_NUMBER_MAX for each in (row.stamp_ns, row.node))
        if not in_range or not _fits(piece, number, row.fact):
            raise InvalidInput(
                f"row {number} ({type(row.fact).__name__}) does not fit the history of"
                f" {piece.workflow_id!r}: export the run again"
            )
        event = row.fact.event if isinstance(row.fact, Arrived) else None
        if isinstance(event, RunStarted) and event.level > level:
            raise Refused(
                f"the run began at level {event.level}, and only level {level} is known here:"
                " upgrade the client and all nodes first"
            )
    # A run that began before an upgrade can have rows that older nodes could not read from the log.
    if level < LEVEL and (needed := level_of_fields(piece.rows)) > level:
        raise Refused(
            f"the history of {piece.workflow_id!r} needs level {needed}, and only level {level} is"
            " known here: upgrade all nodes first"
        )


def _fits(piece: ImportRun, number: int, fact: HistoryRecord) -> bool:
    """True if this record is allowed as row ``number`` of the imported history."""
    # The first row must be ``Opened``, and no other row may be.
    if isinstance(fact, Opened) != (number == 1):
        return False
    match fact:
        case Opened():
            expected = (piece.workflow_id, piece.workflow_type, piece.version)
            return (fact.workflow_id, fact.workflow_type, fact.version) == expected
        case Closed():
            # It must end the piece, and the piece must carry the outcome that its status implies.
            return (
                number == piece.after + len(piece.rows)
                and not fact.status.is_open
                and (piece.result is not None) == (fact.status is RunStatus.COMPLETED)
                and (piece.failure is not None) == (fact.status is RunStatus.FAILED)
            )
        case Advance():
            # Only keyed actors have the first two, and ``ContinueAsNew`` truncates its own row
            # away.
            impossible = BeginMessage | EndMessage | ContinueAsNew
            return fact.run_id == piece.run_id and not any(
                isinstance(command, impossible) for command in fact.commands
            )
        case Arrived():
            return not isinstance(fact.event, Reminder)
        case _:
            return True
