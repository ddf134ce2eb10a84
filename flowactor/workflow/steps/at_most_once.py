"""Tells code that repeats a function, such as a saga, whether it called an at-most-once step."""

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
