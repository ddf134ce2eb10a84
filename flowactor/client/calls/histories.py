"""Reads the whole history of a run, page by page."""

from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.client.exports import ExportedHistory
from flowactor.codec import records
from flowactor.errors import MalformedDataError
from flowactor.identity import NodeId, RunId
from flowactor.protocol.requests import ExportHistory, HistoryPart


async def read_history(
    sender: RequestSender, workflow_id: str, run_id: str, *, opened: bool
) -> ExportedHistory:
    """Implement ``WorkflowHandle.export`` in the channel's event loop. With ``opened``, the node
    decrypts the values.

    A page may end in the middle of a row. The first piece of the next page then continues that row.
    The result has only the rows that existed when the first page was read.
    """
    rows: list[bytes] = []
    stamps: list[tuple[int, NodeId]] = []  # the log time of each row, and the run's owner then
    details = None
    started_ns = 0
    total = 1  # the number of rows to read; a placeholder until the first page arrives
    after = 0  # the number of the last complete row
    offset = 0  # how many bytes of the next row have been read
    while after < total:
        body = ExportHistory(workflow_id, run_id, after, offset, opened)
        part = expect(await sender.send_read(body, 0), HistoryPart)
        if not part.pieces:
            raise MalformedDataError(f"a node has {after} rows of {total} of {workflow_id}")
        if not rows:  # later rows are left out, or this might never end
            run_id = part.run_id
            started_ns = part.started_ns
            total = part.rows
        partial_row = rows.pop() if offset else b""
        rows += (partial_row + part.pieces[0], *part.pieces[1:])
        stamps += part.stamps
        after = part.next_after
        offset = part.next_offset
        details = part.details
    # An open run may have added rows meanwhile, and the last of them may be incomplete.
    extra_rows = after - total + (1 if offset else 0)
    decoded = tuple(map(records.decode, rows[: max(1, len(rows) - extra_rows)]))
    # Stamps are missing if the run was open at first.
    if len(stamps) != len(rows) or extra_rows:
        return ExportedHistory(RunId(run_id), started_ns, decoded)
    return ExportedHistory(RunId(run_id), started_ns, decoded, tuple(stamps), details)
