"""``step_client``: the client of the node, for the body of a plain step."""

from flowactor.client import Client as AsyncClient
from flowactor.client.in_steps import client_of_step, is_in_event_loop
from flowactor.errors import WorkflowMisuse
from flowactor.sync.client import Client
from flowactor.sync.request_sender import BlockingSender


def step_client() -> Client:
    """Return a blocking client of the node that runs this plain step. It needs no address or
    credentials. An async step calls ``fa.step_client()`` instead.

    To use it in a simulation, install the ``testing`` extra: ``pip install 'flowactor[testing]'``.

    Raises:
        WorkflowMisuse: the caller is not a step, is an async step, or has ``process=True``.
    """
    client, is_plain = client_of_step("fa.sync.step_client()")
    if not isinstance(client, AsyncClient):  # a unit test has passed it to ``step_attempt``
        given: Client = client
        return given
    if not is_plain and is_in_event_loop():
        raise WorkflowMisuse(
            "fa.sync.step_client() returns a client that would block the event loop of an async"
            " step: call fa.step_client() instead, and await its methods"
        )
    sender = client._sender  # noqa: SLF001  # both clients share one session
    blocking = BlockingSender(lambda: sender, sender.entropy)
    return Client(blocking)
