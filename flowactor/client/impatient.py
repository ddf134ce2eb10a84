"""A client that does not wait for Raft groups that have stopped, for example without a majority."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flowactor.client.client import Client


def without_waiting(client: "Client") -> "Client":
    """Return a client whose requests for a stopped group raise ``Unavailable`` at once, instead of
    waiting for the group until their timeout.
    """
    sender = client._sender  # noqa: SLF001  # part of the client
    # The second client shares the original's connection, and is created only once.
    if sender.impatient_client is None:
        channel, portal = sender._channel, sender._portal  # noqa: SLF001
        made = type(client)(
            channel, entropy=sender.entropy, request_timeout=sender.timeout, home=portal
        )
        made._sender.waits_for_groups = False  # noqa: SLF001
        sender.impatient_client = made
    found: Client = sender.impatient_client
    return found
