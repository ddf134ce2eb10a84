"""Names the LangGraph task that is running, so that each task counts its own checkpoints.

A resumed graph skips its finished tasks, and parallel tasks run in any order. This is not part of
``flowactor.ext.langgraph``, because a step may run a graph without that package.
"""

import re
import sys
from hashlib import blake2b
from typing import Final

_INVOKE_MARK: Final = "flowactor_call"
"""The key in a graph's metadata that names the call of ``flowactor.ext.langgraph.invoke``."""

_TASK_ID: Final = re.compile(r":[0-9a-f-]{36}")


def graph_task() -> str:
    """A name for the calling task that is the same in every attempt. Empty outside a graph."""
    module = sys.modules.get("langchain_core.runnables.config")
    variable = getattr(module, "var_child_runnable_config", None)  # it may be half imported
    config = (variable and variable.get()) or {}
    metadata = config.get("metadata") or {}
    options = config.get("configurable") or {}
    if "langgraph_checkpoint_ns" not in metadata:
        return ""
    # The namespace has a ``node:task id`` for each level of nested graphs. Drop the last one.
    parents = metadata["langgraph_checkpoint_ns"].rpartition("|")[0]
    saver, thread = options.get("__pregel_checkpointer"), options.get("thread_id")
    is_lasting = saver is not None and type(saver).__name__ != "InMemorySaver"
    if not (is_lasting or _INVOKE_MARK in metadata):  # a new attempt may get new ids
        parents = _TASK_ID.sub("", parents)
        thread = None
    execution = getattr(options.get("__pregel_runtime"), "execution_info", None)
    place = (
        str(thread),
        parents,
        metadata.get("langgraph_step"),
        metadata.get("langgraph_path"),
        getattr(execution, "node_attempt", 1),  # LangGraph's own retries run the node again
    )
    digest = blake2b(repr(place).encode(), digest_size=6).hexdigest()
    return f"{metadata.get('langgraph_node')}@{digest}"
