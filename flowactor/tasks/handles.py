"""The handles of tasks whose runs do not exist yet, or never will.

``enqueue`` must work without a node if it writes to an outbox, or runs the task at once. So these
handles get a stand-in for their sender, which looks for the cluster only when a request is made.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar, cast

import trio

from flowactor.client.calls.results import wait_for_end
from flowactor.client.client import Client
from flowactor.client.connection.request_sender import RequestSender, request_span
from flowactor.client.connection.system import SystemEntropy
from flowactor.client.handle import WorkflowHandle
from flowactor.errors import NotFound
from flowactor.limits import ENQUEUE_TIMEOUT_SECONDS
from flowactor.protocol.requests import Answer, Mutation, Read
from flowactor.sync.handle import WorkflowHandle as BlockingHandle
from flowactor.sync.request_sender import BlockingSender
from flowactor.tasks.clusters import async_client, blocking_client
from flowactor.transport.contacts import Contact

T = TypeVar("T")

_POLL_SECONDS: Final = 0.05


class WaitingSender:
    """Repeats a request until the task has left the outbox. A request that was answered with
    ``NotFound`` has changed nothing, so that is safe.

    The wait is limited even for ``result()``, because the transaction may never commit.
    """

    timeout: Final = ENQUEUE_TIMEOUT_SECONDS

    def __init__(self, find_cluster: Callable[[], Client | Contact]) -> None:
        self.entropy: Final = SystemEntropy()
        self._find_cluster: Final = find_cluster

    def handle(self, workflow_id: str, result_type: Any) -> WorkflowHandle[Any]:
        """An async handle that uses this sender."""
        return WorkflowHandle(cast("RequestSender", self), workflow_id, "", result_type)

    def blocking_handle(self, workflow_id: str, result_type: Any) -> BlockingHandle[Any]:
        """A blocking handle that uses this sender."""
        sender = BlockingSender(lambda: cast("RequestSender", self))
        return BlockingHandle(sender, workflow_id, "", result_type)

    async def run(self, function: Callable[..., Awaitable[T]], *args: Any) -> T:
        """See ``RequestSender``."""
        sender = (await async_client(self._find_cluster()))._sender  # noqa: SLF001
        return await sender.run(_once_started, function, args)

    def run_blocking(self, function: Callable[..., Awaitable[T]], *args: Any) -> T:
        """See ``RequestSender``."""
        sender = blocking_client(self._find_cluster())._sender  # noqa: SLF001
        return sender.run_blocking(_once_started, function, args)

    async def read(self, body: Read, *, wait_seconds: float = 0.0) -> Answer:
        """See ``RequestSender``."""
        with request_span(body, self.entropy):
            return await self.run(RequestSender.send_read, body, wait_seconds)

    async def change(self, body: Mutation) -> Answer:
        """See ``RequestSender``."""
        with request_span(body, self.entropy) as trace:
            return await self.run(RequestSender.send_change, body, trace)


async def _once_started(
    sender: RequestSender, function: Callable[..., Awaitable[T]], args: tuple[Any, ...]
) -> T:
    """Make a request. The time for the task's delivery counts toward the timeout of a wait."""
    began = trio.current_time()
    timeout = args[2] if function is wait_for_end else None
    patience = min(ENQUEUE_TIMEOUT_SECONDS, ENQUEUE_TIMEOUT_SECONDS if timeout is None else timeout)
    while True:
        try:
            return await function(sender, *args)
        except NotFound as error:
            if trio.current_time() - began >= patience:
                error.add_note(
                    "The task was written to an outbox, and gets its run only after the"
                    " transaction has committed. 'flowactor status' shows whether the outbox is"
                    " being delivered."
                )
                raise
        await trio.sleep(_POLL_SECONDS)
        if timeout is not None:
            left = max(0.0, round(timeout - (trio.current_time() - began), 3))
            args = (*args[:2], left, *args[3:])
