"""Ends the relay's round early when its node drains, or when its run moves to another group.

The relay is a step that is always running, so an idle node would otherwise wait for it at every
stop. The round delivers its current batch, and starts the next round, which goes to another node.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import anyio

import flowactor as fa
from flowactor.extending import should_finish

_CHECK_SECONDS: Final = 0.25
_GRACE_SECONDS: Final = 1.0
"""A round that has not ended by then is waiting for a cluster or a database that is down."""


async def with_limited_grace(work: Callable[[], Awaitable[None]]) -> None:
    """Call ``work``, and cancel it if it keeps a handover waiting. That is as safe as a crash."""
    failure: Exception | None = None
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(_cancel_when_late, tasks.cancel_scope)
        try:
            await work()
        except Exception as error:  # noqa: BLE001  # raised below, without an exception group
            failure = error
        tasks.cancel_scope.cancel()
    if failure is not None:
        raise failure


async def _cancel_when_late(scope: anyio.CancelScope) -> None:
    while not should_finish():  # noqa: ASYNC110  # the node sets a flag from another thread
        await anyio.sleep(_CHECK_SECONDS)
    await anyio.sleep(_GRACE_SECONDS)
    scope.cancel()


async def start_next_round(client: fa.Client, schedule: str) -> None:
    """Trigger the relay's schedule now, so that new rows need not wait for its next time."""
    with suppress(fa.FlowactorError):  # the schedule will start it
        if not (await client.schedules.describe(schedule)).paused:
            await client.schedules.trigger(schedule)
