"""Gives the relay of an async engine a connection pool in its own event loop.

The connections of an async engine work only in the event loop that has opened them, so the relay
cannot use the application's pool. Its own pool outlasts a round, which keeps its connection and its
prepared statements. A background task closes the pool when the relay has moved to another node, or
when the loop ends.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import Context, ContextVar
from typing import Final

import anyio
import sqlalchemy as sql
from attrs import define

_IDLE_SECONDS: Final = 15
"""A pool is closed once it has not been used for this long, before its connections go stale."""
_CLOSING_SECONDS: Final = 0.5
"""How long a closing connection waits for the server. A node that stops waits only for a second."""
_NEEDS_OWN_POOL: Final = ContextVar("flowactor_own_pool", default=False)


@asynccontextmanager
async def own_pools() -> AsyncIterator[None]:
    """Keep this block away from the pools of async engines."""
    token = _NEEDS_OWN_POOL.set(True)
    try:
        yield
    finally:
        _NEEDS_OWN_POOL.reset(token)


def needs_own_pool() -> bool:
    """True inside ``own_pools``."""
    return _NEEDS_OWN_POOL.get()


@define
class _KeptPool:
    """A pool, and the task that will close it. The event loop refers to its tasks only weakly."""

    pool: sql.Pool
    keeper: "asyncio.Task[None] | None" = None
    was_used: bool = True


class LoopPools:
    """A copy of an engine's pool for each event loop that asks for one."""

    def __init__(self, engine: sql.Engine) -> None:
        self._engine: Final = engine
        self._kept: Final[dict[asyncio.AbstractEventLoop, _KeptPool]] = {}

    def of_this_loop(self) -> sql.Pool:
        """Return the pool of the running event loop. Call this for each transaction."""
        loop = asyncio.get_running_loop()
        if (kept := self._kept.get(loop)) is None:
            kept = self._kept[loop] = _KeptPool(self._engine.pool.recreate())
            # With an empty context, the task does not belong to the calling step.
            kept.keeper = loop.create_task(self._keep(kept), context=Context())
        kept.was_used = True
        return kept.pool

    async def _keep(self, kept: _KeptPool) -> None:
        try:
            while kept.was_used or _is_in_use(kept.pool):
                kept.was_used = False
                await asyncio.sleep(_IDLE_SECONDS)
        finally:
            del self._kept[asyncio.get_running_loop()]
            # asyncpg waits for the server's answer, and closes the socket if that is cancelled.
            with anyio.move_on_after(_CLOSING_SECONDS):
                await sql.util.greenlet_spawn(kept.pool.dispose)


def _is_in_use(pool: sql.Pool) -> bool:
    return isinstance(pool, sql.QueuePool) and pool.checkedout() > 0
