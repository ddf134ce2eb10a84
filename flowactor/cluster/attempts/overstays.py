"""Frees the queue slots that are kept for bodies which have outlived their attempts.

After a timeout, the attempt's ``FailAttempt`` makes the queue keep the slot
(``machine.queues.policy``). After a cancellation, the state machine does
(``machine.queues.kept_slots``). When the body ends, this node tells the queue directly, because the
run may have ended or moved by then. If that signal is lost with the node, the time runs out
instead.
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
from flowactor.machine.requests.signal import SignalRun
from flowactor.protocol.requests import Request
from flowactor.protocol.validation import Serve


class Overstays:
    """Reports the ends of such bodies. ``serve`` sends a request to this node."""

    def __init__(self, tasks: Tasks, serve: Serve, now_ns: Callable[[], int]) -> None:
        self._now_ns: Final = now_ns
        self._tasks: Final = tasks
        self._serve: Final = serve
        self._watched: Final[set[tuple[str, int]]] = set()

    def watch(self, body: SagaBody | None, slot: tuple[str, str], attempt: int) -> None:
        """Free a slot, as ``slot_of`` names it, once the body has ended or its time is up. Without
        a body, free it now.
        """
        actor, id_in_queue = slot
        # An attempt can be cancelled while its timeout is being recorded.
        if (id_in_queue, attempt) not in self._watched:
            self._watched.add((id_in_queue, attempt))
            self._tasks.start_soon(self._free, body, actor, id_in_queue, attempt, name="overstay")

    async def _free(
        self, body: SagaBody | None, actor: str, id_in_queue: str, attempt: int
    ) -> None:
        try:
            if body is not None:
                with trio.move_on_after(body.cancel_timeout):
                    await body.has_ended.wait()
            with trio.move_on_after(REQUEST_TIMEOUT_SECONDS), suppress(FlowactorError):
                await self._serve(self._report(actor, id_in_queue, attempt))
        finally:
            self._watched.discard((id_in_queue, attempt))

    def _report(self, actor: str, id_in_queue: str, attempt: int) -> Request:
        arguments = encode_payload([id_in_queue, attempt], Any, "end of an overstay")
        # The signal is the only change in a session of its own.
        name = blake2b(f"overstay {id_in_queue} {attempt}".encode(), digest_size=16).hexdigest()
        return Request(
            number=0,
            timeout_ms=int(REQUEST_TIMEOUT_SECONDS * 1000),
            session=SessionId(name),
            sequence=1,
            acknowledged=1,
            body=SignalRun(actor, "", "end_overstay", arguments),
            opened_ns=self._now_ns(),
        )
