"""Typed events that say what happens inside a node, and the sinks that log and trace them.

Each part of a node is given an ``Observer``, a function that takes an event. Only the node itself
knows about ``logging``, and a test can collect events with ``list.append``. Using ``logging``
throughout the engine would not work: it is global, reads the clock and may block, and tests would
have to parse its messages.

These rules hold:

1. Events are frozen classes in a closed union, so the type checker finds any output that misses
   one.
2. No behavior depends on an event.
3. An observer is called synchronously and in order, and must not block. A user's ``on_event`` may
   block, so ``EventSink`` calls it in the program's event loop or in a thread.
4. Events are local to one process. The history of a run is replicated, and is read through the
   client.
5. No event has a field for a user's payload. Error messages, tracebacks and descriptions of
   mismatches may still quote values, even with encryption.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.observability.connection_events import ignore
    from flowactor.observability.event_log import EventSink
    from flowactor.observability.events import ObservedEvent, Observer, describe
else:
    import_on_first_use()

__all__ = ["EventSink", "ObservedEvent", "Observer", "describe", "ignore"]
