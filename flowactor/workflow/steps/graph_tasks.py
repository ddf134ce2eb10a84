"""Names the LangGraph task that is running, so that each task counts its own checkpoints.

A resumed graph skips its finished tasks, and parallel tasks run in any order. This is not part of
``flowactor.ext.langgraph``, because a step may run a graph without that package.
"""

import re
import sys
from hashlib import blake2b
from typing import Final, NamedTuple

_INVOKE_MARK: Final = "flowactor_call"
"""The key in a graph's metadata that names the call of ``flowactor.ext.langgraph.invoke``."""
_RETRIED_NODES: Final = "__flowactor_retried_nodes"
"""The option in which ``invoke`` lists the nodes that have a retry policy."""

_TASK_ID: Final = re.compile(r":[0-9a-f-]{36}")
_LATER_SUBGRAPH: Final = re.compile(r"([^|:]+)(?::[0-9a-f-]{36})?\|\d+(?=\||$)")
"""In a namespace, a number follows the task that runs a subgraph for a second or later time.
The task has no id there if the subgraph was compiled with ``checkpointer=True``.
"""


class GraphTask(NamedTuple):
    """One execution of a task. LangGraph's own retries execute a task again.

    Attributes:
        name: the same in all executions of the task, and in every attempt of the step.
        old_name: the name in runs from version 0.7.0 and earlier, which differs in each retry.
        task_id: LangGraph's id, which may differ between the attempts of a step.
        execution: tells the executions of the task apart.
        retried_parent: a node with a retry policy that runs this task or its graph, and has run
            another before. LangGraph does not show whether that was in an earlier try of the node.
    """

    name: str
    old_name: str
    task_id: object
    execution: tuple[object, ...]
    retried_parent: str


def graph_task() -> GraphTask | None:
    """The calling task, or None outside a graph."""
    module = sys.modules.get("langchain_core.runnables.config")
    variable = getattr(module, "var_child_runnable_config", None)  # it may be half imported
    config = (variable and variable.get()) or {}
    metadata = config.get("metadata") or {}
    options = config.get("configurable") or {}
    if "langgraph_checkpoint_ns" not in metadata:
        return None
    # The namespace has a ``node:task id`` for each level of nested graphs. Drop the last one.
    parents = metadata["langgraph_checkpoint_ns"].rpartition("|")[0]
    saver, thread = options.get("__pregel_checkpointer"), options.get("thread_id")
    is_lasting = saver is not None and type(saver).__name__ != "InMemorySaver"
    if not (is_lasting or _INVOKE_MARK in metadata):  # a new attempt may get new ids
        parents = _TASK_ID.sub("", parents)
        thread = None
    execution = getattr(options.get("__pregel_runtime"), "execution_info", None)
    place = (str(thread), parents, metadata.get("langgraph_step"), metadata.get("langgraph_path"))

    def name(node_attempt: int) -> str:
        digest = blake2b(repr((*place, node_attempt)).encode(), digest_size=6).hexdigest()
        return f"{metadata.get('langgraph_node')}@{digest}"

    attempt = getattr(execution, "node_attempt", 1)
    # A task that is resumed after an interrupt is at its first attempt again.
    began = getattr(execution, "node_first_attempt_time", None)
    callers = [*_LATER_SUBGRAPH.findall(parents), _repeated_caller(metadata.get("langgraph_path"))]
    retried = (x for x in callers if x in options.get(_RETRIED_NODES, ()))
    return GraphTask(
        name(1),
        name(attempt),
        getattr(execution, "task_id", None),
        (attempt, began),
        next(retried, ""),
    )


def _repeated_caller(path: object) -> str:
    """The node that has called the ``@task`` with this path, unless this is its first such call."""
    match path:
        case ("__pregel_push", ("__pregel_pull", str(node)), int(earlier_calls), *_):
            return node if earlier_calls else ""
        case ("__pregel_push", caller, *_):
            return _repeated_caller(caller)
        case _:
            return ""
