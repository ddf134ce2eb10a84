"""A client that does not wait for Raft groups that have stopped, or for hash slots that move."""

from typing import TYPE_CHECKING

from flowactor.errors import Unavailable

if TYPE_CHECKING:
    from flowactor.client.client import Client


class SlotFrozenError(Unavailable):
    """The request needs a run or a variable that is moving to another group. That is brief."""


def without_waiting(client: "Client") -> "Client":
    """Return a client whose requests for a stopped group raise ``Unavailable`` at once, instead of
    waiting for the group until their timeout. For a frozen hash slot, they raise
    ``SlotFrozenError``.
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
