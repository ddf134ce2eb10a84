"""The resources that the steps of a node share: connection pools, clients, models.

The lifespan is entered in the loop of the async steps, because connection pools belong to one loop.
Each additional Trio loop opens its own resources, and plain functions use the first loop's.
Shutdown waits up to 5 s for them to close.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from contextvars import ContextVar
from typing import Any, Final, NoReturn, TypeVar

from flowactor.errors import WorkflowMisuse
from flowactor.workflow.steps.calls import step_info

T = TypeVar("T")

Lifespan = Callable[[], AbstractAsyncContextManager[object]]
"""Opens the resources when it is entered, and closes them when it is left."""


class Resources:
    """The object that a ``Lifespan`` has yielded."""

    value: Any = None

    def share(self) -> None:
        """Make these resources available to the steps that are started from this context."""
        _SHARED.set(self)


class Unopened:
    """Stands for the value of a lifespan that a simulation could not open.

    Args:
        refuse: raises the reason.
    """

    def __init__(self, refuse: Callable[[], NoReturn]) -> None:
        self.refuse: Final = refuse


_SHARED: Final[ContextVar[Resources]] = ContextVar("flowactor_resources")


@contextmanager
def provided(value: object) -> Iterator[None]:
    """Let steps that are called directly in this block find ``value``."""
    shared = Resources()
    shared.value = value
    token = _SHARED.set(shared)
    try:
        yield
    finally:
        _SHARED.reset(token)


def resources(type: type[T]) -> T:  # noqa: A002 - the name in the public API
    """Return the value that the app's ``lifespan`` yielded, which must be an instance of ``type``.
    Call this from a step.

    Steps with ``process=True`` run in other processes and cannot use resources.

    Raises:
        WorkflowMisuse: the caller is not a step, or there is no resource of this type.
    """
    step_info()  # raises outside a step
    shared = _SHARED.get(None)
    value = None if shared is None else shared.value
    if isinstance(value, Unopened):
        value.refuse()
    if not isinstance(value, type):
        found = (
            f"yields {value!r:.100}; see fa.App(lifespan=)"
            if value is not None
            else "has opened nothing here. Pass fa.App(lifespan=). A step with process=True cannot"
            " use the lifespan, so open what it needs inside the step"
        )
        raise WorkflowMisuse(f"resources({type.__name__}): the lifespan of the App {found}")
    return value
