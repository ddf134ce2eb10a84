"""The records that a client sends to import a run. ``imports`` has the rules."""

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record
from flowactor.identity import NodeId
from flowactor.machine.forks.plan import ForkedFrom
from flowactor.machine.history import HistoryRecord
from flowactor.machine.retention.attributes import Filing


@record(800)
@frozen
class RunDetails:
    """The data that a group keeps about a closed run in addition to its history."""

    closed_ns: int
    epoch: int
    input_digest: NotPayload
    filing: Filing | None = None
    forked_from: ForkedFrom | None = None
    replaced_by: str = ""


@record(801)
@frozen
class ImportedRow:
    """A history row, with the log time and the owner at the time it was first written."""

    fact: HistoryRecord
    stamp_ns: int
    node: NodeId
