"""Graphs, flows, sagas, supervisors, queues, debounce and schedules, written as ordinary workflow
code.

Recovery, versioning, replay and simulation therefore work for them as for any other workflow. The
library uses only names that users can import, and a test checks this. These are the exceptions:

- Built-in actors have reserved type names, and records that clients read.
- Queues and debounce release runs that are held. A queue shares its policy with the state machine.
- A schedule identifies a start by its time (``serve``), so that the run's keys survive a restore.
- The library's async functions report a forgotten ``await``, as steps do.
- Sagas mark their compensations for metrics, traces and forks. A compensation runs in the context
  in which it was registered.
- The library reads its run's level (``has_level``), so that older runs replay under their own
  rules.
- Signatures are read through ``lazy_annotations``, which hides the differences between Python
  versions.
- Flows share the cron implementation of ``fa.Schedule``.
- Error messages keep their earlier wording in older runs (``worded``).

In a *graph*, functions get the results of earlier functions as their arguments. In a *flow*, values
travel along explicit edges, which may form cycles, between async functions of ``(context, value)``.
In the modules of both, "node" means such a function. ``isolated`` gives each node a deep copy of
its input, and ``Branches`` is a nursery that raises its first error instead of an exception group.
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
