"""Runs all run actors of a group in one Trio task.

A run actor has a mailbox, but no task of its own. When mail arrives, the actor is queued for a
turn. Actors still fail independently: an error in an actor's turn, or in a task that it has
started, ends only that actor.

Thousands of runs can have mail at once, for example after a failover. They get their turns in
slices of ``PASS_SECONDS``, between which the node sends heartbeats and answers requests.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, Protocol

import trio

from flowactor.cluster.runs.run_actor import Recheck, RunActor
from flowactor.concurrency import TURN, Mailbox, is_broken_invariant
from flowactor.limits import PASS_PAUSE_SECONDS, PASS_SECONDS

OnEnd = Callable[[RunActor, Exception | None], None]
"""Called when an actor and all of its tasks have ended, with the error if it has crashed."""


class ActorScheduler(Protocol):
    """Drives run actors."""

    def add(self, actor: RunActor, on_end: OnEnd) -> None:
        """Give the actor a turn soon, and then whenever it has mail, until it ends."""


class RunScheduler:
    """The ``ActorScheduler`` for Trio. Actors get turns for as long as ``run`` is running."""

    _tasks: trio.Nursery

    def __init__(self) -> None:
        # The capacity does not matter, because actors are added with ``put_always``.
        self._due: Final[Mailbox[_ScheduledActor]] = Mailbox("runs", 1)  # each actor at most once
        # The actors that were taken from ``_due``, and still wait for their turn.
        self._queued: Final[deque[_ScheduledActor]] = deque()
        self._is_behind = False
        # All actors that have not stopped, as an ordered set.
        self._actors: Final[dict[_ScheduledActor, None]] = {}

    def add(self, actor: RunActor, on_end: OnEnd) -> None:
        """Give the actor a turn soon, and then whenever it has mail, until it ends."""
        scheduled = _ScheduledActor(actor, on_end)
        self._actors[scheduled] = None
        actor.on_mail = partial(self._due.put_always, scheduled)
        actor.tell(Recheck())

    async def run(self) -> None:
        """Give turns until cancelled. Raises only for a broken invariant."""
        try:
            async with trio.open_nursery() as self._tasks:
                try:
                    await self._due.serve(self._give_turns)
                finally:
                    for scheduled in self._actors:
                        scheduled.cancel_steps()
        finally:
            for scheduled in self._actors:
                scheduled.stop()

    def _give_turns(self, due: "list[_ScheduledActor]") -> None:
        """Give one slice of turns now, and leave the remaining actors to a ``_catch_up`` task.
        While that task runs, ``_is_behind`` is set, and further actors only join its queue.
        """
        self._queued.extend(due)
        if not self._is_behind:
            self._give_slice()
            if self._queued:
                self._is_behind = True
                self._tasks.start_soon(self._catch_up, name="runs that wait for a turn")

    def _give_slice(self) -> None:
        queued = self._queued
        until = math.inf
        if len(queued) > 1:
            until = trio.current_time() + PASS_SECONDS
        while queued:
            scheduled = queued.popleft()
            if not scheduled.turn(self._tasks):
                self._actors.pop(scheduled, None)
            if queued and trio.current_time() > until:
                return

    async def _catch_up(self) -> None:
        while self._queued:
            await trio.sleep(PASS_PAUSE_SECONDS)
            with TURN:
                self._give_slice()
        self._is_behind = False


class _ScheduledActor:
    """One actor from its first turn to its end. It is also the ``Tasks`` of that actor."""

    __slots__ = ("_actor", "_crash", "_nursery", "_on_end", "_running")

    _nursery: trio.Nursery

    def __init__(self, actor: RunActor, on_end: OnEnd) -> None:
        self._actor: Final = actor
        self._on_end: Final = on_end
        self._crash: Exception | None = None
        self._running = 1  # the actor and its tasks

    def turn(self, nursery: trio.Nursery) -> bool:
        """Let the actor handle its mail. Return False if it has stopped."""
        actor = self._actor
        self._nursery = nursery
        if actor.mailbox.closed:
            return False
        try:
            if self._crash is None and actor.turn(actor.mailbox.take(), self):
                return True
        except Exception as crash:
            if is_broken_invariant(crash):
                raise
            self._crash = crash
        self.stop()
        actor.release()
        self._one_ended()
        return False

    def cancel_steps(self) -> None:
        """Cancel the steps while the nursery can still start tasks that wait for their bodies."""
        self._actor.cancel_steps()

    def stop(self) -> None:
        """End the actor and cancel its steps."""
        self._actor.mailbox.close()
        self._actor.cancel_steps()
        self._actor.close()

    def start_soon(
        self, async_fn: Callable[..., Awaitable[Any]], /, *args: Any, name: object = None
    ) -> None:
        """Start a task of the actor. ``on_end`` waits for it, and its error crashes the actor."""
        self._running += 1
        self._nursery.start_soon(self._run_task, async_fn, args, name=name)

    async def _run_task(
        self, async_fn: Callable[..., Awaitable[Any]], args: tuple[Any, ...]
    ) -> None:
        try:
            await async_fn(*args)
        except Exception as crash:
            if is_broken_invariant(crash):
                raise
            self._crash = self._crash or crash
            self._actor.tell(Recheck())
        self._one_ended()

    def _one_ended(self) -> None:
        self._running -= 1
        if not self._running:
            self._on_end(self._actor, self._crash)
