"""Stores the calls of interrupted tasks with their thread, for the step that resumes them.

The checkpoints of a step end with the step, but LangGraph executes an interrupted task again from
its first line, in the step that brings the answer. So ``invoke`` adds the task's calls to the
thread's latest checkpoint, as the writes of a task that does not exist. LangGraph ignores such
writes, every checkpointer stores them, and they become obsolete when the graph moves on.

Writes cannot be replaced. Each holds a generation and a list of entries, and a later generation
overrides an earlier one. Threads store these entries, so their format must stay readable.
"""

import uuid
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final, Literal

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import BaseCheckpointSaver, CheckpointTuple
from langgraph.checkpoint.serde.types import RESUME
from langgraph.types import StateSnapshot

_CHANNEL: Final = "__flowactor_calls__"
_WRITE_BYTES: Final = 1024 * 1024
"""Entries are split into writes of about this size, because a checkpointer may limit it."""

Kind = Literal["call", "keys", "tools", "numbering", "question", "ended"]
"""What an entry says about a task:

- ``call``: the two digests of a call that has begun, and its result unless that is empty.
- ``keys``: the two strings from which the idempotency keys of its calls derive.
- ``tools``: the idempotency key of the call of ``invoke`` that began the task. The keys of its tool
  calls derive from it, including those in its inner tasks. Only outermost tasks have this entry.
- ``numbering``: how its inner tasks were numbered when they made calls (see ``tasks``).
- ``question``: where LangGraph stores the answers of an inner task that waits for an interrupt.
- ``ended``: it has made calls and has ended, inside a task that was interrupted.
"""
Entries = dict[tuple[Kind, str, str], list[Any]]
"""The values by their kind, the address of their task, and the key of a call or another name."""


class KeptCalls:
    """What earlier steps have stored about the tasks that the thread is waiting in.

    Attributes:
        is_edited: somebody has changed the state of the graph since these tasks were interrupted.
    """

    def __init__(self, saver: BaseCheckpointSaver[Any], *, is_edited: bool) -> None:
        self.entries: Final[Entries] = {}
        self.is_edited = is_edited
        self._saver: Final = saver
        self._generation = 0
        # ``update_state`` adds a checkpoint, and so moves the waiting tasks to a later superstep.
        self._original_steps: Final[dict[tuple[str, int], int]] = {}

    async def load(self, state: StateSnapshot) -> None:
        """Read the entries that apply to the thread's latest state, which includes subgraphs."""
        checkpoints = await self._since_last_superstep(state)
        writes = (write for each in checkpoints for write in each.pending_writes or ())
        stored = [value for _, channel, value in writes if channel == _CHANNEL]
        for generation, entries in sorted(stored, key=lambda value: value[0]):
            self._generation = generation
            self.entries.update({(kind, task, key): value for kind, task, key, value in entries})
        for inner in _subgraph_states(state) if stored else ():
            await self._since_last_superstep(inner)

    def original_step(self, namespace: str, step: int) -> int:
        """The number that a superstep of this graph would have without ``update_state``."""
        return self._original_steps.get((namespace, step), step)

    async def answer_counts(self, thread: str) -> dict[str, int]:
        """For each interrupt in an inner task, how many answers that task has received.

        The graph's state does not show this for a ``@task``, or for a subgraph that LangGraph has
        not found in the node's code.
        """
        counts = Counter[str]()
        for (kind, _, interrupt_id), value in self.entries.items():
            if kind == "question":
                namespace, task_id = value
                saved = await self._saver.aget_tuple(_config_of(thread, namespace))
                writes = (saved and saved.pending_writes) or ()
                counts[interrupt_id] += sum(
                    len(x) for *key, x in writes if key == [task_id, RESUME]
                )
        return dict(counts)

    async def save(self, latest: RunnableConfig, entries: Entries) -> None:
        """Add the entries that are new to the thread's latest checkpoint."""
        new = [[*key, value] for key, value in entries.items() if self.entries.get(key) != value]
        if new and (checkpoint := await self._saver.aget_tuple(latest)):
            generation = self._generation + 1
            for number, batch in enumerate(_batches(new)):
                task_id = str(uuid.uuid5(uuid.NAMESPACE_OID, f"{_CHANNEL} {generation} {number}"))
                write = (_CHANNEL, [generation, batch])
                await self._saver.aput_writes(checkpoint.config, [write], task_id)

    async def _since_last_superstep(self, state: StateSnapshot) -> list[CheckpointTuple]:
        """The latest checkpoint, and any before it from which only ``update_state`` leads to it."""
        latest = await self._saver.aget_tuple(state.config) if state.metadata else None
        if latest is None:
            return []
        address = state.config["configurable"]
        namespace = address.get("checkpoint_ns", "")
        graph = _config_of(address["thread_id"], namespace)
        found = [latest]
        while found[-1].metadata.get("source") == "update" and (parent := found[-1].parent_config):
            before = [x async for x in self._saver.alist(graph, before=found[-1].config, limit=1)]
            if [x.checkpoint["id"] for x in before] != [parent["configurable"]["checkpoint_id"]]:
                break  # the update begins a new branch, in which tasks are meant to run again
            found += before
            self.is_edited = True
        step, original = (each.metadata.get("step", 0) + 1 for each in (latest, found[-1]))
        self._original_steps[namespace, step] = original
        return found


def _config_of(thread: str, namespace: str) -> RunnableConfig:
    return {"configurable": {"thread_id": thread, "checkpoint_ns": namespace}}


def _subgraph_states(state: StateSnapshot) -> Iterator[StateSnapshot]:
    for task in state.tasks:
        if isinstance(task.state, StateSnapshot):
            yield task.state
            yield from _subgraph_states(task.state)


def _batches(entries: list[list[Any]]) -> Iterator[list[list[Any]]]:
    batch: list[list[Any]] = []
    total = 0
    for entry in entries:
        _, task, key, value = entry
        size = sum(map(len, (task, key, *value)))
        if batch and total + size > _WRITE_BYTES:
            yield batch
            batch, total = [], 0
        batch.append(entry)
        total += size
    yield batch
