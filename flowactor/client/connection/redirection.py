"""Lets a test send the clients and workers of the program under test to the test's own node.

Like the redirection of nodes, this is a global, because test clients run a web app in other
threads and contexts.
"""

from collections.abc import Callable
from typing import Final

from flowactor.ports import Transport
from flowactor.transport.websocket import WebSocketTransport


class _ClientRedirection:
    """The state of this process.

    Attributes:
        active: while it is set, it makes the transport of each client and worker that starts.
    """

    active: Callable[[], Transport] | None = None

    def instead_of(self, transport: Transport) -> Transport | None:
        """The transport to use instead, if any. Simulated networks are never replaced."""
        if self.active is None or not isinstance(transport, WebSocketTransport):
            return None
        return self.active()


CLIENT_REDIRECTION: Final = _ClientRedirection()
