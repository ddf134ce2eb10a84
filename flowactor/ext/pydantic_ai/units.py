"""Records one durable unit as a checkpoint, together with the changes that it makes to ``deps``.

Tools may change ``deps``, the user's object that they all receive. A retry skips the recorded tool
calls, so ``ToolCalls`` repeats their changes.
"""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from typing import (
    Any,
    Final,
    TypeGuard,
)

from pydantic_ai import (
    RunContext,
)
from pydantic_ai.durable_exec import (
    record_durable_unit,
)
from pydantic_ai.messages import (
    ModelResponse,
)

import flowactor as fa
from flowactor.ext.pydantic_ai.answers import Body
from flowactor.ext.pydantic_ai.deps import (
    DepsSnapshot,
    apply_changes,
    changes,
    encode_changes,
    snapshot,
)
from flowactor.ext.pydantic_ai.records import forms_of_id
from flowactor.extending import (
    checkpoint_scope,
)

CHANGES: Final = "flowactor.deps"
"""The key in a recorded tool result that holds the changes to ``deps``."""


def keeps_deps() -> bool:
    """True if changes to ``deps`` are recorded. Runs from version 0.3.0 and earlier lack them."""
    scope = checkpoint_scope()
    return scope is not None and not scope.is_legacy


class _Unit:
    """One durable unit. Unlike a closure, a method has its type hints resolved only once."""

    def __init__(self, body: Callable[[], Awaitable[object]]) -> None:
        self.was_executed = False
        self._body: Final = body

    async def execute(self, _prompt: object) -> Any:
        """Run the body. The prompt is an argument only so that ``fa.compute`` sees it: it tells the
        agent runs of a loop apart when a step resumes from a heartbeat.
        """
        self.was_executed = True
        return await self._body()


class ToolCalls:
    """Records what the tool calls of one model response change in ``deps``, together with their
    results, and repeats these changes in later attempts.

    The calls may run in parallel. Each stores all changes since the previous one ended, and names
    the unfinished calls that may have made some of them.
    """

    def __init__(self, context: RunContext[Any], response: ModelResponse | None) -> None:
        self._deps: Final = context.deps
        self._scope: Final = checkpoint_scope()
        # Identifies the response, because a model may use a tool call id in several responses.
        self._id: Final = f"{context.run_step} {response and response.timestamp.isoformat()}"
        calls = response.tool_calls if response else []
        self._call_ids: Final = [call.tool_call_id or str(context.run_step) for call in calls]
        # The state of ``deps`` that the next changes are compared with. None if it must be taken.
        self._before: DepsSnapshot | None = None
        self._running: Final[set[str]] = set()
        # The calls that raised after ``deps`` had changed.
        self._failed: Final[set[str]] = set()
        # The calls that were unfinished when a restored change was recorded. They may have made
        # part of it, so they must not run again.
        self._involved: Final[set[str]] = set()
        # The number of the latest record of changes, by which ``restore`` sorts the records.
        self._count = 0
        self._has_restored = False

    def restore(self) -> None:
        """Repeat all recorded changes in their original order, before any call runs again."""
        if self._has_restored or self._scope is None:
            return
        self._has_restored = True
        # Peek at the results that earlier attempts have recorded for these calls. One id may end
        # with another, so a result can be found twice.
        endings = (f":{form}" for call_id in self._call_ids for form in forms_of_id(call_id))
        results = (result for ending in endings for result in self._scope.upcoming(ending))
        found = (each[CHANGES] for each in results if _has_changes(each))
        records = {(record["number"], record["response"]): record for record in found}
        for _, record in sorted(records.items()):
            # Skip the records of another response that has used the same tool call id.
            if record["response"] == self._id:
                before = snapshot(self._deps) if record["unfinished"] else None
                apply_changes(self._deps, record["changes"])
                self._count = record["number"]
                self._before = None
                # Nothing changes here if the ``deps`` object has outlived the earlier attempt.
                if before is not None and snapshot(self._deps) != before:
                    self._involved.update(record["unfinished"])

    async def execute(self, name: str, body: Callable[[], Awaitable[object]]) -> object:
        """Run a call, and return its result with the changes."""
        if name in self._involved:
            raise fa.NonRetryableError(
                f"the tool call {name} was interrupted while parallel calls changed deps, so it is"
                " unknown which changes a retry would make twice. Declare the tools that change"
                " deps with sequential=True"
            )
        # Keep the old snapshot while other calls may have made changes that are not recorded yet.
        if self._before is None or not (self._running or self._failed):
            self._before = snapshot(self._deps)
        self._running.add(name)
        try:
            result = await body()
        except BaseException:
            if snapshot(self._deps) != self._before:
                self._failed.add(name)
            raise
        finally:
            self._running.discard(name)
        before = self._before
        self._before = snapshot(self._deps)
        new_changes = list(changes(before, self._before, self._deps))
        if not new_changes:
            return result
        self._count += 1
        record = {
            "response": self._id,
            "number": self._count,
            "changes": encode_changes(new_changes),
            "unfinished": sorted(self._running | self._failed),
        }
        return {CHANGES: record, "result": result}


def _has_changes(recorded: object) -> TypeGuard[dict[str, Any]]:
    return isinstance(recorded, dict) and CHANGES in recorded


TOOL_CALLS: Final = ContextVar[dict[int, ToolCalls]]("tool_calls")
"""The tool calls of the current agent run, by the number of the model request."""


def _tool_calls(context: RunContext[Any] | None) -> ToolCalls | None:
    """Return the tracker for the model response that has asked for this tool call. None if the unit
    is not a tool call, or if there are no ``deps`` to record.
    """
    known = TOOL_CALLS.get(None)
    if known is None or context is None or context.deps is None or context.tool_call_id is None:
        return None
    if context.run_step not in known:
        responses = (each for each in reversed(context.messages) if isinstance(each, ModelResponse))
        known.clear()
        known[context.run_step] = ToolCalls(context, next(responses, None))
    return known[context.run_step]


async def record_unit(context: RunContext[Any] | None, name: str, body: Body) -> object:
    """Return a unit's recorded result, or execute it. Either way, ``deps`` gets its changes."""
    calls = _tool_calls(context)
    if calls is not None:
        calls.restore()
    unit = _Unit(body if calls is None else partial(calls.execute, name, body))
    prompt = context and context.prompt
    result = await fa.compute(name, unit.execute, prompt, may_differ=["self", "_prompt"])
    record_durable_unit(executed=unit.was_executed)
    return result["result"] if calls is not None and _has_changes(result) else result
