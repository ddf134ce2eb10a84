"""Transport between processes: connecting, identification, message batches, reconnecting. Does not
depend on consensus.

The path of a message from one node to another::

    SendQueue.put -> pump -> records.join -> Connection.send -> network
                  -> Connection.receive -> message_batches.unpack -> receiver

- ``WebSocketTransport``: ``ports.Transport`` over WebSockets, on TCP or on a simulated network.
- ``MemoryTransport``: the same within one process; passes the same conformance suite.
- ``greet``, ``dial_and_greet``: both sides identify themselves, and both learn of a rejection.
- ``message_batches``: many encoded messages in one frame.
- ``SendQueue``, ``pump``, ``keep_connected``: the outbound side of a link to a peer.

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
