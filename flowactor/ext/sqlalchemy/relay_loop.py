"""Chooses the event loop of a ``Database``'s relay.

The relay normally has a loop of its own, which users' async code cannot block. But if an async
engine connects through the application's code, or has its database in memory, the relay shares the
loop of the app's steps.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

import flowactor as fa
from flowactor.ext.sqlalchemy.engine_source import EngineSource
from flowactor.ext.sqlalchemy.loop_pools import own_pools
from flowactor.extending import advise_retry


class RelayLoop:
    """The choice for one relay."""

    def __init__(self, source: EngineSource) -> None:
        self._source: Final = source
        self._has_own_loop = False

    def choose_own_loop(self) -> bool:
        """Return True if the next attempt gets its own loop. The node calls this in its event loop,
        so it must not call the function that provides the engine.
        """
        access = self._source.latest
        self._has_own_loop = access is None or not access.may_need_apps_loop
        return self._has_own_loop

    @asynccontextmanager
    async def entered(self) -> AsyncIterator[None]:
        """Surround an attempt. If its engine turns out to need the app's loop, it starts over."""
        needs_apps_loop = False
        with suppress(Exception):  # the relay gets the same error, and reports it
            needs_apps_loop = self._source.access().may_need_apps_loop
        if needs_apps_loop and self._has_own_loop:
            error = fa.Unavailable("the relay moves to the app's event loop, for its engine")
            advise_retry(error, is_counted=False, delay=0)
            raise error
        async with own_pools():
            yield
