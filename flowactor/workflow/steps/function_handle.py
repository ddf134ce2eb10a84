"""Keeps the engine from freeing the objects that the function of a ``compute`` has captured.

The engine must run no user code, not even a ``__del__``, which could block it. But it passes that
function from the workflow's thread to a step's thread, and may hold the last reference if the run
ends meanwhile. So it only gets a handle:

1. Any thread drops the last reference to the handle, which puts its function on a list.
2. The workflow's thread empties that list when it creates the next handle.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, ClassVar, Final

_Box = list[Callable[..., Any]]
"""Holds one function. Emptying it frees the function, even if a dying handle still has the box."""


class FunctionHandle:
    """Stands for a function. Create it only in a thread that may run user code."""

    __slots__ = ("_box",)
    _unused: ClassVar[deque[_Box]] = deque()

    def __init__(self, function: Callable[..., Any]) -> None:
        self._box: Final[_Box] = [function]
        with suppress(IndexError):  # another thread may take the last box
            while self._unused:
                self._unused.pop().clear()

    @property
    def __wrapped__(self) -> Callable[..., Any]:
        return self._box[0]

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._box[0](*args, **kwargs)

    def __del__(self) -> None:
        self._unused.append(self._box)
