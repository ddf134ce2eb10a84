"""``step_client``: the client of the node, for the body of a step."""

from typing import Any

import sniffio
import trio

from flowactor._support.lazy_classes import frozen
from flowactor.client.client import Client
from flowactor.concurrency.bridge import has_mock_clock
from flowactor.errors import WorkflowMisuse
from flowactor.ports import Entropy
from flowactor.protocol.requests import Answer, Request
from flowactor.protocol.validation import Serve
from flowactor.steps.inline_calls import InlinePortal
from flowactor.workflow import App
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.steps.calls import current_step, outside_a_step


def step_client() -> Client:
    """Return the client of the node that runs this async step. It works under asyncio and Trio, and
    needs no address or credentials. A plain step calls ``fa.sync.step_client()`` instead.

    A step can run more than once. To start a run only once, derive its id from
    ``fa.step_info().idempotency_key``.

    Raises:
        WorkflowMisuse: the caller is not an async step.
    """
    client, is_plain = client_of_step("fa.step_client()")
    # A plain (``def``) step can await the client only in an event loop that it has started itself.
    # A loop with a mock clock is the test's loop, in which the step runs inline.
    if is_plain and (not is_in_event_loop() or has_mock_clock()):
        raise WorkflowMisuse(
            "fa.step_client() returns an async client, which a plain step cannot await: call"
            " fa.sync.step_client() instead"
        )
    found: Client = client
    return found


def client_of_step(caller: str) -> tuple[Any, bool]:
    """The client for the running step, and whether that step is a plain function.

    Raises:
        WorkflowMisuse: no step is running, or it has no client. The message names ``caller``.
    """
    info = current_step()
    if info is None or ACTIVE.scheduler is not None:  # a scheduler means workflow code
        raise outside_a_step(f"{caller} works only")
    if info.client is None:
        raise WorkflowMisuse(
            f"{caller}: step {info.name} has process=True or runs on an executor, so it cannot"
            " use the node's client. Use fa.sync.connect(address) in the step, or return a value"
            " and let another step use the client"
        )
    return info.client(), info.is_plain


def is_in_event_loop() -> bool:
    """True if an event loop is running in this thread."""
    try:
        sniffio.current_async_library()
    except sniffio.AsyncLibraryNotFoundError:
        return False
    return True


def inline_client(serve: Serve, entropy: Entropy, tasks: trio.Nursery) -> Client:
    """The client for step bodies that run inline, as in a simulation. ``serve`` answers its
    requests.
    """
    return Client(_ServedChannel(serve), entropy=entropy, home=InlinePortal(tasks))


@frozen
class _ServedChannel:
    """A ``Channel`` that passes each request to ``serve``. It is deliberately not a
    ``DirectChannel``, whose fast path needs the method ``ask``, which ``InlinePortal`` does not
    support.
    """

    serve: Serve

    async def request(self, request: Request) -> Answer:
        return await self.serve(request)


def with_app(client: Client, app: App) -> Client:
    """Tell the client of a node's steps which app that node runs, and return the client. The relay
    of an outbox reads the app's code to find its at-most-once work.
    """
    client._sender.app = app  # noqa: SLF001  # not an option of ``Client``
    return client
