"""Ends the wait for a page as soon as it is known that a Raft group has lost its majority."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeVar

import anyio
from starlette.responses import Response

from flowactor.errors import FlowactorError, Unavailable
from flowactor.protocol.group_health import health_of_groups
from flowactor.web.visit import Visit

T = TypeVar("T")

_PATIENCE_SECONDS: Final = 1.0
"""After this time without an answer, and then at this interval, the groups are checked."""


async def unless_stopped(visit: Visit, read: Callable[[], Awaitable[T]]) -> T:
    """Return the result of ``read``, which would wait for a stopped group until its timeout.

    Raises:
        Unavailable: ``read`` is slow, and a group has lost its majority.
    """
    results: list[T] = []
    errors: list[Exception] = []

    async def watch(scope: anyio.CancelScope) -> None:
        try:
            while True:
                await anyio.sleep(_PATIENCE_SECONDS)
                await _check_majorities(visit)
        except FlowactorError as error:
            errors.append(error)
            scope.cancel()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(watch, tasks.cancel_scope)
        try:
            results.append(await read())
        except Exception as error:  # noqa: BLE001  # raised below, without a group around it
            errors.append(error)
        tasks.cancel_scope.cancel()
    if not results:
        raise errors[0]
    return results[0]


def needing_all_groups(
    page: Callable[[Visit], Awaitable[Response]],
) -> Callable[[Visit], Awaitable[Response]]:
    """Wrap a page that cannot be shown while any group of runs is stopped."""
    return lambda visit: unless_stopped(visit, partial(page, visit))


async def _check_majorities(visit: Visit) -> None:
    view = await visit.client.cluster.view(everywhere=True)
    for health in health_of_groups(view).values():
        # Group 0 manages the cluster, and runs can be read without it.
        if health.group and health.has_lost_majority:
            raise Unavailable(health.warning)
