"""The interface that request handlers use to reach other nodes."""

from typing import Protocol

from flowactor.identity import NodeId
from flowactor.protocol.requests import Answer, Request


class Peers(Protocol):
    """The other nodes, to which requests can be relayed."""

    async def relay(self, peer: NodeId, request: Request) -> Answer:
        """Return the peer's answer. Raises ``Unavailable`` if there is no connection."""

    def connected(self, peer: NodeId) -> bool:
        """True if there is a connection to the peer."""

    def is_alive(self, peer: NodeId) -> bool:
        """True if this node has recently received a message from the peer."""
