"""Keeps a background thread from dying unnoticed.

After an unexpected error, each thread of flowactor recovers, releases whatever waits for it, or
fails its node. ``tests/concurrency/test_background_threads.py`` needs a test for each new thread.
"""

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

RESTART_SECONDS: Final = 0.05
"""The pause before a restart, so that a permanent error does not keep a core busy."""


def log_thread_error(error: BaseException) -> None:
    """Log an unexpected error of the calling thread."""
    name = threading.current_thread().name
    with suppress(Exception):  # logging may be what has failed
        logging.getLogger("flowactor").error(
            "unexpected error in the thread %r", name, exc_info=error
        )


def keep_running(serve: Callable[[], object]) -> None:
    """Call ``serve`` again after each error, until it returns. Logs each class of error once."""
    logged = set[type]()
    while True:
        try:
            serve()
        except BaseException as error:  # noqa: BLE001  # nobody else would see it
            if type(error) not in logged:
                logged.add(type(error))
                log_thread_error(error)
            threading.Event().wait(RESTART_SECONDS)
        else:
            return
