"""Marks the steps that have an event loop of their own, such as the relay of an outbox.

Users' async bodies share a loop, and one of them may block it. Such a step must continue anyway. So
it cannot use objects of the shared loop, like the connections of an async engine.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import Any, Final

from attrs import evolve

from flowactor.workflow import Step, StepCall
from flowactor.workflow.steps.hooks import Hook, Invocation

_SIDE_LOOP: Final = "__flowactor_side_loop__"
_ANY_LOOP: Final = "__flowactor_any_loop__"
"""True for a hook of an integration whose async context manager works in every loop."""


def give_side_loop(step: Step[..., Any], when: Callable[[], bool] = lambda: True) -> None:
    """Run this async step in a separate event loop of its kind. ``when`` is asked before each
    attempt, and must not block.
    """
    vars(step.function)[_SIDE_LOOP] = when


def has_side_loop(call: StepCall) -> bool:
    """True if ``give_side_loop`` has marked the call's step, and applies to this attempt."""
    declared = call.signature and call.signature.function  # without the engine's wrappers
    when = getattr(declared, _SIDE_LOOP, None)
    return when is not None and bool(when())


def without_async_hooks(call: StepCall) -> StepCall:
    """Skip the async context managers of users' hooks, which may belong to the shared loop."""
    hooks = (x if hasattr(x, _ANY_LOOP) else partial(_unless_async, x) for x in call.around)
    return evolve(call, around=tuple(hooks))


@contextmanager
def _unless_async(hook: Hook, call: Invocation) -> Iterator[None]:
    manager = hook(call)
    with manager if isinstance(manager, AbstractContextManager) else nullcontext():
        yield
