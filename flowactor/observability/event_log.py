"""Passes the events of a node to the logger ``flowactor``.

The handlers of a program may block, for example on a pipe that nobody reads. So a thread calls
them. Records that it cannot hand over in time are dropped and counted.
"""

import logging
import os
import select
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final

from flowactor.codec.escaping import escaped_message
from flowactor.codec.truncation import cut_lines_for_log
from flowactor.limits import OUTPUT_FLUSH_SECONDS
from flowactor.machine.notices import RunParked
from flowactor.observability.audit_file import AuditFile
from flowactor.observability.background import BackgroundQueue
from flowactor.observability.connection_events import (
    CertificateProblem,
    ConnectionRefused,
    KeysChanged,
    KeysProblem,
    RequestFailed,
    ignore,
)
from flowactor.observability.events import (
    AccountActed,
    AccountRefused,
    ActorFailed,
    AttemptFailed,
    ClocksDiffer,
    DeclarationIgnored,
    ForeignCluster,
    ForeignFiles,
    JoinDelayed,
    JoinIgnored,
    LevelNotRaised,
    LinkDown,
    LogTimeLeapt,
    NodeOverloaded,
    ObservedEvent,
    Observer,
    RunDiverged,
    RunEnded,
    RunFailed,
    RunSuspected,
    SetOrderNotGuaranteed,
    SnapshotFailed,
    SnapshotReceived,
    StepAbandoned,
    StepBlocked,
    StepFinished,
    StepsCutOff,
    StepStarted,
    StorageFailed,
    WorkerOutdated,
    WorkflowBlocked,
    describe,
)
from flowactor.observability.tracing import SpanRecorder

EVENT_LEVELS: Final[dict[type[ObservedEvent], str]] = {
    StepStarted: "debug",
    StepFinished: "debug",
    RunEnded: "debug",
    SnapshotReceived: "debug",
    LinkDown: "warning",
    ConnectionRefused: "warning",
    AccountRefused: "warning",
    CertificateProblem: "warning",
    KeysChanged: "info",
    KeysProblem: "warning",
    LevelNotRaised: "warning",
    DeclarationIgnored: "warning",
    ForeignFiles: "warning",
    JoinIgnored: "warning",
    JoinDelayed: "info",
    SetOrderNotGuaranteed: "warning",
    LogTimeLeapt: "warning",
    ClocksDiffer: "warning",
    RunDiverged: "warning",
    RunParked: "warning",
    AttemptFailed: "warning",
    RunFailed: "warning",
    StepAbandoned: "warning",
    StepsCutOff: "warning",
    WorkerOutdated: "warning",
    RunSuspected: "warning",
    StepBlocked: "warning",
    WorkflowBlocked: "warning",
    SnapshotFailed: "warning",
    NodeOverloaded: "warning",
    ForeignCluster: "error",
    ActorFailed: "error",
    RequestFailed: "error",
    StorageFailed: "error",
}
"""All other events have level ``info``."""
_NUMBERS: Final = {event: getattr(logging, name.upper()) for event, name in EVENT_LEVELS.items()}
_LOGGER: Final = logging.getLogger("flowactor")
_AUDIT_LOGGER: Final = logging.getLogger("flowactor.audit")
"""The audit log has a logger of its own, so that it can have a file of its own."""


def level_of(event: ObservedEvent) -> int:
    """The level of an event, as a number of ``logging``."""
    number: int = _NUMBERS.get(type(event), logging.INFO)
    return number


def event_text(event: ObservedEvent) -> str:
    """The event in one line, and its traceback below it. Only the event begins in the first
    column, so that an error message cannot forge one.
    """
    traceback = cut_lines_for_log(getattr(event, "traceback", ""))
    return escaped_message(f"{describe(event)}\n{traceback}")


class EventSink:
    """Passes each event of a node to ``audit``, ``count`` and ``on_event``, and to the log unless
    the node is simulated.

    Attributes:
        call: calls a function with an event, at once or later, where ``on_event`` may run.
        spans: records spans; None without ``has_spans``.
    """

    def __init__(
        self,
        on_event: Observer,
        *,
        is_simulated: bool,
        count: Observer = ignore,
        has_spans: bool = False,
        audit: AuditFile | None = None,
    ) -> None:
        self.on_event: Observer = on_event
        self.call: Callable[[Observer, ObservedEvent], object] = _call
        self._count: Final = count
        self._audit: Final = audit
        self._log: Final = None if is_simulated else EventLog()
        self.spans: Final = SpanRecorder() if has_spans else None
        # Used only after ``call_apart``.
        self._apart: Final = BackgroundQueue("flowactor events", self._call_listener, _warn_unheard)

    def call_apart(self) -> None:
        """Call ``on_event`` in a thread of its own from now on."""
        self.call = lambda _, event: self._apart.put(event)

    def __call__(self, event: ObservedEvent) -> None:
        if self._log is not None:
            self._log(event)
        if self._audit is not None:
            self._audit(event)
        self._count(event)
        if self.on_event is not ignore:
            self.call(self._call_listener, event)

    def _call_listener(self, event: ObservedEvent) -> None:
        try:
            self.on_event(event)
        except (Exception, SystemExit):
            # An error of the user's callback must not affect the node.
            _LOGGER.exception("on_event failed on %s", describe(event))

    def close(self) -> None:
        """Close all parts, and wait a limited time for their queued items."""
        for part in (self._audit, self._apart, self._log, self.spans):
            if part is not None:
                part.close()


def _call(function: Observer, event: ObservedEvent) -> None:
    function(event)


def _warn_unheard(count: int) -> None:
    _log(_record(_LOGGER, logging.WARNING, f"on_event missed {count} events: it is too slow"))


class EventLog:
    """Logs events, each with the record's attribute ``event``. The audit log has its own queue, so
    that a flood of other events cannot displace its records.
    """

    def __init__(self) -> None:
        self._queues: Final = {
            logger: BackgroundQueue(f"{logger.name} log", _log, partial(_warn_unlogged, logger))
            for logger in (_LOGGER, _AUDIT_LOGGER)
        }

    def __call__(self, event: ObservedEvent) -> None:
        """Log the event if the logger is enabled for its level. Never blocks."""
        level = level_of(event)
        logger = _logger_of(event)
        if logger.isEnabledFor(level):
            self._queues[logger].put(_record(logger, level, event_text(event), event))

    def close(self) -> None:
        """Wait a limited time until the queued records are logged."""
        for queue in self._queues.values():
            queue.close()


def _log(record: logging.LogRecord) -> None:
    """Pass a record to the program's handlers. If it has none, print warnings and errors."""
    logger = logging.getLogger(record.name)
    if logger.hasHandlers():
        logger.handle(record)
    elif record.levelno >= logging.WARNING and logging.lastResort and logger.filter(record):
        _print(record.getMessage())


def _warn_unlogged(logger: logging.Logger, count: int) -> None:
    text = f"{count} events were not logged: the handlers of logging are too slow"
    _log(_record(logger, logging.WARNING, text))


def _print(text: str) -> None:
    """Print a record as ``logging`` does without a configuration. But if nobody reads stderr, this
    gives up: a thread that waits for a reader would hold locks, and the program could not end.
    """
    try:
        descriptor = sys.stderr.fileno()
    except (AttributeError, OSError, ValueError):  # closed, or replaced
        if sys.stderr is not None:
            sys.stderr.write(f"{text}\n")
        return
    data = f"{text}\n".encode(errors="backslashreplace")
    # A writable pipe takes ``PIPE_BUF`` bytes without blocking.
    for start in range(0, len(data), select.PIPE_BUF):
        _, writable, _ = select.select([], [descriptor], [], OUTPUT_FLUSH_SECONDS)
        if not writable:
            return
        with suppress(OSError):
            os.write(descriptor, data[start : start + select.PIPE_BUF])


def _record(
    logger: logging.Logger, level: int, text: str, event: ObservedEvent | None = None
) -> logging.LogRecord:
    record = logger.makeRecord(logger.name, level, "flowactor", 0, text, (), None)
    return _with_event(type(record), vars(record), event)


def _with_event(
    cls: type, fields: dict[str, Any], event: ObservedEvent | None
) -> logging.LogRecord:
    """Return a record whose attribute ``event`` is not in its ``__dict__``. Handlers such as
    OpenTelemetry's export everything in there, and expect only plain values.
    """
    record: logging.LogRecord = object.__new__(_event_record_class(cls))
    vars(record).update(fields)
    record.event = event
    return record


@cache
def _event_record_class(cls: type) -> type:
    """Return a subclass of the program's ``LogRecord`` class with a slot for ``event``. Pickle
    cannot find that subclass by name, so ``__reduce__`` rebuilds records with ``_with_event``.
    """

    def reduce(record: Any) -> tuple[Any, ...]:
        return _with_event, (cls, vars(record), record.event)

    return type(cls.__name__, (cls,), {"__slots__": ("event",), "__reduce__": reduce})


def _logger_of(event: ObservedEvent | None) -> logging.Logger:
    return _AUDIT_LOGGER if type(event) in (AccountActed, AccountRefused) else _LOGGER
