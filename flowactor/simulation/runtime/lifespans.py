"""Opens the lifespan of an app in a simulation, or does without it.

The lifespan of an ordinary app connects to real services, but a test that replaces its steps with
fakes does not need them. So a lifespan that leaves the simulation or fails is abandoned. That
becomes an error only when a step asks for its resources.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, asynccontextmanager
from contextvars import ContextVar
from inspect import currentframe
from typing import Final, NoReturn

from flowactor.simulation.failure import SimulationEscape
from flowactor.simulation.runtime.sandbox import REAL_STEPS_ADVICE
from flowactor.simulation.runtime.stack_frames import location_of
from flowactor.workflow import Lifespan
from flowactor.workflow.steps.lifespans import Unopened

OnEscape = Callable[[SimulationEscape], None]

_ESCAPES: Final[ContextVar[list[SimulationEscape] | None]] = ContextVar(
    "flowactor escapes of the lifespan", default=None
)
"""Set in a lifespan, and in the tasks that it starts."""


class _Abandoned(BaseException):
    """Ends a lifespan. A loop that retries after each ``Exception`` lets it pass."""


def outside_lifespans(on_escape: OnEscape) -> OnEscape:
    """Return a callback that abandons a lifespan that escapes, and passes on all other escapes."""

    def escaped(error: SimulationEscape) -> None:
        escapes = _ESCAPES.get()
        if escapes is None:
            on_escape(error)
        else:
            escapes.append(error)
            raise _Abandoned

    return escaped


@asynccontextmanager
async def opened_if_possible(
    lifespan: Lifespan, watched: Callable[[], AbstractContextManager[None]], on_escape: OnEscape
) -> AsyncIterator[object]:
    """Yield what ``lifespan`` yields, or else an ``Unopened``. Enter this in a task of its own.

    Args:
        lifespan: the lifespan of the app.
        watched: treats the code in its block like the body of a step.
        on_escape: called if a step asks for resources that could not be opened.
    """
    escapes: list[SimulationEscape] = []
    _ESCAPES.set(escapes)
    is_open = False
    try:
        with watched():
            async with lifespan() as value:
                is_open = True
                yield value
    except BaseException as error:
        # Cancellations propagate, and so do ordinary errors once the lifespan has opened.
        if not _is_failure(error) or (is_open and not escapes):
            raise
        reason = escapes[0].what if escapes else f"it raised {error!r}"
        if not is_open:
            yield Unopened(lambda: _refuse(reason, on_escape))


def still_opening(seconds: float, on_escape: OnEscape) -> Unopened:
    """Return a placeholder for resources that are not open yet. Using it is an error."""
    reason = f"it has not yielded after {seconds:g} virtual seconds"
    return Unopened(lambda: _refuse(reason, on_escape))


def _is_failure(error: BaseException) -> bool:
    """True for an error of the lifespan itself, and False for a cancellation or Ctrl-C."""
    kinds = (Exception, SystemExit, _Abandoned)
    if isinstance(error, BaseExceptionGroup):
        return error.subgroup(kinds) is not None
    return isinstance(error, kinds)


def _refuse(reason: str, on_escape: OnEscape) -> NoReturn:
    error = SimulationEscape(
        f"{location_of(currentframe())} calls fa.resources, but the lifespan of the app cannot be"
        f" opened in a simulation: {reason}. Either replace the step or the lifespan with a fake"
        f" (--fake or fakes=), or {REAL_STEPS_ADVICE}"
    )
    on_escape(error)
    raise error
