"""Sets up the logging of ``flowactor node``, for the node's events and for users' code.

The engine attaches each of its events to a log record, as ``record.event``. A child process that
executes steps finds the function that sets up its logging in the environment variable
``WORKER_SETUP``.

A project may configure logging before this module does, as under ``manage.py``, or afterwards. Its
handlers and filters stay in both cases. The node's own handler prints the engine's events, and the
records for which the project has neither a console nor a handler on the root logger.
"""

import copy
import json
import logging
import os
import sys
import threading
from collections.abc import Iterator
from functools import partial
from types import TracebackType
from typing import Any, Final, TypeGuard

import attrs

from flowactor.cli.background_output import replace_streams
from flowactor.client.views.json_shapes import time
from flowactor.cluster.system_clock import SystemClock
from flowactor.codec.escaping import CONTINUATION, escaped, escaped_block, escaped_json
from flowactor.codec.truncation import cut_for_log, cut_lines_for_log
from flowactor.steps import WORKER_SETUP
from flowactor.steps.processes.logs import all_loggers
from flowactor.workflow import is_replaying, run_context
from flowactor.workflow import logger as fa_logger

_CONTEXT: Final = ("workflow_id", "run_id", "step", "attempt")
"""Attributes that records of users' code have."""
_ANY_RECORD: Final = logging.makeLogRecord({})
_ENGINE: Final = "flowactor"
_TASK_LOGGERS: Final = ("django.tasks", "django_tasks")
"""The loggers of Django's tasks framework, and of its backport."""
_ABOVE_INFO: Final = logging.INFO + 1
"""No project uses this level, so a logger that has it got it from ``_hide_task_lines``."""
_SETTINGS: Final = "FLOWACTOR_WORKER_LOGGING"
"""The environment variable that passes the log level and ``as_json`` to worker processes."""


class NodeFormatter(logging.Formatter):
    """A line, or with ``as_json`` an object, for each record. Both begin with time and level.
    In a process of ``--cores``, they also have its number, ``core``.
    """

    def __init__(self, *, as_json: bool, core: int = 0) -> None:
        super().__init__()
        self.core: Final = core
        self.as_json: Final = as_json

    def format(self, record: logging.LogRecord) -> str:
        when = time(int(record.created * 1e9))
        level = record.levelname.lower()
        event: Any = getattr(record, "event", None)
        is_event = attrs.has(type(event))
        context = {name: getattr(record, name) for name in _CONTEXT if hasattr(record, name)}
        if not self.as_json:
            text = super().format(record).rstrip()
            head = f"{when} {level:7} [{self.core}]" if self.core else f"{when} {level:7}"
            if is_event:
                # The engine has already cut and escaped an event's text.
                return f"{head} {text}"
            text = cut_lines_for_log(text)
            first, *more = escaped_block(f"{escaped(record.name)}: {text}").split("\n")
            pairs = escaped("".join(f" {name}={value}" for name, value in context.items()))
            return f"\n{CONTINUATION}".join([f"{head} {first}{pairs}", *more])
        document: dict[str, object] = {"time": when, "level": level}
        if self.core:
            document["core"] = self.core
        if is_event:
            document |= {"event": type(event).__name__} | attrs.asdict(event)
        else:
            document |= {"event": "log", "logger": record.name, "message": record.getMessage()}
            document |= context
            if record.exc_info:
                document["traceback"] = self.formatException(record.exc_info)
            elif record.exc_text:  # from a worker process
                document["traceback"] = record.exc_text
        for name, value in document.items():
            if isinstance(value, str):
                cut = cut_lines_for_log if name == "traceback" else cut_for_log
                document[name] = cut(value)
        return escaped_json(json.dumps(document, ensure_ascii=False, default=str))


def _add_context(record: logging.LogRecord) -> bool:
    """A filter: adds run, step and attempt, and drops what workflow code has logged before."""
    for name, value in run_context().items():
        if not hasattr(record, name):
            setattr(record, name, value)
    return not is_replaying()


class _ProjectJsonFormatter(NodeFormatter):
    """Formats the records of a project's console for ``--json``. The project's own formatter still
    writes the message, because it may redact it.
    """

    def __init__(self, project: logging.Formatter, core: int) -> None:
        super().__init__(as_json=True, core=core)
        self._project: Final = project

    def format(self, record: logging.LogRecord) -> str:
        text = self._project.format(record)
        if _is_json_object(text):
            return text
        formatted = copy.copy(record)
        formatted.args = formatted.exc_info = None
        if not (record.exc_text and text.endswith(record.exc_text)):
            formatted.exc_text = None
        formatted.msg = text.removesuffix(formatted.exc_text or "").rstrip("\n")
        return super().format(formatted)


def start_logging(
    level: int, *, as_json: bool, in_worker: bool = False, core: int = 0
) -> logging.Handler:
    """Send all records from ``level`` on to stderr, warnings of Python included. With ``as_json``,
    every line on stdout and stderr is a JSON object, whatever users' code prints.

    Call it before the app is imported: ``logging.basicConfig`` then changes nothing. Worker
    processes of steps do the same.
    """
    consoles = {each: each.stream is sys.stdout for each in _all_consoles()}
    is_own_process = replace_streams(_as_json if as_json else None, flushes=in_worker)
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(NodeFormatter(as_json=as_json, core=core))
    handler.addFilter(_add_context)
    handler.addFilter(partial(_has_no_other_console, handler))
    # Another program, such as a test runner, has captured the streams. Leave its logging alone.
    if not is_own_process:
        return handler
    for console, is_stdout in consoles.items():
        console.setStream(sys.stdout if is_stdout else sys.stderr)
    os.environ |= {WORKER_SETUP: f"{__name__}:start_in_worker", _SETTINGS: f"{level} {as_json}"}
    # This does nothing if the project has given the root logger its own handlers.
    logging.basicConfig(level=level, handlers=[handler], force=in_worker)
    if all(map(_is_switched_off, logging.root.handlers)):
        logging.root.addHandler(handler)
    keep_logging(handler, level)
    logging.captureWarnings(capture=True)
    if as_json:
        sys.excepthook = _log_uncaught
        threading.excepthook = lambda uncaught: _log_uncaught(
            uncaught.exc_type, uncaught.exc_value, uncaught.exc_traceback
        )
    return handler


def start_in_worker() -> None:
    """Log in a worker process as its node does."""
    level, as_json = os.environ[_SETTINGS].split()
    start_logging(int(level), as_json=as_json == str(True), in_worker=True)


def keep_logging(handler: logging.Handler, level: int) -> None:
    """Keep the log of the node if users' code has configured ``logging`` in its own way.

    Call it whenever users' code was imported, with what ``start_logging`` returned. Handlers of
    users then get the records of users. The node's records go to stderr as before, unless users
    have configured the logger ``flowactor``.
    """
    root = logging.getLogger()
    engine = logging.getLogger(_ENGINE)
    others = [each for each in root.handlers if each is not handler]
    consoles = [each for each in _all_consoles() if each is not handler]
    for each in (*others, *consoles):
        each.addFilter(_add_context)
    if isinstance(own := handler.formatter, NodeFormatter) and own.as_json:
        for each in consoles:
            if not isinstance(each.formatter, NodeFormatter):
                project = each.formatter or logging.Formatter()
                each.setFormatter(_ProjectJsonFormatter(project, own.core))
    _hide_task_lines(handler, level)
    # By default, ``logging.config`` disables the loggers that already exist.
    engine.disabled = fa_logger.logger.disabled = False
    has_console = any(_is_console(each) and not _is_switched_off(each) for each in others)
    if has_console:
        root.removeHandler(handler)
    elif handler in root.handlers and not any(map(_is_switched_off, others)):
        return  # the root logger has the node's level, and passes the engine's records on
    if engine.handlers or engine.level:
        return  # the user has configured this logger, or an earlier call has
    engine.addHandler(handler)
    engine.setLevel(level)
    engine.propagate = False


def _hide_task_lines(own: logging.Handler, level: int) -> None:
    """Turn off Django's two lines for each task, unless the project or ``--log-level debug`` asks
    for them. They cost a fifth of an empty task's attempt, and the run's history says the same.
    """
    # Before that, the project's configuration could disable the loggers that this creates.
    if not getattr(getattr(sys.modules.get("django.apps"), "apps", None), "ready", False):
        return
    configured = (sys.modules["django.conf"].settings.LOGGING or {}).get("loggers", {})
    for logger in map(logging.getLogger, _TASK_LOGGERS):
        if logger.level == _ABOVE_INFO:
            logger.setLevel(logging.NOTSET)  # the project may have configured its logging since
        is_configured = logger.level or logger.name.partition(".")[0] in configured
        is_wanted = is_configured or level < logging.INFO or _has_info_handler(logger, own)
        if not is_wanted and logger.isEnabledFor(logging.INFO):
            logger.setLevel(_ABOVE_INFO)


def _has_info_handler(logger: logging.Logger, own: logging.Handler) -> bool:
    """True if the project has set up a handler for this logger's records of the level INFO."""
    return any(
        handler is not own and handler.level <= logging.INFO and not _is_switched_off(handler)
        for each in _receivers(logger)
        if each.level <= logging.INFO
        for handler in each.handlers
    )


def _receivers(logger: logging.Logger | None) -> Iterator[logging.Logger]:
    """A logger, and the loggers to whose handlers its records propagate."""
    while logger is not None:
        yield logger
        logger = logger.parent if logger.propagate else None


def _all_consoles() -> "list[logging.StreamHandler[Any]]":
    """The handlers of all loggers that write to stdout or stderr."""
    handlers = dict.fromkeys(each for logger in all_loggers() for each in logger.handlers)
    return [each for each in handlers if _is_console(each)]


def _is_console(handler: logging.Handler) -> "TypeGuard[logging.StreamHandler[Any]]":
    is_stream = isinstance(handler, logging.StreamHandler)
    return is_stream and vars(handler).get("stream", ...) in (sys.stdout, sys.stderr)


def _has_no_other_console(own: logging.Handler, record: logging.LogRecord) -> bool:
    """A filter: drops the records that a console of the project has printed or has rejected."""
    for logger in _receivers(logging.getLogger(record.name)):
        for each in logger.handlers:
            if each is not own and _is_console(each) and not _is_switched_off(each):
                return False
    return True


def _is_switched_off(console: logging.Handler) -> bool:
    """True for a console that is only for development. Django gives one to every project."""
    return any(
        type(each).__name__ == "RequireDebugTrue" and not each.filter(_ANY_RECORD)
        for each in console.filters
        if isinstance(each, logging.Filter)
    )


def _is_json_object(text: str) -> bool:
    try:
        return text.startswith("{") and isinstance(json.loads(text), dict)
    except (ValueError, RecursionError):
        return False


def _as_json(stream: str, line: bytes) -> bytes:
    """Wrap the output of users' code in a JSON object, unless it already is one."""
    text = line.decode(errors="replace")
    if _is_json_object(text):
        return escaped_json(text).encode()
    when = time(SystemClock().now_ns())
    document = {"time": when, "level": "info", "event": "output", "stream": stream, "message": text}
    return escaped_json(json.dumps(document, ensure_ascii=False)).encode()


def _log_uncaught(
    kind: type[BaseException], error: BaseException | None, traceback: TracebackType | None
) -> None:
    if error is not None and not issubclass(kind, KeyboardInterrupt):
        logging.getLogger(_ENGINE).critical("uncaught error", exc_info=(kind, error, traceback))
