"""The clients' view of pauses, delays and forks."""

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.machine.forks.plan import ForkedFrom


@record(745)
@frozen
class RepairView:
    """A part of ``RunView``. A list of runs does not have ``forked_from``, and has ``replaced_by``
    only for runs that did not complete.

    Attributes:
        note: why it is paused.
        delayed_until_ns: when it begins; 0 if it has begun.
        replaced_by: the run that has taken over its workflow id.
        queued_in: the queue that has yet to admit it.
    """

    paused: bool = False
    note: str = ""
    delayed_until_ns: int = 0
    forked_from: ForkedFrom | None = None
    replaced_by: str = ""
    queued_in: str = ""
