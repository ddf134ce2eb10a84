"""Types of identifiers. Keys are tuples, never joined strings (rule *structured_keys*)."""

from collections.abc import Iterable
from functools import lru_cache
from hashlib import blake2b
from typing import Final, NewType

from flowactor.limits import SLOTS

ClusterId = NewType("ClusterId", str)
NodeId = NewType("NodeId", int)
"""1 and up; 0 means no node."""
GroupId = NewType("GroupId", int)
"""0 is the management group. Execution groups count from 1."""
RunId = NewType("RunId", str)
"""One execution, unique in the cluster. A workflow id has at most one open run."""
SessionId = NewType("SessionId", str)
Slot = NewType("Slot", int)
"""0 up to ``limits.SLOTS``. A slot is the unit of placement: it belongs to one group and moves as a
whole.
"""

StepKey = tuple[tuple[int, ...], str, int]
"""(scope path, name, occurrence in that scope). It does not depend on how branches interleave."""
TimerKey = StepKey
CLEANUP_TIMER: Final = "cleanup deadline"
"""The name of the timers that limit unshielded cleanup code."""


UNIQUE_ID_PREFIX: Final = "flowactor."
"""Begins the message ids that flowactor generates. They are never reused, so the cluster does not
count their uses.
"""


def describe_key(key: StepKey) -> str:
    """Format a step or timer key for people: ``charge_card``, ``charge_card#2``,
    ``0.1/charge_card``.
    """
    scope, name, occurrence = key
    prefix = ".".join(map(str, scope)) + "/" if scope else ""
    return f"{prefix}{name}" + (f"#{occurrence}" if occurrence else "")


@lru_cache(4096)  # each part that a request passes asks again
def slot_of(name: str) -> Slot:
    """Return the slot of a workflow id or of a stand-alone variable. It is the same on every node
    and never changes.
    """
    digest = blake2b(name.encode(), digest_size=8).digest()
    return Slot(int.from_bytes(digest, "big") % SLOTS)


def repeatable_run_id(workflow_id: str, start_key: str) -> RunId:
    """Return the run id of a start that has a unique key. It never changes."""
    text = f"{len(workflow_id)}:{workflow_id}{start_key}".encode(errors="surrogatepass")
    return RunId(blake2b(text, digest_size=16, person=b"start").hexdigest())


ACTOR_VERSION: Final = 0
"""The version of every keyed actor. Workflow versions count from 1."""


QUEUE_TYPE: Final = "flowactor.Queue"
SCHEDULE_TYPE: Final = "flowactor.Schedule"
DEBOUNCE_TYPE: Final = "flowactor.Debounce"
BUILT_IN_TYPES: Final = {
    QUEUE_TYPE: ACTOR_VERSION,
    SCHEDULE_TYPE: ACTOR_VERSION,
    DEBOUNCE_TYPE: ACTOR_VERSION,
    "flowactor.Bulk": 1,
}
"""The types that every node of level 4 has without announcing them, with their versions."""
ALERT_QUEUE: Final = "flowactor.alerts"
"""The queue that ``App(on_failure=...)`` adds."""
TASK_TYPE: Final = "django_task"
"""The workflow type of all tasks, also without Django, and the name of their step. The attribute
``task`` of such a run has the import path of its task.
"""
TASK_VERSION: Final = 1
BACKUP_TYPE: Final = "flowactor.Backup"
BACKUP_SCHEDULE: Final = "flowactor.backups"
"""The workflow type and the schedule that ``App(backups=...)`` adds."""


def actor_of(workflow_id: str) -> tuple[str, str]:
    """Split the id of a keyed actor, ``Cart/alice``, into type and key."""
    name, _, key = workflow_id.partition("/")
    return name, key


def describe_version(version: int) -> str:
    """The label that follows the name of a type: ``v2``, or ``actor``."""
    return "actor" if version == ACTOR_VERSION else f"v{version}"


def shard_id(queue: str, shard: int) -> str:
    """The id or key of a shard of a queue, given the id or key of its first shard."""
    return f"{queue}/{shard}" if shard else queue


def describe_types(registered: Iterable[tuple[str, int]]) -> str:
    """Types and their versions for people: ``Cart actor, Order v2``."""
    return ", ".join(f"{name} {describe_version(version)}" for name, version in registered)
