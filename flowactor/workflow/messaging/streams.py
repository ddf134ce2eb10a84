"""Lets a run and its steps send a stream of values to any number of readers."""

from typing import Any, Final, Generic, TypeVar, overload

from flowactor.codec.payloads import api as payloads
from flowactor.errors import ConfigurationError
from flowactor.machine.commands import SendValue
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.context import current, inside
from flowactor.workflow.guards.awaits import refuse_await
from flowactor.workflow.messaging.promises import check_type
from flowactor.workflow.names import checked_name
from flowactor.workflow.steps.heartbeats import reporter_for

T = TypeVar("T")


class Stream(Generic[T]):
    """A named, typed stream of values that a run publishes.

    Define it at module level, so that senders and readers can share it. Each run has its own
    sequence of values.

    Raises:
        ConfigurationError, WorkflowMisuse: the name or the type is invalid.
    """

    @overload
    def __init__(self, name: str, type: type[T]) -> None: ...
    @overload
    def __init__(self: "Stream[Any]", name: str, type: object) -> None: ...
    def __init__(self, name: str, type: Any) -> None:  # noqa: A002 - the name in the public API
        self.name: Final = checked_name(name, "stream", ConfigurationError)
        self.type: Final = type
        self._shown: Final = check_type("fa.Stream", type)

    def __repr__(self) -> str:
        return f"<Stream {self.name!r} of {self._shown}>"

    def send(self, value: T) -> None:
        """Append a value to the stream without waiting. A value sent by workflow code appears
        exactly once. A value sent by a step appears at least once, because values from a lost
        attempt are kept.

        Raises:
            InvalidInput: the value does not have the stream's type.
            Overloaded: the step sends faster than the cluster can record.
            WorkflowMisuse: the caller is neither workflow code nor the body of a step.
        """
        where = f"value of stream {self.name}"
        data = payloads.encode_exact(value, self.type, where)
        if not inside():
            # The string begins the error message for a caller that is not a step either.
            reporter_for("Stream.send works only in a workflow, or").send(self.name, data)
        else:
            scheduler = current("Stream.send")
            scheduler.check_writable("Stream.send")
            site = call_sites.here(scheduler.task.site if scheduler.task else "")
            scheduler.emit(SendValue(self.name, data, site), len(data))
        # Raises a helpful ``TypeError`` if the user has written ``await stream.send(...)``.
        refuse_await("Stream.send")
