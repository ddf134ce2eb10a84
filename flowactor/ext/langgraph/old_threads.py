"""Recovers the idempotency keys of tasks that were interrupted before calls were kept.

Up to version 0.8.0, an interrupted task stored nothing with its
thread. Its results are gone, so its calls must run again. But the metadata of its checkpoint has
the invoke id, which contains the key of the step that has started the task. With that, the calls
get the keys that they had, and a service can recognize them.
"""

from collections.abc import Iterator
from typing import Any, Final

from langgraph.types import StateSnapshot

import flowactor as fa
from flowactor.ext.langgraph.tasks import INVOKE_ID_KEY
from flowactor.extending import CheckpointScope

_KEEPS_CALLS_KEY: Final = "flowactor_keeps_calls"
"""The key in the metadata of the checkpoints whose tasks keep their calls."""
_RECORD: Final = "old steps"


def new_metadata(invoke_id: str) -> dict[str, Any]:
    """The metadata for the tasks and the checkpoints of a call of ``invoke``."""
    return {INVOKE_ID_KEY: invoke_id, _KEEPS_CALLS_KEY: True}


async def old_steps(state: StateSnapshot, scope: CheckpointScope) -> dict[str, str]:
    """For the id of each such task in this state, the invoke id under which it has started.

    All attempts of a step must agree on the keys. So this is recorded before anything else, and is
    empty if an attempt has already begun without it.
    """
    if await scope.recorded():
        return dict(scope.result(_RECORD, 0) or {})
    if found := dict(_interrupted_in(state)):
        return await fa.compute(_RECORD, dict, found)
    return {}


def _interrupted_in(state: StateSnapshot) -> Iterator[tuple[str, str]]:
    metadata: dict[str, Any] = dict(state.metadata or {})
    if INVOKE_ID_KEY in metadata and _KEEPS_CALLS_KEY not in metadata:
        for task in (each for each in state.tasks if each.interrupts):
            yield task.id, metadata[INVOKE_ID_KEY]
            if isinstance(task.state, StateSnapshot):
                yield from _interrupted_in(task.state)
