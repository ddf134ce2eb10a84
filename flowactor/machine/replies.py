"""The replies to operations, and the status of a run. All are records, because they are sent."""

import enum

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record, since
from flowactor.identity import GroupId, RunId
from flowactor.levels import OVERLOAD_RETRIES, UPDATES
from flowactor.machine.failures import Failure


class RunStatus(enum.Enum):
    """The status of a run. ``RUNNING`` and ``PARKED`` are open; all others are final."""

    RUNNING = "running"
    PARKED = "parked"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"
    TERMINATED = "terminated"
    TIMED_OUT = "timed_out"

    @property
    def is_open(self) -> bool:
        return self in (RunStatus.RUNNING, RunStatus.PARKED)


@record(60)
@frozen
class Done:
    """The operation was applied. ``changed`` is False if there was nothing to change.

    The reply to an update includes the ``run_id``, because the workflow id may belong to another
    run by the time the client reads the update's answer.
    """

    changed: bool = True
    run_id: str = since(UPDATES, default="")


@record(61)
@frozen
class Started:
    """The run exists. ``created`` is False if it existed before with the same type and input."""

    workflow_id: str
    run_id: RunId
    version: int
    created: bool


@record(62)
@fast_frozen
class Written:
    """The new version of the variable; the first one is 1."""

    version: int


@record(804)
@frozen
class Received:
    """The number of rows of an import that the group has. The next piece must start after them."""

    rows: int


@record(63)
@frozen
class Rejected:
    """The request was refused.

    ``code`` is the name of a class in ``flowactor.errors``. ``outcome_unknown`` means that the
    request may have been applied, or may still be. The machine stores its replies, so its own
    messages are replicated state: changing one makes the digests of old and new nodes differ.
    ``cause`` is the error of a validator. ``try_again`` means that a node did not look at the
    request, because it is too busy or the group is stopped, so the client should send it again. The
    machine never sets it.
    """

    code: str
    message: str
    outcome_unknown: bool = False
    cause: Failure | None = since(UPDATES, default=None)
    try_again: bool = since(OVERLOAD_RETRIES, default=False)


@record(80)
@frozen
class Moved:
    """Redirect: another group serves this id, as of ``move``. The request was neither applied nor
    recorded. Retry it at ``group`` (0: unknown) with the same session and sequence; if
    ``under_way``, after a short wait.
    """

    group: GroupId
    move: int
    under_way: bool = False


@record(64)
@frozen
class Ending:
    """The run is about to end and accepts no signals until it has ended or continued. The request
    was neither applied nor recorded. Retry it with the same sequence after a short wait.
    """

    run_id: RunId


Reply = Done | Started | Written | Received | Rejected | Moved | Ending
