"""Keeps the newest lines that runs have logged in this process or on its workers."""

import logging
import traceback
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from flowactor.codec.truncation import shortened
from flowactor.identity import NodeId
from flowactor.limits import LOG_LINE_BYTES_MAX, LOG_LINES_KEPT, LOG_LINES_MAX
from flowactor.machine.failures import LogLine
from flowactor.steps.reports import AttemptReports
from flowactor.workflow import logger, run_context
from flowactor.workflow.logs import calling_type
from flowactor.workflow.steps.calls import StepInfo, current_step


class RecentLogs:
    """A ring buffer of log lines in memory.

    It deliberately has no lock, because workflow code that is interrupted might never release it.
    """

    def __init__(self, node: NodeId) -> None:
        self.node: Final = node
        # Each item is (run id, workflow type, line).
        self._lines: Final[deque[tuple[str, str, LogLine]]] = deque(maxlen=LOG_LINES_KEPT)

    @contextmanager
    def listening(self) -> Iterator[None]:
        """Keep lines during the block. A filter, unlike a handler, leaves their output as it is."""
        logger.logger.addFilter(self._keep)
        try:
            yield
        finally:
            logger.logger.removeFilter(self._keep)

    def of(self, run_id: str, workflow_type: str = "") -> tuple[LogLine, ...]:
        """Return the newest lines of a run, oldest first. If ``workflow_type`` is given, return
        only the lines that were logged under that type.
        """
        return tuple(
            line
            for run, kind, line in self._lines.copy()
            if run == run_id and workflow_type in ("", kind)
        )[-LOG_LINES_MAX:]

    def add(self, run_id: str, workflow_type: str, line: LogLine, step: StepInfo | None) -> None:
        """Keep a line, which may come from a worker. Its attempt gets it too, in case it fails."""
        self._lines.append((run_id, workflow_type, line))
        if step is not None and isinstance(step.reporter, AttemptReports):
            step.reporter.log(line)

    def _keep(self, record: logging.LogRecord) -> bool:
        """The logging filter. It copies the records of runs, and lets every record pass."""
        if context := run_context():
            with suppress(Exception):  # handlers report a message that cannot be formatted
                line = LogLine(
                    microseconds_of(record) * 1000,
                    self.node,
                    record.levelname.lower(),
                    context.get("step", ""),
                    context.get("attempt", 0),
                    text_of(record),
                )
                self.add(context["run_id"], calling_type(), line, current_step())
        return True


def microseconds_of(record: logging.LogRecord) -> int:
    """The time of a record. A node and a worker in one process must agree on it."""
    return int(record.created * 1_000_000)


def text_of(record: logging.LogRecord) -> str:
    """The message of a record with its traceback, shortened."""
    text = record.getMessage()
    if record.exc_info:
        text += "\n" + "".join(traceback.format_exception(*record.exc_info)).rstrip()
    elif record.exc_text:  # from a worker process
        text += "\n" + record.exc_text
    return shortened(text.encode(errors="backslashreplace").decode(), LOG_LINE_BYTES_MAX)
