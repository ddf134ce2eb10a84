"""Calls between flowactor's event loop and the threads and event loops of the program using it.

- ``Crossing``: a queue of calls to the event loop of another thread, delivered in batches.
- ``EventLoop``: a Trio or asyncio loop with an inbox for other threads; see ``current_loop``.
- ``Home``: runs async functions in the loop that owns their state, whichever loop awaits them.
- ``Latch``: a flag that is set once, which any loop or thread can wait for.
- ``in_own_thread``: runs a Trio context manager in its own thread.
- ``refuse_green_threads``: detects monkey patches of gevent and eventlet that break Trio.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.concurrency.bridge.calls import Call, Home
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
    "Call",
    "Crossing",
    "EventLoop",
    "Home",
    "OwnThread",
    "PassEnd",
    "checkpoint",
    "current_loop",
    "has_mock_clock",
    "in_own_thread",
    "refuse_green_sockets",
    "refuse_green_threads",
]
