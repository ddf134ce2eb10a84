"""The result of a simulation."""

from collections.abc import Mapping
from traceback import walk_tb
from typing import Final, Self

from attrs import field, frozen

from flowactor._support.stack_frames import is_user
from flowactor.simulation.failure import CheckFailed, Deadlocked, Endless, SimulationEscape
from flowactor.simulation.trace import Line

ESCAPE: Final = "escape"
"""Checker name for code that leaves the simulation."""
ENDLESS: Final = "endless"
"""Checker name for code that never awaits. Not shrunk: each run of it takes many seconds."""


@frozen
class Failure:
    """The reason why a simulation failed.

    Attributes:
        checker: the violated invariant (``I8``), or ``liveness``, ``deadlock``, ``endless``,
            ``escape``, ``assertion``, or the name of a user's check or exception.
        message: what was found.
        at_seconds: virtual time of the failure.
        place: the end of ``message`` that names source lines. It is left out of the trace, because
            paths differ between machines.
    """

    checker: str
    message: str
    at_seconds: float
    place: str = ""

    @property
    def recorded(self) -> str:
        """The message as written to the trace: independent of where the code is installed."""
        return self.message.removesuffix(self.place)

    @classmethod
    def of(cls, error: BaseException, at_seconds: float) -> Self:
        """Describe the exception that ended a run."""
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        location = ""
        match error:
            case CheckFailed():
                checker = error.checker
                location = f" (at {', '.join(error.places)})" if error.places else ""
            case Endless():
                checker = ENDLESS
            case Deadlocked():
                checker = "deadlock"
            case SimulationEscape():
                checker = ESCAPE
            case AssertionError():
                checker = "assertion"
                location = _location(error)
            case _:
                checker = type(error).__name__
                location = _location(error)
        message = str(error).removeprefix(f"{checker}: ") + location
        return cls(checker, message, at_seconds, location)


def _location(error: BaseException) -> str:
    """The innermost line of user code in the traceback; empty if there is none."""
    lines = [(f.f_code.co_filename, n) for f, n in walk_tb(error.__traceback__) if is_user(f)]
    return " (at {}:{})".format(*lines[-1]) if lines else ""


@frozen(kw_only=True)
class Outcome:
    """The result of one run.

    Attributes:
        seed: seed of the scenario.
        digest: hash of the trace. Equal digests mean identical runs.
        failure: what went wrong; None if nothing did.
        events: number of simulated events.
        virtual_seconds: duration in virtual time.
        marks: rare states that were reached, with counts (see ``coverage``).
        runs: number of workflow runs that were started.
        waiting: ``file:line`` -> number of runs that still wait there, although nothing holds them
            up.
        failed: error -> number of runs that failed with it.
        effects: times of all effects on the outside world, in seconds of virtual time.
        points: number of points at which an exhaustive search could strike.
        steps: number of attempts of real steps.
        held_seconds: the longest time for which a crash point held a real step.
        lines: the whole trace, if it was asked for.
    """

    seed: int
    digest: str
    failure: Failure | None
    events: int
    virtual_seconds: float
    marks: Mapping[str, int] = field(factory=dict)
    runs: int = 0
    waiting: Mapping[str, int] = field(factory=dict)
    failed: Mapping[str, int] = field(factory=dict)
    effects: tuple[float, ...] = ()
    points: int = 0
    steps: int = 0
    held_seconds: float = 0.0
    lines: tuple[Line, ...] = ()
