"""What a worker takes from its process: its default name, and the log lines of its bodies."""

import logging
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from flowactor.cluster.protocol.workers import Logged
from flowactor.cluster.runs.recent_logs import microseconds_of, text_of
from flowactor.worker.bodies import Bodies
from flowactor.workflow import logger
from flowactor.workflow.step_calls import current_step


def default_name() -> str:
    """The host and the process id."""
    return f"{socket.gethostname()}-{os.getpid()}"


@contextmanager
def forwarding_logs(bodies: Bodies) -> Iterator[None]:
    """During the block, also send what bodies write with ``fa.logger`` to their owners."""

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
