"""Connects steps with the code that calls a function again if it fails, such as a saga.

That code learns whether the function has called an at-most-once step. And inside the function, a
step with ``maximum_attempts=1`` is repeated after an interruption. Otherwise its unknown outcome
would lead to a new call, whose new idempotency key would let the effect happen twice.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_LISTENERS: Final[ContextVar[tuple[list[str], ...]]] = ContextVar(
    "flowactor_at_most_once", default=()
)


@contextmanager
def noting_at_most_once(names: list[str]) -> Iterator[None]:
    """Add to ``names`` each at-most-once step that this block or its branches call."""
    before = _LISTENERS.get()
    _LISTENERS.set((*before, names))
    try:
        yield
    finally:
        _LISTENERS.set(before)  # reset() would refuse another context, as when a run leaves memory


def note_call(name: str) -> None:
    """Note that workflow code calls this at-most-once step."""
    for names in _LISTENERS.get():
        names.append(name)


def is_in_repeated_function() -> bool:
    """True inside a block of ``noting_at_most_once``."""
    return bool(_LISTENERS.get())
