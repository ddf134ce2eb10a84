"""Keeps the queue slot of a step whose body is still running after its timeout.

The attempt's ``FailAttempt`` makes the queue keep the slot for the step's ``cancel_timeout``
(``library.queues``). When the body ends, this node tells the queue directly, because the run may
have ended or moved by then. If that signal is lost with the node, the time runs out instead.
"""

from collections.abc import Callable
from contextlib import suppress
from hashlib import blake2b
from typing import Any, Final

import trio

from flowactor.cluster.attempts.saga_bodies import SagaBody
from flowactor.cluster.group.nursery import Tasks
from flowactor.codec.payloads.api import encode_payload
from flowactor.errors import FlowactorError
from flowactor.identity import SessionId
from flowactor.limits import REQUEST_TIMEOUT_SECONDS
from flowactor.machine import Machine
from flowactor.machine.queues.queued_steps import name_in_queue
from flowactor.machine.requests.signal import SignalRun
from flowactor.machine.state import PendingStep, RunState
from flowactor.protocol.requests import Request
from flowactor.protocol.validation import Serve


def slot_of(machine: Machine, run: RunState, step: PendingStep) -> tuple[str, str] | None:
    """Return the actor of the queue whose slot the step uses, and the step's id in that queue."""
    key = step.command.step
    if step.command.place is not None:
        if queued_step := machine.queued_steps.of(run, key):
            return queued_step.actor, f"{run.run_id} {name_in_queue(key)}"
    elif step.command.is_job and (queued_run := machine.queued.of(run)):
        return queued_run.actor, run.run_id
    return None


class Overstays:
    """Reports the ends of such bodies. ``serve`` sends a request to this node."""

    def __init__(self, tasks: Tasks, serve: Serve, now_ns: Callable[[], int]) -> None:
        self._now_ns: Final = now_ns
        self._tasks: Final = tasks
        self._serve: Final = serve

    def watch(self, body: SagaBody, slot: tuple[str, str], attempt: int) -> None:
        """Free a slot, as ``slot_of`` names it, once the body has ended."""
        self._tasks.start_soon(self._report_end, body, *slot, attempt, name="overstay")

    async def _report_end(self, body: SagaBody, actor: str, id_in_queue: str, attempt: int) -> None:
        with trio.move_on_after(body.cancel_timeout), suppress(FlowactorError):
            await body.has_ended.wait()
            arguments = encode_payload([id_in_queue, attempt], Any, "end of an overstay")
            signal = SignalRun(actor, "", "end_overstay", arguments)
            # The signal is the only change in a session of its own.
            name = blake2b(f"overstay {id_in_queue} {attempt}".encode(), digest_size=16).hexdigest()
            request = Request(
                number=0,
                timeout_ms=int(REQUEST_TIMEOUT_SECONDS * 1000),
                session=SessionId(name),
                sequence=1,
                acknowledged=1,
                body=signal,
                opened_ns=self._now_ns(),
            )
            await self._serve(request)
