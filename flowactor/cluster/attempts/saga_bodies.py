"""Tracks the bodies of steps, so that a saga or other cleanup code can wait for them to end.

Only the node that has begun a body knows about it, and nothing here is replicated. See
``workflow.steps.stopped_calls`` for the saga's side.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import trio

from flowactor.identity import RunId

_REMEMBERED_SECONDS: Final = 3600
"""How long after its deadline a body is forgotten. The end of some bodies is never reported, for
example because their worker is lost.
"""


class SagaBody:
    """The body of one attempt.

    Attributes:
        deadline: until when a saga waits for it. It is infinite while the attempt is in progress.
        has_ended: set when the function has really ended.
        is_in_thread: it runs in a thread of this process, so cancelling it would not end it.
        delays_handover: it is inside a saga, or cleanup code is already waiting for it.
    """

    __slots__ = (
        "_forget",
        "cancel_timeout",
        "deadline",
        "delays_handover",
        "has_ended",
        "is_in_thread",
    )

    def __init__(self, cancel_timeout: float, forget: "Callable[[SagaBody], None]") -> None:
        self.cancel_timeout: Final = cancel_timeout
        self.deadline = math.inf
        self.is_in_thread = self.delays_handover = False
        self.has_ended: Final = trio.Event()
        self._forget: Final = forget

    def end(self) -> None:
        """Note that the function has ended, or has never begun. This may be called again."""
        self.has_ended.set()
        self._forget(self)


class SagaBodies:
    """The bodies that are not known to have ended, by run and step."""

    def __init__(self) -> None:
        self._bodies: Final[dict[tuple[RunId, str], list[SagaBody]]] = {}
        self._sweep_at = 0.0

    def begin(self, run_id: RunId, step: str, cancel_timeout: float) -> SagaBody:
        """Note that a body begins. ``cancel_timeout`` is in seconds."""
        body = SagaBody(cancel_timeout, partial(self._forget, (run_id, step)))
        self._bodies.setdefault((run_id, step), []).append(body)
        return body

    def stop(self, body: SagaBody) -> None:
        """Note that the attempt is over. If its body is still running, its time begins now."""
        now = trio.current_time()
        body.deadline = min(body.deadline, now + body.cancel_timeout)
        if now >= self._sweep_at:
            self._sweep_at = now + _REMEMBERED_SECONDS
            for key, bodies in list(self._bodies.items()):
                for old in [x for x in bodies if x.deadline + _REMEMBERED_SECONDS < now]:
                    self._forget(key, old)

    async def wait(self, run_id: RunId, steps: Sequence[str]) -> list[str]:
        """Wait for the bodies of these steps, and return the steps that are still running."""
        await trio.lowlevel.checkpoint()
        bodies = [(step, body) for step in steps for body in self._bodies.get((run_id, step), ())]
        for _, body in bodies:
            self.stop(body)  # a cancelled attempt may still be unwinding
            body.delays_handover = True
        for _, body in bodies:
            with trio.move_on_at(body.deadline):
                await body.has_ended.wait()
        return list(dict.fromkeys(step for step, body in bodies if not body.has_ended.is_set()))

    def awaited_runs(self, overdue_seconds: float = 0.0) -> dict[RunId, float]:
        """Return the runs that a planned change of owner waits for, with the longest wait in
        seconds. Their next owner would compensate without knowing of a body that is still running.

        Such a body has outlived its attempt, or is in a thread and would outlive it. That thread
        gets its ``cancel_timeout``, of which ``overdue_seconds`` have already passed.
        """
        now = trio.current_time()
        waits: dict[RunId, float] = {}
        for (run_id, _), bodies in self._bodies.items():
            for body in bodies:
                seconds = body.deadline - now
                if math.isinf(seconds):
                    seconds = body.cancel_timeout - overdue_seconds if body.is_in_thread else 0
                if body.delays_handover and seconds > waits.get(run_id, 0):
                    waits[run_id] = seconds
        return waits

    async def wait_for_run(self, run_id: RunId) -> None:
        """Wait for the bodies of a run that have outlived their attempts, up to their deadlines."""
        await trio.lowlevel.checkpoint()
        bodies = [body for key, some in self._bodies.items() if key[0] == run_id for body in some]
        for body in (body for body in bodies if body.delays_handover):
            with trio.move_on_at(body.deadline):
                await body.has_ended.wait()

    def _forget(self, key: tuple[RunId, str], body: SagaBody) -> None:
        bodies = self._bodies.get(key, [])
        if body in bodies:
            bodies.remove(body)
            if not bodies:
                del self._bodies[key]
