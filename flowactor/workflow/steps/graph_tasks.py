"""Names the LangGraph task that is running, so that each task counts its own checkpoints and has
its own idempotency key.

A resumed graph skips its finished tasks, and parallel tasks run in any order. This is not part of
``flowactor.ext.langgraph``, because a step may run a graph without that package.
"""

import re
import sys
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from flowactor.levels import GRAPH_TASK_KEYS

_INVOKE_ID_KEY: Final = "flowactor_call"
"""The key in a graph's metadata that names the call of ``flowactor.ext.langgraph.invoke``."""

_TASK_ID: Final = re.compile(r":[0-9a-f-]{36}")
_TASK_NUMBER: Final = re.compile(r"\|\d+(?=\|)")


class GraphTask(NamedTuple):
    """One execution of a task. LangGraph's own retries execute a task again.

    Attributes:
        name: the same in all executions of the task, and in every attempt of the step.
        old_name: the name in runs from version 0.7.0 and earlier, which differs in each retry.
        task_id: LangGraph's id, which may differ between the attempts of a step.
        execution: tells the executions of the task apart.
    """

    name: str
    old_name: str
    task_id: object
    execution: tuple[object, ...]


class KeyParts(NamedTuple):
    """What the idempotency key of a task or a tool call derives from.

    Attributes:
        name: tells it apart from other tasks and tool calls.
        source: the key under which an earlier step has run its graph until an interrupt. If this is
            empty, the key of the code that runs the graph now is used.
    """

    name: str
    source: str = ""


def graph_task() -> GraphTask | None:
    """The calling task, or None outside a graph."""
    config = _current_config()
    metadata = config.get("metadata") or {}
    options = config.get("configurable") or {}
    if "langgraph_checkpoint_ns" not in metadata:
        return None
    # The namespace has a ``node:task id`` for each level of nested graphs. Drop the last one.
    parents = metadata["langgraph_checkpoint_ns"].rpartition("|")[0]
    saver, thread = options.get("__pregel_checkpointer"), options.get("thread_id")
    is_lasting = saver is not None and type(saver).__name__ != "InMemorySaver"
    if not (is_lasting or _INVOKE_ID_KEY in metadata):  # a new attempt may get new ids
        parents = _TASK_ID.sub("", parents)
        thread = None
    execution = getattr(options.get("__pregel_runtime"), "execution_info", None)
    task_identity = (
        str(thread),
        parents,
        metadata.get("langgraph_step"),
        metadata.get("langgraph_path"),
    )

    def name(node_attempt: int) -> str:
        digest = blake2b(repr((*task_identity, node_attempt)).encode(), digest_size=6).hexdigest()
        return f"{metadata.get('langgraph_node')}@{digest}"

    attempt = getattr(execution, "node_attempt", 1)
    # A task that is resumed after an interrupt is at its first attempt again.
    began = getattr(execution, "node_first_attempt_time", None)
    return GraphTask(name(1), name(attempt), getattr(execution, "task_id", None), (attempt, began))


def key_parts(run_level: int) -> KeyParts | None:
    """What the caller's idempotency key derives from. None outside a graph, and if its tasks share
    a key because older code has begun it.
    """
    config = _current_config()
    metadata = config.get("metadata") or {}
    if "langgraph_checkpoint_ns" not in metadata:
        return None
    if _INVOKE_ID_KEY in metadata:
        callbacks: Any = config.get("callbacks")
        for handler in getattr(callbacks, "handlers", ()):
            parts_of = getattr(handler, "flowactor_key_parts", None)
            if parts_of and (parts := parts_of(metadata, callbacks.parent_run_id)):
                return KeyParts(*parts)
        return None
    if run_level < GRAPH_TASK_KEYS:
        return None
    # Without ``invoke``, only the parts count that no retry can change. A checkpointer continues to
    # count the steps of its thread if a retry starts the graph again.
    nodes = _TASK_NUMBER.sub("", _TASK_ID.sub("", metadata["langgraph_checkpoint_ns"]))
    has_saver = (config.get("configurable") or {}).get("__pregel_checkpointer") is not None
    step = None if has_saver else metadata.get("langgraph_step")
    return KeyParts(ascii((nodes, metadata.get("langgraph_path"), step)))


def announce_task(calls: object) -> Any:
    """Give the calls of the current task to the callback in ``ext.langgraph.tasks``. Return its
    ``CallWatcher``, or None if no ``invoke`` runs this task.
    """
    config = _current_config()
    for handler in getattr(config.get("callbacks"), "handlers", ()):
        announce = getattr(handler, "on_flowactor_task", None)
        if announce and (watcher := announce(config["metadata"], calls)):
            return watcher
    return None


def _current_config() -> dict[str, Any]:
    module = sys.modules.get("langchain_core.runnables.config")
    variable = getattr(module, "var_child_runnable_config", None)  # it may be half imported
    return (variable and variable.get()) or {}
