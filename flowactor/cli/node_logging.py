"""Sets up the logging of ``flowactor node``, for the node's events and for users' code.

The engine attaches each of its events to a log record, as ``record.event``. A child process that
executes steps finds the function that sets up its logging in the environment variable
``WORKER_SETUP``.
"""

import json
import logging
import os
import sys
import threading
from types import TracebackType
from typing import Any, Final

import attrs

from flowactor.cli.background_output import replace_streams
from flowactor.client.views.json_shapes import time
from flowactor.cluster.system_clock import SystemClock
from flowactor.codec.escaping import CONTINUATION, escaped, escaped_block, escaped_json
from flowactor.steps import WORKER_SETUP
from flowactor.workflow import is_replaying, run_context
from flowactor.workflow import logger as fa_logger

_CONTEXT: Final = ("workflow_id", "run_id", "step", "attempt")
"""Attributes that records of users' code have."""
_ENGINE: Final = "flowactor"
_SETTINGS: Final = "FLOWACTOR_WORKER_LOGGING"
"""The environment variable that passes the log level and ``as_json`` to worker processes."""


class NodeFormatter(logging.Formatter):
    """A line, or with ``as_json`` an object, for each record. Both begin with time and level.
    In a process of ``--cores``, they also have its number, ``core``.
    """

    def __init__(self, *, as_json: bool, core: int = 0) -> None:
        super().__init__()
        self._core: Final = core
        self._as_json: Final = as_json

    def format(self, record: logging.LogRecord) -> str:
        when = time(int(record.created * 1e9))
        level = record.levelname.lower()
        event: Any = getattr(record, "event", None)
        is_event = attrs.has(type(event))
        context = {name: getattr(record, name) for name in _CONTEXT if hasattr(record, name)}
        if not self._as_json:
            text = super().format(record).rstrip()
            head = f"{when} {level:7} [{self._core}]" if self._core else f"{when} {level:7}"
            if is_event:
                # The engine has already escaped the control characters in an event's text.
                return f"{head} {text}"
            first, *more = escaped_block(f"{escaped(record.name)}: {text}").split("\n")
            pairs = escaped("".join(f" {name}={value}" for name, value in context.items()))
            return f"\n{CONTINUATION}".join([f"{head} {first}{pairs}", *more])
        document: dict[str, object] = {"time": when, "level": level}
        if self._core:
            document["core"] = self._core
        if is_event:
            document |= {"event": type(event).__name__} | attrs.asdict(event)
        else:
            document |= {"event": "log", "logger": record.name, "message": record.getMessage()}
            document |= context
            if record.exc_info:
                document["traceback"] = self.formatException(record.exc_info)
            elif record.exc_text:  # from a worker process
                document["traceback"] = record.exc_text
        return escaped_json(json.dumps(document, ensure_ascii=False, default=str))


def _add_context(record: logging.LogRecord) -> bool:
    """A filter: adds run, step and attempt, and drops what workflow code has logged before."""
    for name, value in run_context().items():
        if not hasattr(record, name):
            setattr(record, name, value)
    return not is_replaying()


def start_logging(
    level: int, *, as_json: bool, in_worker: bool = False, core: int = 0
) -> logging.Handler:
    """Send all records from ``level`` on to stderr, warnings of Python included. With ``as_json``,
    every line on stdout and stderr is a JSON object, whatever users' code prints.

    Call it before users' code is imported: ``logging.basicConfig`` then changes nothing. Worker
    processes of steps do the same.
    """
    is_own_process = replace_streams(_as_json if as_json else None, flushes=in_worker)
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(NodeFormatter(as_json=as_json, core=core))
    handler.addFilter(_add_context)
    # Another program, such as a test runner, has captured the streams. Leave its logging alone.
    if not is_own_process:
        return handler
    os.environ |= {WORKER_SETUP: f"{__name__}:start_in_worker", _SETTINGS: f"{level} {as_json}"}
    logging.basicConfig(level=level, handlers=[handler], force=True)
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

    Call it after users' code was imported, with what ``start_logging`` returned. Handlers of users
    then get the records of users. The node's records go to stderr as before, unless users have
    configured the logger ``flowactor``.
    """
    root = logging.getLogger()
    engine = logging.getLogger(_ENGINE)
    others = [each for each in root.handlers if each is not handler]
    for each in others:
        each.addFilter(_add_context)
    # Nothing has to change if our handler is still installed and no other would print duplicates.
    if handler in root.handlers and not any(map(_is_console, others)):
        return
    root.removeHandler(handler)
    if engine.handlers or engine.level:
        return  # the user has configured this logger
    # By default, ``logging.config`` disables the loggers that already exist.
    engine.disabled = fa_logger.logger.disabled = False
    engine.addHandler(handler)
    engine.setLevel(level)
    engine.propagate = False


def _is_console(handler: logging.Handler) -> bool:
    stream = getattr(handler, "stream", None)
    return stream is not None and stream in (sys.stdout, sys.stderr)


def _as_json(stream: str, line: bytes) -> bytes:
    """Wrap the output of users' code in a JSON object, unless it already is one."""
    text = line.decode(errors="replace")
    try:
        if text.startswith("{") and isinstance(json.loads(text), dict):
            return escaped_json(text).encode()
    except (ValueError, RecursionError):
        pass
    when = time(SystemClock().now_ns())
    document = {"time": when, "level": "info", "event": "output", "stream": stream, "message": text}
    return escaped_json(json.dumps(document, ensure_ascii=False)).encode()


def _log_uncaught(
    kind: type[BaseException], error: BaseException | None, traceback: TracebackType | None
) -> None:
    if error is not None and not issubclass(kind, KeyboardInterrupt):
        logging.getLogger(_ENGINE).critical("uncaught error", exc_info=(kind, error, traceback))
