"""Transport between processes: connecting, identification, message batches, reconnecting. Does not
depend on consensus.

The path of a message from one node to another::

    Outbox.put -> pump -> records.join -> Connection.send -> network
               -> Connection.receive -> message_batches.unpack -> receiver

- ``WebSocketTransport``: ``ports.Transport`` over WebSockets, on TCP or on a simulated network.
- ``MemoryTransport``: the same within one process; passes the same conformance suite.
- ``greet``, ``dial_and_greet``: both sides identify themselves, and both learn of a rejection.
- ``message_batches``: many encoded messages in one frame.
- ``Outbox``, ``pump``, ``keep_connected``: the outbound side of a link to a peer.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.transport.addresses import format_address, is_loopback, parse_address, reachable
    from flowactor.transport.backoff import Backoff
    from flowactor.transport.hello import (
        CLIENT,
        KNOCK,
        PEER,
        Hello,
        OtherCluster,
        TakenOut,
        facts_of,
        greet,
        level_of,
        with_facts,
    )
    from flowactor.transport.link import (
        Outbox,
        OutboxStatistics,
        dial_and_greet,
        keep_connected,
        pump,
    )
    from flowactor.transport.memory import MemoryNetwork, MemoryTransport
    from flowactor.transport.network import StreamNetwork
    from flowactor.transport.system import TcpNetwork, open_tls
    from flowactor.transport.websocket import WebSocketTransport
else:
    import_on_first_use()

__all__ = [
    "CLIENT",
    "KNOCK",
    "PEER",
    "Backoff",
    "Hello",
    "MemoryNetwork",
    "MemoryTransport",
    "OtherCluster",
    "Outbox",
    "OutboxStatistics",
    "StreamNetwork",
    "TakenOut",
    "TcpNetwork",
    "WebSocketTransport",
    "dial_and_greet",
    "facts_of",
    "format_address",
    "greet",
    "is_loopback",
    "keep_connected",
    "level_of",
    "open_tls",
    "parse_address",
    "pump",
    "reachable",
    "with_facts",
]
