"""Warns when LangGraph's own retry repeats calls of ``fa.compute`` with new idempotency keys.

A *task* is a node, an entrypoint or a ``@task``. A retried task keeps its identity, and so its own
calls keep their keys. But the tasks and subgraphs that it starts look new in each attempt. So the
rule is: warn if the inner tasks of one task call ``fa.compute`` in two of its attempts.

LangGraph tells a task only its own attempt number. A callback supplies the numbers of its callers.
"""

import logging
from typing import Any, Final, NamedTuple

from langchain_core.callbacks import BaseCallbackHandler, BaseCallbackManager, Callbacks
from langchain_core.runnables import ensure_config
from langgraph.runtime import get_runtime

INVOKE_ID_KEY: Final = "flowactor_call"
"""The key in the metadata of tasks and checkpoints that names their call of ``invoke``."""

_LOGGER: Final = logging.getLogger("flowactor")


class _Caller(NamedTuple):
    """An attempt of a task that has started another task. The namespace identifies the caller."""

    namespace: str
    name: str
    attempt: int


class RetryWatcher(BaseCallbackHandler):
    """Watches the tasks of the call of ``invoke`` that has this invoke id."""

    run_inline = True
    ignore_llm = ignore_chat_model = True

    def __init__(self, invoke_id: str) -> None:
        self._invoke_id: Final = invoke_id
        # By namespace: each task's direct and indirect callers, and the attempt of each caller in
        # which its inner tasks first called ``fa.compute``.
        self._callers: Final[dict[str, tuple[_Caller, ...]]] = {}
        self._first_attempts: Final[dict[str, int]] = {}
        self._reported_names: Final[set[str]] = set()

    def added_to(self, callbacks: Callbacks) -> Callbacks:
        """A copy of the user's callbacks that includes this watcher."""
        if not isinstance(callbacks, BaseCallbackManager):
            return [*(callbacks or ()), self]
        manager = callbacks.copy()
        manager.add_handler(self)
        return manager

    def on_chain_start(self, *_: Any, **details: Any) -> None:
        """Note the callers of a task. When it starts, its caller's config is still current."""
        current = ensure_config()["metadata"]
        outer, inner = self._namespace(current), self._namespace(details.get("metadata") or {})
        if outer and inner and outer != inner:
            execution = getattr(get_runtime(), "execution_info", None)
            attempt = execution.node_attempt if execution else 1
            caller = _Caller(outer, current["langgraph_node"], attempt)
            self._callers[inner] = (*self._callers.get(outer, ()), caller)

    def on_flowactor_compute(self, metadata: dict[str, Any]) -> None:
        """Called by ``fa.compute`` before the first call in each attempt of a task."""
        for namespace, name, attempt in self._callers.get(self._namespace(metadata), ()):
            first_attempt = self._first_attempts.setdefault(namespace, attempt)
            if attempt != first_attempt and name not in self._reported_names:
                self._reported_names.add(name)
                _LOGGER.warning(
                    "LangGraph has retried %r, which runs subgraphs or tasks, so their calls of"
                    " fa.compute are repeated with new idempotency keys. Move its retry_policy to"
                    " the innermost nodes or tasks, or let the step retry",
                    name,
                )

    def _namespace(self, metadata: dict[str, Any]) -> str:
        """Empty outside this call's tasks. A nested ``invoke`` resumes, and so keeps its keys."""
        is_own = metadata.get(INVOKE_ID_KEY) == self._invoke_id
        return str(metadata.get("langgraph_checkpoint_ns", "")) if is_own else ""
