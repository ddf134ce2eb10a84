"""The byte streams that the transport needs.

``system.TcpNetwork`` is the real network; simulations provide their own.
"""

from collections.abc import Sequence
from typing import Protocol

import trio


class StreamNetwork(Protocol):
    """Creates byte streams. All errors of the network itself are ``OSError``."""

    async def open_stream(self, host: str, port: int) -> trio.abc.Stream:
        """Connect. Small writes must be sent at once (no Nagle algorithm). The caller limits the
        time.
        """

    async def listen(
        self, host: str, port: int
    ) -> tuple[Sequence[trio.abc.Listener[trio.abc.Stream]], int]:
        """Return listeners for ``host`` (empty: all interfaces) and the port, which is chosen if
        ``port`` is 0.
        """

    def remote_name(self, stream: trio.abc.Stream) -> str:
        """The address of the other end of an accepted stream, for display."""
