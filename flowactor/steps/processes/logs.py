"""Passes the log records of a worker process to the loggers of the node's process.

The node's process has the configuration: it sends its levels with each job, and its filters and
handlers get the records. So each record is handled once, wherever the program sets up logging.

``logger.logger`` is the standard logger behind ``fa.logger``. The node collects the log of each run
with a filter on it, which also gets lines that are below the level for handlers.
"""

import logging
import os
import pickle
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.context import STEP_INFO
from flowactor.errors import StepFailed
from flowactor.limits import LEVEL
from flowactor.machine.failures import Failure, Frame
from flowactor.workflow import logger, step_context
from flowactor.workflow.engine.errors.failures import decode_failure, encode_failure
from flowactor.workflow.steps.calls import Reporter, StepInfo, current_step

_PLAIN: Final = (str, int, float, bool, bytes, type(None))


@frozen
class LogLevels:
    """The levels of a process's loggers by name, and the level of ``logging.disable``."""

    by_name: Mapping[str, int]
    disabled: int


def all_loggers() -> list[logging.Logger]:
    """The root logger, and all others that exist."""
    named = logging.root.manager.loggerDict.copy().values()
    return [logging.root, *(each for each in named if isinstance(each, logging.Logger))]


# -- in the node's process -------------------------------------------------------------------------


def current_levels() -> LogLevels:
    """Return the levels that are set in this process."""
    levels = {each.name: each.level for each in all_loggers() if each.level or each is logging.root}
    return LogLevels(levels, logging.root.manager.disable)


def handle_records(records: Iterable[tuple[bytes, Reporter | None]]) -> None:
    """Handle records of a worker as if their step had logged them in this thread. Each comes with
    the reporter of its attempt. May block.
    """
    for data, reporter in records:
        try:
            info, fields, is_for_handlers = pickle.loads(data)  # noqa: S301  # from our own worker
            record = logging.makeLogRecord({})
            vars(record).update({name: _unpacked(value) for name, value in fields.items()})
            failure: object = record.exc_info
            if isinstance(failure, Failure):
                error = _rebuilt(failure)
                record.exc_info = type(error), error, error.__traceback__
            with nullcontext() if info is None else _in_step(info, reporter):
                target = logging.getLogger(record.name)
                if is_for_handlers and not target.disabled:
                    target.handle(record)
                elif target is logger.logger:
                    target.filter(record)  # only for the log of its run
        except BaseException:  # noqa: BLE001  # not logged: logging is what failed
            with suppress(OSError, ValueError):
                traceback.print_exc()


@contextmanager
def _in_step(info: StepInfo, reporter: Reporter | None) -> Iterator[None]:
    """``step_context`` would tell the reporter that the body begins, but it may have ended."""
    with step_context(info):
        STEP_INFO.set(evolve(info, reporter=reporter))
        yield


def _rebuilt(failure: Failure) -> Exception:
    """Return the logged exception, for handlers that ignore ``exc_text``, such as Django's mails.
    If this process has not imported its class, it gets a stand-in with the same name.
    """
    error = decode_failure(failure, _source_file)
    if not isinstance(error, StepFailed) or error.error_type != failure.error_type:
        return error
    module, _, name = failure.error_type.rpartition(".")
    stand_in: Exception = type(name, (Exception,), {"__module__": module})(failure.message)
    stand_in.__context__ = error.__context__
    if error.__cause__ is not None:
        stand_in.__cause__ = error.__cause__
    return stand_in.with_traceback(error.__traceback__)


def _source_file(frame: Frame) -> str:
    """A recorded frame names its file relative to the import path."""
    paths = (Path(folder, frame.file) for folder in sys.path)
    return str(next(filter(os.path.isfile, paths), frame.file))


def _unpacked(value: Any) -> Any:
    """Reverse ``_packed``. A value that cannot be unpickled is replaced by its ``repr``."""
    if type(value) is not tuple:
        return value
    data, text = value
    try:
        return pickle.loads(data)  # noqa: S301  # from our own worker
    except Exception:  # noqa: BLE001  # users' classes may raise anything
        return text


# -- in the worker ---------------------------------------------------------------------------------


class LogForwarder(logging.Handler):
    """The handler of the worker's root logger.

    Args:
        send: passes a record to ``handle_records``. For any thread.
    """

    def __init__(self, send: Callable[[bytes], None]) -> None:
        super().__init__()
        self._send: Final = send
        self._levels: Mapping[str, int] = {}

    @contextmanager
    def importing(self) -> Iterator[None]:
        """Remove the handlers and filters that the block installs. It imports modules that the
        node's process has imported as well, so that process has the same ones.
        """
        before = {
            each: (each.handlers[:], each.filters[:], each.propagate) for each in all_loggers()
        }
        try:
            yield
        finally:
            for each in all_loggers():
                # A logger that the block has created gets the defaults.
                each.handlers, each.filters, each.propagate = before.get(each, ([], [], True))
                each.disabled = False
            logging.root.addHandler(self)

    def adopt(self, levels: LogLevels) -> None:
        """Apply the node's log levels, so that both processes create the same records."""
        logging.root.addHandler(self)  # an earlier body may have removed it
        # Reset the loggers that had a level for the previous job, but no longer have one.
        wanted = dict.fromkeys(self._levels, logging.NOTSET) | dict(levels.by_name)
        self._levels = levels.by_name
        for name, level in wanted.items():
            named = logging.getLogger(name)
            if named.level != level:
                named.setLevel(level)
        if logging.root.manager.disable != levels.disabled:
            logging.disable(levels.disabled)

    @contextmanager
    def forwarding_run_logs(self) -> Iterator[None]:
        """During the block, also forward the lines of ``fa.logger`` that no handler gets."""

        def forward(record: logging.LogRecord) -> bool:
            if not logger.logger.isEnabledFor(record.levelno):
                with self.lock or nullcontext():
                    self._forward(record, is_for_handlers=False)
            return True

        logger.logger.addFilter(forward)
        try:
            yield
        finally:
            logger.logger.removeFilter(forward)

    def emit(self, record: logging.LogRecord) -> None:
        """See ``logging.Handler``."""
        self._forward(record, is_for_handlers=True)

    def _forward(self, record: logging.LogRecord, *, is_for_handlers: bool) -> None:
        """Send a record to the node. Without ``is_for_handlers``, it only goes to its run's log."""
        try:
            info = current_step()
            # A reporter works only in its own process. ``handle_records`` inserts the node's.
            info = info and evolve(info, reporter=None)
            self._send(pickle.dumps((info, _fields_of(record), is_for_handlers)))
        except Exception:  # noqa: BLE001  # as in every handler
            self.handleError(record)


def _fields_of(record: logging.LogRecord) -> dict[str, Any]:
    """Return the attributes of a record. A traceback cannot be pickled, so the exception is sent
    both as a ``Failure`` and as a string.
    """
    error = record.exc_info[1] if record.exc_info else None
    fields = vars(record) | {
        "exc_info": None if error is None else encode_failure(error, level=LEVEL)
    }
    if record.exc_info and not record.exc_text:
        fields["exc_text"] = logging.Formatter().formatException(record.exc_info)
    is_template = type(record.msg) is str and type(record.args) is tuple
    is_portable = is_template and all(type(each) in _PLAIN for each in record.args or ())
    is_structured = type(record.msg) is dict and not record.args
    if not (is_portable or is_structured):
        # Other objects may not survive pickling, so format the message here.
        fields |= {"msg": record.getMessage(), "args": ()}
    return {name: _packed(value) for name, value in fields.items()}


def _packed(value: Any) -> Any:
    """Return a plain value as it is, and any other as its pickle and a string to fall back on."""
    if type(value) in _PLAIN:
        return value
    try:
        data = pickle.dumps(value)
    except Exception:  # noqa: BLE001  # users' classes may raise anything
        data = b""  # cannot be unpickled, so ``_unpacked`` uses the string
    return data, repr(value)
