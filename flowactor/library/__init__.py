"""Workflows that are declared instead of written.

The library is built from the public API alone, so recovery, versions, replay and the simulator work
for its workflows as for any other.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.library.debounce import DebounceActor
    from flowactor.library.facts import NodeProgress
    from flowactor.library.graph import Graph
    from flowactor.library.graph_workflow import GraphWorkflow
    from flowactor.library.queues import QueueActor
    from flowactor.library.schedules import ScheduleActor
else:
    import_on_first_use()

__all__ = ["DebounceActor", "Graph", "GraphWorkflow", "NodeProgress", "QueueActor", "ScheduleActor"]
