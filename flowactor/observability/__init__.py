"""What a node tells people and tools about itself: typed events, and sinks that take them."""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.observability.connection_events import ignore
    from flowactor.observability.event_log import EventSink
    from flowactor.observability.events import ObservedEvent, Observer, describe
else:
    import_on_first_use()

__all__ = ["EventSink", "ObservedEvent", "Observer", "describe", "ignore"]
