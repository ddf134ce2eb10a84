"""Exceptions that end a simulation."""

from collections.abc import Iterable

from flowactor.errors import CallerError
from flowactor.identity import RunId


class CheckFailed(AssertionError):
    """A checker found a violation. Ends the simulation at once.

    Attributes:
        checker: name of the invariant (``I8``) or of the user's check.
        runs: ids of the workflow runs concerned, if the problem is what they wait for.
        places: ``file:line`` where the code of these runs waits; filled in by ``Recovery.located``.
    """

    def __init__(self, checker: str, message: str, runs: Iterable[RunId] = ()) -> None:
        super().__init__(f"{checker}: {message}")
        self.checker = checker
        self.runs = tuple(runs)
        self.places: tuple[str, ...] = ()


class Deadlocked(AssertionError):
    """The simulation is unfinished, but no task can ever continue. The message lists the tasks."""


class Endless(Deadlocked):
    """Code runs on without reaching an ``await``; the message names its line. The limit is measured
    in CPU time, so this is the only failure that is not reproducible to the byte.
    """


class SimulationEscape(CallerError):
    """Simulated code used the real world (time, files, sockets). Names the line and the remedy.

    Attributes:
        what: the part of the message that says which line called what.
    """

    what = ""
