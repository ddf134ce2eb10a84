"""Assigns tasks to machines, and pauses all tasks of a machine at once.

The machine is a number in a context variable, which tasks inherit from their parent. Pausing works
like SIGSTOP: runnable tasks are held back in order, and deadlines keep passing. After the pause
everything runs at once, late.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

import trio

from flowactor.simulation.runtime.scheduling import run_queue

_MACHINE: Final[ContextVar[int]] = ContextVar("flowactor simulated machine", default=0)


class Processes:
    """The processes of all machines in a run. Call ``pause`` and ``thaw`` from scheduled events: a
    task already in the current batch still makes one step.
    """

    def __init__(self) -> None:
        # For each paused machine, the tasks that are ready to run.
        self._paused_tasks: Final[dict[int, list[trio.lowlevel.Task]]] = {}
        self._watch: Final = _Watch(self._paused_tasks)

    @contextmanager
    def of(self, machine: int) -> Iterator[None]:
        """Tasks started in this block belong to ``machine`` (from 1), and so do their children."""
        token = _MACHINE.set(machine)
        try:
            yield
        finally:
            _MACHINE.reset(token)

    def is_paused(self, machine: int) -> bool:
        """True if the machine's process is paused."""
        return machine in self._paused_tasks

    def pause(self, machine: int) -> None:
        """Pause all tasks of the machine. Does nothing if it is paused already."""
        if machine in self._paused_tasks:
            return
        if not self._paused_tasks:
            # The instrument slows down every task step, so it is installed only when needed.
            trio.lowlevel.add_instrument(self._watch)
        queue = run_queue()
        paused_tasks = self._paused_tasks[machine] = [
            task for task in queue if _machine_of(task) == machine
        ]
        for task in paused_tasks:
            queue.remove(task)

    def thaw(self, machine: int) -> None:
        """Continue the machine's tasks. Does nothing if it is not paused."""
        paused_tasks = self._paused_tasks.pop(machine, None)
        if paused_tasks is None:
            return
        if not self._paused_tasks:
            trio.lowlevel.remove_instrument(self._watch)
        run_queue().extend(paused_tasks)

    def thaw_all(self) -> None:
        """Continue all machines."""
        for machine in list(self._paused_tasks):
            self.thaw(machine)


class _Watch(trio.abc.Instrument):
    """Holds back newly runnable tasks of paused machines."""

    def __init__(self, paused_tasks: dict[int, list[trio.lowlevel.Task]]) -> None:
        self._paused_tasks: Final = paused_tasks

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        paused_tasks = self._paused_tasks.get(_machine_of(task))
        if paused_tasks is not None:
            queue = run_queue()
            assert queue[-1] is task, "Trio reports a task right after it has queued it"
            paused_tasks.append(queue.pop())


def _machine_of(task: trio.lowlevel.Task) -> int:
    return task.context.get(_MACHINE, 0)
