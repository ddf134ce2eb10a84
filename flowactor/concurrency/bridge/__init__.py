"""Calls between flowactor's event loop and the threads and event loops of the program using it.

- ``Crossing``: a queue of calls to the event loop of another thread, delivered in batches.
- ``EventLoop``: a Trio or asyncio loop with an inbox for other threads; see ``current_loop``.
- ``LoopPortal``: runs async functions in the loop that owns their state, for callers in any loop.
- ``Latch``: a flag that is set once, which any loop or thread can wait for.
- ``in_own_thread``: runs a Trio context manager in its own thread.
- ``refuse_green_threads``: detects monkey patches of gevent and eventlet that break Trio.

An embedded node runs in its own thread with its own ``trio.run``. Raft therefore continues whatever
the program does, and the same ``Node`` and ``Client`` serve both Trio and asyncio. The nodes of a
``local_cluster`` share one thread, and ``flowactor node`` uses the main thread. With a mock clock
or in-memory connections, a node stays in the caller's loop. ``connect`` stays in the caller's loop
under Trio, and has its own thread under asyncio.

Typed calls, payloads and users' classes stay in the caller's loop, and only one record crosses in
each direction. Retries and timeouts stay in the node's loop. ``LoopPortal`` knows which loop owns a
function, and answers each call once.

- **Errors.** If the node fails, the block around it is cancelled and raises the reason. If the
  block raises, the node stops immediately. If the block ends normally, the node first hands over
  its runs and leaderships.
- **Events.** ``on_event`` is called in the program's loop, in order, and before any answer that
  came after the event.
- **Exit.** When Python exits, a node that is still open is cancelled and has 5 s to close its
  files. If asyncio closes its loop first, the node keeps serving and retries that loop's steps in a
  loop of its own.
- **Forks.** A child of ``os.fork`` has none of these threads, so every ``LoopPortal`` raises
  ``CallerError`` there. ``_support.fork_safety`` replaces the child's copies of flowactor's sockets
  and pipes with ``/dev/null``.

A loop's inbox is a ``Crossing``: ``put`` adds a call, and ``flush`` wakes the loop.

**Rejected alternatives.**

- *Moving the steps to another thread instead of the node.* Step bodies share events, channels and
  connection pools with the program.
- *Trio's guest mode, or trio-asyncio.* The program's loop could still block Raft.
- *The whole client in the node's loop.* Encoding payloads and ``update(function)`` would run users'
  code there.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.concurrency.bridge.calls import LoopPortal, PortalCall
    from flowactor.concurrency.bridge.crossing import Crossing, PassEnd
    from flowactor.concurrency.bridge.event_loops import (
        AsyncioLoop,
        EventLoop,
        checkpoint,
        current_loop,
        has_mock_clock,
    )
    from flowactor.concurrency.bridge.green_threads import (
        refuse_green_sockets,
        refuse_green_threads,
    )
    from flowactor.concurrency.bridge.own_thread import OwnThread, in_own_thread
else:
    import_on_first_use()

__all__ = [
    "AsyncioLoop",
    "Crossing",
    "EventLoop",
    "LoopPortal",
    "OwnThread",
    "PassEnd",
    "PortalCall",
    "checkpoint",
    "current_loop",
    "has_mock_clock",
    "in_own_thread",
    "refuse_green_sockets",
    "refuse_green_threads",
]
