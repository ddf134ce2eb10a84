"""The clients' view of pauses, delays and forks."""

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.machine.forks.plan import ForkedFrom


@record(745)
@frozen
class RepairView:
    """The part of a ``RunView`` that says why the run is held, and how it relates to forks.

    When runs are listed, ``forked_from`` is never filled in, and ``replaced_by`` is filled in only
    for runs that did not complete.

    Attributes:
        note: why the run is paused.
        delayed_until_ns: when a delayed run begins; 0 if it has begun.
        replaced_by: the run that has taken over this run's workflow id.
        queued_in: the queue that has yet to admit the run.
    """

    paused: bool = False
    note: str = ""
    delayed_until_ns: int = 0
    forked_from: ForkedFrom | None = None
    replaced_by: str = ""
    queued_in: str = ""
