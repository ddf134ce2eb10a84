"""Marks the steps that undo a saga, for metrics and traces. The history does not have the mark."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

__all__ = ["IS_UNDOING", "undoing"]

IS_UNDOING: Final = ContextVar("is_undoing", default=False)


@contextmanager
def undoing() -> Iterator[None]:
    """The steps that this block calls are undos, also those of its branches."""
    before = IS_UNDOING.get()
    IS_UNDOING.set(True)
    try:
        yield
    finally:
        IS_UNDOING.set(before)  # reset() would refuse another context, as when a run leaves memory
