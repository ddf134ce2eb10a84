"""The rows that an application writes to the outbox.

The application inserts a ``Start`` or a ``Message`` in the same transaction as its other changes,
and the relay delivers the row to the cluster after the commit. A transaction that is rolled back
therefore sends nothing.
"""

import math
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, ClassVar, Final, Literal, get_args

from attrs import field, frozen

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.outbox.keys import new_key
from flowactor.ext.outbox.tables import Table
from flowactor.extending import (
    RunView,
    delay_until,
    refuse_in_workflow,
    repeatable,
    repeatable_run_id,
)

ID_BYTES_MAX: Final = 1024
"""The cluster's limit. It is checked before the commit, while the caller can still react."""

IfRunning = Literal["attach", "refuse", "replace"]
IfClosed = Literal["attach", "refuse", "replace", "retry"]
CONFLICT: Final = "AlreadyExists: workflow id "
"""The prefix of the ``error`` column for a start whose workflow id belongs to another run."""
_POLICIES: Final = b"policies "
"""The prefix of an optional line before the serialized call, as in ``policies attach,retry``.

The line holds ``if_running`` and ``if_closed``. They are stored this way because the table cannot
get new columns, and because an older relay must refuse such a row. It would silently ignore a new
field inside the call.
"""


class CleanupError(fa.AlreadyExists):
    """A start has to wait until the cancelled run that has its id has ended."""


@frozen
class Start:
    """A run to start.

    Attributes:
        key: the row's primary key (see ``keys``). Several rows may have the same workflow ``id``.
        call: the serialized ``fa.Call``, after the policies of the start, if it has any.
        created, not_before: seconds since 1970. ``not_before`` is 0 if the run has no delay.
        attempted: the time of the first delivery whose outcome is unknown, or 0.
    """

    table: ClassVar[Table] = "starts"

    key: str
    id: str
    call: bytes = field(converter=bytes)
    created: float
    not_before: float = 0.0
    attempted: float = 0.0

    @staticmethod
    def of(
        call: object,
        workflow_id: object,
        delay: float | timedelta | datetime | None = None,
        if_running: IfRunning | None = None,
        if_closed: IfClosed | None = None,
    ) -> "Start":
        """Validate a start, and make its row.

        Raises:
            InvalidInput: the cluster could never accept the start.
            WorkflowMisuse: the caller is workflow code.
        """
        refuse_in_workflow()
        if not isinstance(call, fa.Call):
            raise fa.InvalidInput(f"start got {call!r:.80}: pass fa.call(workflow, arguments)")
        if workflow_id is None:
            workflow_id = system.unique_id()
        if not isinstance(workflow_id, str) or not _is_valid_id(workflow_id):
            raise fa.InvalidInput(
                f"id is {workflow_id!r:.80}, but it must be a string of 1 to {ID_BYTES_MAX} bytes"
            )
        data = call.in_current_context().to_shared_bytes()
        now = system.now()
        # Check that the call can be read back, while the caller can still handle the error.
        fa.Call.from_bytes(data)
        if if_running is not None or if_closed is not None:
            running = _checked_policy("if_running", if_running, get_args(IfRunning))
            closed = _checked_policy("if_closed", if_closed, get_args(IfClosed))
            data = _POLICIES + f"{running},{closed}\n".encode() + data
        if isinstance(delay, datetime):
            delay = delay_until(delay, now)
        not_before = 0.0 if delay is None else now + seconds_of("delay", delay)
        return Start(new_key(call), workflow_id, data, system.increasing_time(), not_before)

    @property
    def payload(self) -> bytes:
        """The column that may be encrypted (see ``encryption``)."""
        return self.call

    @property
    def policies(self) -> dict[str, Any]:
        """The options ``if_running`` and ``if_closed``, as far as they were given."""
        if not self.call.startswith(_POLICIES):
            return {}
        line = self.call.partition(b"\n")[0].removeprefix(_POLICIES).decode(errors="replace")
        given = zip(("if_running", "if_closed"), line.split(","), strict=False)
        return {name: value for name, value in given if value}

    @property
    def run_id(self) -> str:
        """The id of the run that this row creates, unless it attaches to another run."""
        return repeatable_run_id(self.id, self.key)

    @property
    def may_replace(self) -> bool:
        """True if its policies let it take the id from another run."""
        return not {"replace", "retry"}.isdisjoint(self.policies.values())

    def replaces(self, run: RunView) -> bool:
        """True if its policies let it take the id from this run."""
        policy = self.policies.get("if_running" if run.status.is_open else "if_closed")
        return policy == "replace" or (policy == "retry" and run.status != fa.RunStatus.COMPLETED)

    def decoded(self) -> fa.Call:
        """The call to start."""
        has_policies = self.call.startswith(_POLICIES)
        return fa.Call.from_bytes(self.call.partition(b"\n")[2] if has_policies else self.call)

    def obstacle(self, run: RunView) -> fa.AlreadyExists | None:
        """The error if this start must not attach to the run that has its id. A start that follows
        a cancellation is not a duplicate, so attaching would drop it.
        """
        if run.run_id == self.run_id:
            return None
        if run.status.is_open:
            if not run.cancel_requested or self.policies.get("if_running") == "replace":
                return None
            return CleanupError(f"the earlier run of {self.id!r} is still being cancelled")
        is_stopped = run.status in (fa.RunStatus.CANCELLED, fa.RunStatus.TERMINATED)
        if "if_closed" in self.policies or not is_stopped:
            return None
        return fa.AlreadyExists(
            f"workflow id {self.id!r} belongs to a run that was {run.status.value}. To run this"
            ' start, delete that run. To reuse ids, call start with if_closed="replace"'
        )

    def send(self, client: Any) -> Any:
        """Start the run, and return what ``start`` of this sync or async client returns."""
        delay = self.not_before - system.now()
        call = repeatable(self.decoded(), self.key)
        return client.start(call, id=self.id, delay=delay if delay > 0 else None, **self.policies)


@frozen
class Message:
    """A message to deliver. ``key``, ``id``, ``created`` and ``attempted`` are as in ``Start``.

    Attributes:
        message: the serialized ``fa.Message``.
        number: assigned by the database. It orders the messages without relying on any clock.
        refused: when the cluster first refused it or the message that it waits for, or 0.
        patience: for how many more seconds than usual it is retried after that.
    """

    table: ClassVar[Table] = "messages"

    key: str
    id: str
    message: bytes = field(converter=bytes)
    created: float
    attempted: float = 0.0
    number: int = 0
    refused: float = 0.0
    patience: float = 0.0

    @property
    def payload(self) -> bytes:
        """The column that may be encrypted (see ``encryption``)."""
        return self.message

    @property
    def is_cancellation(self) -> bool:
        """True if the message cancels its run."""
        with suppress(fa.FlowactorError):  # its delivery reports a damaged row
            return fa.Message.from_bytes(self.message).kind == "cancel"
        return False

    @staticmethod
    def values_of(message: object) -> dict[str, Any]:
        """Return the columns of a new row.

        Raises:
            InvalidInput: it is not a message.
            WorkflowMisuse: the caller is workflow code.
        """
        refuse_in_workflow()
        if not isinstance(message, fa.Message):
            raise fa.InvalidInput(
                f"send got {message!r:.80}: pass a message, such as fa.Message.signal(id, signal)"
            )
        data = message.to_bytes()
        return {
            "key": system.unique_id(),
            "id": message.id,
            "message": data,
            "created": system.increasing_time(),
        }


Row = Start | Message


def seconds_of(name: str, span: object, *, may_be_infinite: bool = False) -> float:
    """Convert seconds or a ``timedelta``. Raises ``InvalidInput`` if it is not a valid duration."""
    seconds = span.total_seconds() if isinstance(span, timedelta) else span
    value = math.nan  # fails every comparison below, so other types are refused
    if isinstance(seconds, int | float) and not isinstance(seconds, bool):
        value = float(seconds)
    # The limit is about 30 years.
    if not (0 <= value < 1e9 or (may_be_infinite and value > 0)):
        raise fa.InvalidInput(
            f"{name} is {span!r:.80}, but it must be a timedelta or a non-negative number of"
            " seconds"
        )
    return value


def _checked_policy(name: str, given: object, choices: tuple[str, ...]) -> str:
    if given is not None and given not in choices:
        known = ", ".join(map(repr, choices))
        raise fa.InvalidInput(f"{name} is {given!r:.80}, but it must be one of {known}")
    return str(given or "")


def _is_valid_id(workflow_id: str) -> bool:
    try:
        return 0 < len(workflow_id.encode()) <= ID_BYTES_MAX
    except UnicodeEncodeError:
        return False
