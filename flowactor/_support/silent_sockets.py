"""Ends the wait of a database driver for an answer that will never come.

A failover or a proxy can drop a connection without closing it. Most drivers then wait forever, and
a blocked thread cannot be cancelled. Shutting the socket down works for all of them, sync or async:
the driver raises its usual error for a lost connection.

One thread counts down all time limits. It counts its own ticks instead of reading a clock, so the
time during which the whole process was frozen does not count.
"""

import math
import os
import select
import socket
from contextlib import suppress
from functools import partial
from threading import Lock, Thread
from typing import Any, Final, Self

from flowactor._support.fork_safety import after_fork
from flowactor._support.thread_errors import keep_running
from flowactor._support.timed_queue import sleep

_TICK_SECONDS: Final = 0.25
_IDLE_TICKS: Final = 8
"""The thread ends after so many ticks without a socket."""


class DriverSocket:
    """A context manager that lets other threads shut down the socket of a driver's connection.

    It does nothing for a connection without a socket, such as one to SQLite.

    Args:
        driver: the connection of a database driver.
        seconds: the first time limit, as for ``limit``.

    Attributes:
        is_shut_down: the socket was silent, and has been shut down.
        longest_seconds: the longest time that has passed under one limit.
    """

    def __init__(self, driver: Any, seconds: float = math.inf) -> None:
        self.is_shut_down = False
        self.longest_seconds = 0.0
        self._driver: Final = driver
        self._limit_seconds = seconds
        self._waited_seconds = 0.0
        # A duplicate, because the driver may close its descriptor, whose number is then reused.
        self._descriptor: int | None = None

    def __enter__(self) -> Self:
        with suppress(Exception):  # each driver has its own error for a closed connection
            self._descriptor = os.dup(_descriptor_of(self._driver))
        if self._descriptor is not None:
            _TIMER.add(self)
        return self

    def __exit__(self, *_: object) -> None:
        with _TIMER.lock:
            _TIMER.sockets.discard(self)
            if self._descriptor is not None:
                os.close(self._descriptor)
                self._descriptor = None

    def limit(self, seconds: float) -> None:
        """Shut the socket down after this long, counted from now. This replaces the previous limit,
        and ``math.inf`` removes it.
        """
        self._waited_seconds = 0.0
        self._limit_seconds = seconds

    def tick(self) -> None:
        """Let one tick pass. The caller must hold the timer's lock."""
        assert self._descriptor is not None, "the timer has only open sockets"
        self._waited_seconds += _TICK_SECONDS
        self.longest_seconds = max(self.longest_seconds, self._waited_seconds)
        if self._waited_seconds <= self._limit_seconds:
            return
        poll = select.poll()
        poll.register(self._descriptor, select.POLLIN)
        if poll.poll(0):  # an answer has arrived, and it is this process that is slow
            self._waited_seconds = 0.0
            return
        self.is_shut_down = True
        wrapped = socket.socket(fileno=self._descriptor)
        try:
            wrapped.shutdown(socket.SHUT_RDWR)
        finally:
            wrapped.detach()


def _descriptor_of(driver: Any) -> int:
    """Return the file descriptor of a connection. Only some drivers have a public method for it."""
    if transport := getattr(driver, "_transport", None):  # asyncpg and asyncmy
        return int(transport.get_extra_info("socket").fileno())
    if writer := getattr(driver, "_writer", None):  # aiomysql, and older versions of asyncmy
        return int(writer.get_extra_info("socket").fileno())
    return int(getattr(driver, "_sock", driver).fileno())  # PyMySQL has ``_sock``


class _Timer:
    """The sockets that are in use, and the thread that counts down their limits."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start over. A forked child has no thread, and must not touch its parent's sockets."""
        self.lock = Lock()
        self.sockets = set[DriverSocket]()
        self._is_running = False

    def add(self, watched: DriverSocket) -> None:
        """Count down this socket's limits from now on."""
        with self.lock:
            self.sockets.add(watched)
            if not self._is_running:
                with suppress(RuntimeError):  # no more threads, so the next socket tries again
                    run = partial(keep_running, self._run)
                    Thread(target=run, name="flowactor sockets", daemon=True).start()
                    self._is_running = True

    def _run(self) -> None:
        idle_ticks = 0
        while True:
            sleep(_TICK_SECONDS)
            with self.lock:
                for each in self.sockets:
                    with suppress(OSError):  # the connection has already ended
                        each.tick()
                idle_ticks = 0 if self.sockets else idle_ticks + 1
                if idle_ticks == _IDLE_TICKS:
                    self._is_running = False
                    return


_TIMER: Final = _Timer()
after_fork(_TIMER.reset)
