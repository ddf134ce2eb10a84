"""Finds the attempt that asks for a database connection, so that it can be made to wait."""

import asyncio
from typing import Final, Protocol
from weakref import WeakValueDictionary

import trio

from flowactor._support.fork_safety import after_fork
from flowactor.workflow import StepInfo


class ConnectionUser(Protocol):
    """What a share of connections needs of a ``Job``, or of an attempt inside a worker process."""

    info: StepInfo

    @property
    def is_given_up(self) -> bool:
        """True once nobody waits for the attempt any more."""

    @property
    def has_outcome(self) -> bool:
        """True once the body has ended."""

    @property
    def is_plain(self) -> bool:
        """True unless the step is an async function."""

    @property
    def has_own_process(self) -> bool:
        """True in a worker process, which runs one attempt at a time."""

    def set_waiting(self, is_waiting: bool) -> None:
        """Called when the attempt begins or ends a wait for a connection."""


_USERS: Final = WeakValueDictionary[int, ConnectionUser]()
"""By the id of their reporter, which all parts of an attempt share."""
after_fork(_USERS.clear)


def add_user(user: ConnectionUser) -> None:
    """Let ``user_of`` find this attempt for as long as it exists."""
    if user.info.reporter is not None:
        _USERS[id(user.info.reporter)] = user


def user_of(info: StepInfo | None) -> ConnectionUser | None:
    """Return the attempt that ``info`` describes, if it has been added."""
    return None if info is None else _USERS.get(id(info.reporter))


def is_in_asyncio() -> bool:
    """True if this thread is running an event loop of asyncio."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def is_in_event_loop() -> bool:
    """True if a wait in this thread would block the very steps that could return a connection."""
    return is_in_asyncio() or trio.lowlevel.in_trio_run()
