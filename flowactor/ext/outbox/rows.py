"""The rows that an application writes to the outbox."""

import math
from datetime import timedelta
from typing import Any, ClassVar, Final

from attrs import field, frozen

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.outbox.tables import Table
from flowactor.extending import repeatable

ID_BYTES_MAX: Final = 1024
"""The cluster's limit. It is checked before the commit, while the caller can still react."""


@frozen
class Start:
    """A run to start.

    Attributes:
        key: the row's primary key. Several rows may have the same workflow ``id``.
        call: the serialized ``fa.Call``.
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
    def of(call: object, workflow_id: object, delay: float | timedelta | None = None) -> "Start":
        """Validate a start, and make its row.

        Raises:
            InvalidInput: the cluster could never accept the start.
        """
        if not isinstance(call, fa.Call):
            raise fa.InvalidInput(f"start got {call!r:.80}: pass fa.call(workflow, arguments)")
        if not isinstance(workflow_id, str) or not _is_valid_id(workflow_id):
            raise fa.InvalidInput(
                f"id is {workflow_id!r:.80}, but it must be a string of 1 to {ID_BYTES_MAX} bytes"
            )
        data, now = call.in_current_context().to_shared_bytes(), system.now()
        fa.Call.from_bytes(data)
        not_before = 0.0 if delay is None else now + seconds_of("delay", delay)
        return Start(system.unique_id(), workflow_id, data, now, not_before)

    def send(self, client: Any) -> Any:
        """Start the run, and return what ``start`` of this sync or async client returns."""
        delay = self.not_before - system.now()
        call = repeatable(fa.Call.from_bytes(self.call), self.key)
        return client.start(call, id=self.id, delay=delay if delay > 0 else None)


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

    @staticmethod
    def values_of(message: object) -> dict[str, Any]:
        """Return the columns of a new row.

        Raises:
            InvalidInput: it is not a message.
        """
        if not isinstance(message, fa.Message):
            raise fa.InvalidInput(
                f"send got {message!r:.80}: pass a message, such as fa.Message.signal(id, signal)"
            )
        data = message.to_bytes()
        return {
            "key": system.unique_id(),
            "id": message.id,
            "message": data,
            "created": system.now(),
        }


Row = Start | Message


def seconds_of(name: str, span: object, *, may_be_infinite: bool = False) -> float:
    """Convert seconds or a ``timedelta``. Raises ``InvalidInput`` if it is not a valid duration."""
    seconds = span.total_seconds() if isinstance(span, timedelta) else span
    value = math.nan
    if isinstance(seconds, int | float) and not isinstance(seconds, bool):
        value = float(seconds)
    if not (0 <= value < 1e9 or (may_be_infinite and value > 0)):
        raise fa.InvalidInput(
            f"{name} is {span!r:.80}, but it must be a timedelta or a non-negative number of"
            " seconds"
        )
    return value


def _is_valid_id(workflow_id: str) -> bool:
    try:
        return 0 < len(workflow_id.encode()) <= ID_BYTES_MAX
    except UnicodeEncodeError:
        return False
