"""Opens the resources that the steps of a node share: connection pools, clients, models.

The lifespan is entered in the loop of the async steps, because connection pools belong to one loop.
Each additional Trio loop opens its own resources, and plain functions use the first loop's.
Shutdown waits up to 5 s for them to close.
"""

from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from contextvars import ContextVar, copy_context
from typing import Any, Final, NoReturn, TypeVar

from flowactor.errors import WorkflowMisuse
from flowactor.workflow.steps.calls import step_info

T = TypeVar("T")

Lifespan = Callable[[], AbstractAsyncContextManager[object]]
"""Opens the resources when it is entered, and closes them when it is left."""


class Resources:
    """The object that a ``Lifespan`` has yielded, and the context variables that it has set."""

    def __init__(self, value: object = None) -> None:
        self.value: Any = value
        # Replaced rather than changed, because other threads read it.
        self._variables: Mapping[ContextVar[Any], object] = {}

    @asynccontextmanager
    async def opened(self, lifespan: Lifespan) -> AsyncIterator[object]:
        """Keep the lifespan open in the block, and yield its value."""
        before = copy_context()
        async with lifespan() as self.value:
            changed = {
                variable: value
                for variable, value in copy_context().items()
                if variable not in before or before[variable] is not value
            }
            # A lifespan that is entered again in the same context may set the same values.
            self._variables = {**self._variables, **changed}
            yield self.value

    def share(self) -> None:
        """Make these resources and their variables available in the current context."""
        for variable, value in self._variables.items():
            variable.set(value)
        _SHARED.set(self)


class Unopened:
    """Stands for the value of a lifespan that a simulation could not open.

    Args:
        refuse: raises the reason.
    """

    def __init__(self, refuse: Callable[[], NoReturn]) -> None:
        self.refuse: Final = refuse


_SHARED: Final[ContextVar[Resources]] = ContextVar("flowactor_resources")


def shared_resources() -> Resources:
    """Return the resources that were last shared in this context, or else empty resources."""
    return _SHARED.get(None) or Resources()


@contextmanager
def provided(value: object) -> Iterator[None]:
    """Let steps that are called directly in this block find ``value``."""
    token = _SHARED.set(Resources(value))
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
    value = shared_resources().value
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
