"""Tells code that repeats a function, such as a saga, whether it called an at-most-once step."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

__all__ = ["at_most_once_calls", "note_call"]

_LISTENERS: Final[ContextVar[tuple[list[str], ...]]] = ContextVar("at_most_once_calls", default=())


@contextmanager
def at_most_once_calls() -> Iterator[list[str]]:
    """Collect the names of the at-most-once steps that this block and its branches call."""
    before, names = _LISTENERS.get(), list[str]()
    _LISTENERS.set((*before, names))
    try:
        yield names
    finally:
        _LISTENERS.set(before)  # reset() would refuse another context, as when a run leaves memory


def note_call(name: str) -> None:
    """Note that workflow code calls this at-most-once step."""
    for names in _LISTENERS.get():
        names.append(name)
