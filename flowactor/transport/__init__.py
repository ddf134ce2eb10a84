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

Invariants:

1. Cancelling ``receive`` loses nothing. Cancelling a ``send`` that has started closes the
   connection, because part of a frame was sent.
2. An oversized frame is rejected by its header, before anything is stored.
3. The other side learns the reason for a close. The closing side keeps reading for up to
   ``CLOSE_TIMEOUT_SECONDS``, because the kernel discards the reason if a socket is closed with
   unread bytes.
4. An exception in a handler closes only that connection. The other side gets the message of a
   flowactor error, and ``internal error`` for any other exception.
5. A connection has no task of its own.
6. Control characters from other processes are replaced before they reach a log.
7. Sockets give up after 5 s without an acknowledgement (``TCP_USER_TIMEOUT``). Otherwise TCP's
   backoff would keep a link dead for minutes after a partition has healed.

The transport sends no pings, because heartbeats and TCP keep-alive already detect dead peers.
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
