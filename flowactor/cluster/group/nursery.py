"""The part of a nursery that actors use, as a protocol that simulations can implement too."""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol


class Tasks(Protocol):
    """A ``trio.Nursery``, or a replacement for one."""

    def start_soon(
        self, async_fn: Callable[..., Awaitable[Any]], /, *args: Any, name: object = None
    ) -> None:
        """Run ``async_fn(*args)`` as a task."""
