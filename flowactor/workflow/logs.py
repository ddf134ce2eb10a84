"""The logger for workflow code. Each line is written once, however often the code is replayed."""

import logging
import sys
from collections.abc import MutableMapping
from typing import TYPE_CHECKING, Any, Final

from flowactor.codec.escaping import escaped
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.steps.calls import StepInfo, current_step

if TYPE_CHECKING:
    _Adapter = logging.LoggerAdapter[logging.Logger]
else:
    _Adapter = logging.LoggerAdapter


class _ShownEscaped(str):
    """Equal to the original string, also in JSON, but a format such as ``%(workflow_id)s`` shows
    its control characters escaped.
    """

    __slots__ = ()

    def __str__(self) -> str:
        return escaped(super().__str__())


def _for_logs(text: str) -> str:
    return text if text.isprintable() else _ShownEscaped(text)


def run_context() -> dict[str, Any]:
    """For log records: the run whose code is calling, and the step and its attempt."""
    scheduler = ACTIVE.scheduler
    info = current_step() if scheduler is None else scheduler.info
    if info is None:
        return {}
    ids = {"workflow_id": _for_logs(info.workflow_id), "run_id": info.run_id}
    if isinstance(info, StepInfo):
        return {**ids, "step": _for_logs(info.name), "attempt": info.attempt}
    return ids


def calling_type() -> str:
    """The workflow type of the run whose code or step is calling; empty if there is none."""
    info = current_step() if ACTIVE.scheduler is None else ACTIVE.scheduler.info
    return "" if info is None else info.workflow_type


def is_replaying() -> bool:
    """Return True if workflow code is being executed again: in a replay, on a standby node, for
    a query, or for an event or a result that a fork has inherited. It is False outside workflow
    code.

    Use it to skip side effects that only observe, such as a business metric. Never let it decide
    what the workflow does, because a replay would then differ from the history.
    """
    scheduler = ACTIVE.scheduler
    if scheduler is None:
        return False
    if (
        scheduler.replay.is_inherited
    ):  # the run from which this one was forked has handled the event
        return True
    if scheduler.replay.live:  # the owner is executing this code for the first time
        return False
    repeated = scheduler.replay.repeated_handlers
    if repeated is None:
        return True
    # The owner is repeating an activation in order to deliver late messages. Only their handlers
    # run for the first time.
    task = scheduler.task
    if task is None:
        return False  # a plain handler has no task
    # Handler tasks are numbered -1, -2 and so on, and the first ``repeated`` have run before.
    path = task.path[len(scheduler.root_path) :]
    is_in_new_handler = bool(path) and path[0] < -repeated
    return not is_in_new_handler


class ReplaySafeLogger(_Adapter):
    """Silent in standbys, replays and queries. Records carry ``workflow_id`` and ``run_id``, and in
    a step also ``step`` and ``attempt``.

    Lines from ``INFO`` on appear in the run's log even if the program's handlers do not get them.
    To change that, set a level on the logger ``flowactor.run``.
    """

    def isEnabledFor(self, level: int) -> bool:  # noqa: N802  # the standard library's name
        return not is_replaying() and (self.logger.isEnabledFor(level) or self._is_kept(level))

    def _is_kept(self, level: int) -> bool:
        """Nodes and workers collect the log of a run with a filter, which needs no handler."""
        is_wanted = level >= (self.logger.level or logging.INFO)
        return is_wanted and bool(self.logger.filters) and level > self.logger.manager.disable

    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        if not self.isEnabledFor(level):
            return
        if self.logger.isEnabledFor(level):
            kwargs["stacklevel"] = kwargs.get("stacklevel", 1) + 1  # skip this method
            super().log(level, msg, *args, **kwargs)
            return
        # Only the run's log wants this line, so pass a record to the filters and skip the handlers.
        error = kwargs.get("exc_info") or None
        if isinstance(error, BaseException):
            error = (type(error), error, error.__traceback__)
        elif error is not None and not isinstance(error, tuple):
            error = sys.exc_info()
        extra = self.process(msg, kwargs)[1].get("extra")
        self.logger.filter(
            self.logger.makeRecord(self.logger.name, level, "", 0, msg, args, error, extra=extra)
        )

    def process(
        self, msg: Any, kwargs: MutableMapping[str, Any]
    ) -> tuple[Any, MutableMapping[str, Any]]:
        if context := run_context():
            kwargs["extra"] = {**context, **(kwargs.get("extra") or {})}
        return msg, kwargs


logger: Final = ReplaySafeLogger(logging.getLogger("flowactor.run"), {})
