"""Background work of a simulated process: scheduled events in place of a thread."""

from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Any, Final, TypeVar

from flowactor.simulation.disk.speed import DiskSpeed
from flowactor.simulation.event_queue import EventQueue

T = TypeVar("T")


class SimulatedWorker:
    """``ports.Worker`` in virtual time. A job runs completely at the end of its duration. ``done``
    is called slightly later, so a process may die before it learns what its disk has stored.

    Args:
        name: name for error messages.
        event_queue: schedules the jobs.
        pace: speed of the disk.
    """

    def __init__(self, name: str, event_queue: EventQueue, pace: DiskSpeed) -> None:
        self._name: Final = name
        self._event_queue: Final = event_queue
        self._pace: Final = pace
        self._context: Final = copy_context()
        # The jobs that have not run, with their callbacks. The first is the job in progress.
        self._jobs: Final[deque[tuple[Callable[[], Any], Callable[[Any], None]]]] = deque()
        # The callbacks that are still to be called, each with its job's result or exception.
        self._outcomes: Final[deque[tuple[Callable[[Any], None], Any]]] = deque()
        # ``_under_way`` is True while a ``_begin`` or ``_end`` is pending. ``_end`` then starts the
        # next job, so ``submit`` must not.
        self._under_way = self._dead = self._closed = False

    def submit(self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """See ``ports.Worker``."""
        assert not self._closed, f"the worker {self._name} is closed"
        self._jobs.append((job, done))
        if not self._under_way:
            self._under_way = True
            self._pace.when_moving(self._begin)

    def close(self) -> None:
        """Run all submitted jobs and their callbacks now."""
        while self._jobs or self._outcomes:
            while self._outcomes:
                self._report_outcomes()
            if self._jobs:
                self._run()
        self._closed = True

    def run_under_way(self) -> None:
        """Run the job in progress now, if there is one, without calling its callback.

        This is for crashes: ``Device.after_crash`` keeps a random prefix of the job's writes.
        """
        if self._under_way and self._jobs:
            self._run()

    def die(self) -> None:
        """Stop all scheduled work. Only ``close`` still runs jobs."""
        self._dead = True

    # -- scheduled events -------------------------------------------------------------------------

    def _begin(self) -> None:
        if not self._dead:
            self._later(self._pace.job_ns(), self._end)

    def _end(self) -> None:
        if self._dead:
            return
        if self._jobs:  # ``close`` may have run them already
            self._run()
            self._later(self._pace.acknowledgement_ns(), self._acknowledge)
        self._under_way = bool(self._jobs)
        if self._under_way:
            self._begin()

    def _acknowledge(self) -> None:
        if self._outcomes and not self._dead:
            self._report_outcomes()

    def _later(self, delay_ns: int, action: Callable[[], None]) -> None:
        """Call ``action`` after this time; if the disk is stalled then, when it continues."""
        due_ns = self._event_queue.now_ns + delay_ns
        self._event_queue.at(due_ns, partial(self._pace.when_moving, action))

    # -- single jobs ------------------------------------------------------------------------------

    def _run(self) -> None:
        job, done = self._jobs.popleft()
        outcome: Any
        try:
            outcome = job()
        except BaseException as error:  # noqa: BLE001  # passed to ``done``
            outcome = error
        self._outcomes.append((done, outcome))

    def _report_outcomes(self) -> None:
        done, outcome = self._outcomes.popleft()
        self._context.copy().run(done, outcome)
