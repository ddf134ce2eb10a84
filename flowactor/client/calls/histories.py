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
    """
    rows: list[bytes] = []
    stamps: list[tuple[int, NodeId]] = []
    details = None
    started_ns = 0
    total = 1
    after = 0
    offset = 0
    while after < total:
        body = ExportHistory(workflow_id, run_id, after, offset, opened)
        part = expect(await sender.send_read(body, 0), HistoryPart)
        if not part.pieces:
            raise MalformedDataError(f"a node has {after} rows of {total} of {workflow_id}")
        if not rows:  # later rows are left out, or this might never end
            run_id = part.run_id
            started_ns = part.started_ns
            total = part.rows
        begun = rows.pop() if offset else b""
        rows += (begun + part.pieces[0], *part.pieces[1:])
        stamps += part.stamps
        after = part.next_after
        offset = part.next_offset
        details = part.details
    later = after - total + bool(offset)  # the last part may end within a row
    facts = tuple(map(records.decode, rows[: max(1, len(rows) - later)]))
    if len(stamps) != len(rows) or later:  # it was open at first, or the level was too low
        return ExportedHistory(RunId(run_id), started_ns, facts)
    return ExportedHistory(RunId(run_id), started_ns, facts, tuple(stamps), details)
