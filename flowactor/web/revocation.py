"""Ends an HTTP request whose token is revoked or changed while the request is in progress."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

import anyio

from flowactor.limits import TOKEN_LOOK_SECONDS

T = TypeVar("T")


class RightsLost(Exception):  # the dashboard and the API each have their own answer to it
    """The caller no longer has the rights with which its request began."""


async def while_allowed(is_allowed: Callable[[], bool], work: Callable[[], Awaitable[T]]) -> T:
    """Return the result of ``work``, or raise its error, if the caller has kept its rights.

    Raises:
        RightsLost: ``is_allowed`` was false before, during or after the work, which is cancelled.
    """
    results: list[T] = []
    errors: list[Exception] = []

    async def watch(scope: anyio.CancelScope) -> None:
        while is_allowed():  # noqa: ASYNC110  # it depends on a file
            await anyio.sleep(TOKEN_LOOK_SECONDS)
        scope.cancel()

    if is_allowed():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(watch, tasks.cancel_scope)
            try:
                results.append(await work())
            except Exception as error:  # noqa: BLE001  # raised below, without a group around it
                errors.append(error)
            tasks.cancel_scope.cancel()
    if not (results or errors) or not is_allowed():
        raise RightsLost
    if errors:
        raise errors.pop()
    return results[0]
