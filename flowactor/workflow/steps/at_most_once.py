"""Connects steps with the code that calls a function again if it fails, such as a saga.

That code learns whether the function has called an at-most-once step, and whether a step with
``maximum_attempts=1`` was interrupted. A new call has a new idempotency key, so it would let the
effect happen twice.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_LISTENERS: Final[ContextVar[tuple[tuple[list[str], list[str]], ...]]] = ContextVar(
    "flowactor_at_most_once", default=()
)


@contextmanager
def noting_at_most_once(called: list[str], interrupted: list[str]) -> Iterator[None]:
    """Add to ``called`` each at-most-once step that this block or its branches call, and to
    ``interrupted`` each step whose single attempt ends with an unknown outcome.
    """
    before = _LISTENERS.get()
    _LISTENERS.set((*before, (called, interrupted)))
    try:
        yield
    finally:
        _LISTENERS.set(before)  # reset() would refuse another context, as when a run leaves memory


def note_call(name: str) -> None:
    """Note that workflow code calls this at-most-once step."""
    for called, _ in _LISTENERS.get():
        called.append(name)


def note_interruption(name: str) -> None:
    """Note that the single attempt of this step has ended with an unknown outcome."""
    for _, interrupted in _LISTENERS.get():
        interrupted.append(name)


def is_in_repeated_function() -> bool:
    """True inside a block of ``noting_at_most_once``."""
    return bool(_LISTENERS.get())
