"""Connects step bodies to the simulated process in which they run.

A step body uses its ``StepHost`` to read the time, to pause, and to mark the points at which a
fault may be injected (see ``strike``). This implementation serves workers, and nodes at node depth.
"""

from collections.abc import Callable
from random import Random
from typing import Final, NoReturn, Protocol

import trio

from flowactor.identity import RunId
from flowactor.simulation.event_queue import EventQueue
from flowactor.simulation.world import World
from flowactor.workflow import step_info

MOMENT_SECONDS_MAX: Final = 0.003
"""Maximum extra time of a pause in a step body."""


class ProcessDied(BaseException):
    """Raised in the code of a dead process, to stop it. Nothing it does has any effect."""


class Life(Protocol):
    """A process of a node or of a worker, on the machine with this ``number``."""

    number: int
    alive: bool


class ProcessStepHost:
    """The process in which step bodies run; a ``world.StepHost``.

    Args:
        life: the process.
        world: the outside world.
        event_queue: true time.
        rng: decides by how much each pause is extended.
        point: called at each point at which an exhaustive search could strike.
        exited: called with a run whose step ends the process.
    """

    def __init__(
        self,
        life: Life,
        world: World,
        event_queue: EventQueue,
        rng: Random,
        point: Callable[[RunId, int], None],
        exited: Callable[[RunId], None],
    ) -> None:
        self.world: Final = world
        self.node: Final = life.number
        self._life: Final = life
        self._event_queue: Final = event_queue
        self._rng: Final = rng
        self._point: Final = point
        self._exited: Final = exited

    @property
    def is_alive(self) -> bool:
        """See ``StepHost``."""
        return self._life.alive

    def point(self, run_id: RunId) -> None:
        """See ``StepHost``."""
        self._point(run_id, self.node)

    def now_ns(self) -> int:
        """See ``StepHost``."""
        return self._event_queue.now_ns

    async def pause(self, seconds: float) -> None:
        """See ``StepHost``."""
        self._point(step_info().run_id, self.node)
        # Slightly longer than asked, so that the process may die during the pause.
        await trio.sleep(max(0.0, seconds) + self._rng.uniform(0, MOMENT_SECONDS_MAX))
        if not self._life.alive:
            raise ProcessDied

    def end_process(self, run_id: RunId) -> NoReturn:
        """See ``StepHost``."""
        if self._life.alive:
            self._exited(run_id)
        raise ProcessDied
