"""A worker's access to its process: its default name, and the log lines of its bodies."""

import logging
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from typing import Final

from flowactor.cluster.runs.recent_logs import microseconds_of, text_of
from flowactor.protocol.workers import Logged
from flowactor.worker.bodies import Bodies
from flowactor.workflow import logger
from flowactor.workflow.steps.calls import current_step

_NUMBERS: Final = count(1)


def default_name() -> Callable[[], str]:
    """Return a function for the name of a new worker: the host, the current process id, and a
    number for all but the first worker of the process.
    """
    number = next(_NUMBERS)
    suffix = "" if number == 1 else f"-{number}"
    return lambda: f"{socket.gethostname()}-{os.getpid()}{suffix}"


@contextmanager
def forwarding_logs(bodies: Bodies) -> Iterator[None]:
    """During the block, also send each step's ``fa.logger`` lines to the node that owns its run."""

    def forward(record: logging.LogRecord) -> bool:
        info = current_step()
        if info is not None and (body := bodies.running(info.idempotency_key)):
            with suppress(Exception):  # handlers report a message that cannot be formatted
                level = record.levelname.lower()
                body.reports.log(Logged(microseconds_of(record), level, text_of(record)))
        return True

    logger.logger.addFilter(forward)
    try:
        yield
    finally:
        logger.logger.removeFilter(forward)
