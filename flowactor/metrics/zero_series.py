"""The series of counters that are reported as 0 until something is counted.

Prometheus computes an increase from two samples. If a series first appears with the value 1, its
first event is invisible to ``rate`` and ``increase``, and so to alerts.
"""

from collections.abc import Iterable
from itertools import islice, product
from typing import Final

from flowactor.cluster.group.replicas import Replica
from flowactor.identity import ACTOR_VERSION, BUILT_IN_TYPES
from flowactor.limits import METRIC_SERIES_MAX
from flowactor.machine import Machine
from flowactor.machine.replies import RunStatus
from flowactor.metrics.exposition import Sample
from flowactor.workflow.steps.definition import STEP_NAMES

_ENDS: Final = tuple(status.value for status in RunStatus if not status.is_open)
_ATTEMPTS: Final = ("completed", "failed", "timed_out", "cancelled")
_MESSAGES: Final = (
    *("start", "signal", "update", "cancel", "terminate", "wait", "reply"),
    *("queue", "admit", "postpone"),
)


def zero_series(replicas: Iterable[Replica]) -> dict[str, Sample]:
    """By metric, all series whose labels are known in advance. Every node reports them, because any
    node may become the one that counts.
    """
    groups, schedules = [], set[str]()
    registered = set(BUILT_IN_TYPES.items())
    for replica in replicas:
        groups.append(str(replica.group.group))
        if isinstance(machine := replica.group.machine, Machine):
            schedules.update(islice(machine.actors.watch.schedules().values(), METRIC_SERIES_MAX))
            registered.update(each for node in machine.nodes.values() for each in node.workflows)
    workflows = sorted({name for name, version in registered if version != ACTOR_VERSION})
    actors = sorted({name for name, version in registered if version == ACTOR_VERSION})
    steps = sorted(STEP_NAMES.copy())
    labels: dict[str, tuple[Iterable[str], ...]] = {
        "runs_started": (workflows,),
        "runs_closed": (workflows, _ENDS),
        "runs_deleted": (("retention", "request"),),
        "runs_continued": (workflows,),
        "actor_messages": (actors, ("completed", "failed")),
        "messages": (_MESSAGES, ("accepted",)),
        "schedule_times": (sorted(schedules), ("started", "skipped", "missed", "refused")),
        "updates": (workflows + actors, ("completed", "failed", "refused")),
        "promises": (("resolved", "rejected"),),
        "stream_values": (),
        "step_heartbeats": (),
        "step_attempts": (steps, _ATTEMPTS),
        "step_retries": (steps,),
        "undo_attempts": (steps, _ATTEMPTS),
        **dict.fromkeys(("proposals", "entries_applied", "elections", "leader_changes"), (groups,)),
    }
    return {
        f"flowactor_{name}_total": dict.fromkeys(islice(product(*values), METRIC_SERIES_MAX), 0)
        for name, values in labels.items()
    }
