"""Makes the calls of ``fa.compute`` in a task last until the task ends.

A *task* is a node, an entrypoint or a ``@task``. The tasks of the subgraphs that it runs, and the
``@task`` functions that it calls, are its *inner tasks*. LangGraph executes a task again after an
interrupt and for its ``retry_policy``. ``TaskWatcher`` follows the tasks as a callback, and
``fa.compute`` reports to it.

**After an interrupt,** the task gets the results and the keys that ``kept_calls`` has stored under
its *address*. Unlike LangGraph's id of the task, the address survives ``update_state``. A call with
other data stops the graph: its old result would ignore a person's edit, and a new result could be a
second payment, or a message that was never approved. The task's tool calls keep their keys too. An
edited tool call gets a new key, because its arguments are part of its name (``keys``).

**In a retry,** LangGraph keeps counting the task's subgraphs and inner tasks, so they start from
scratch and look new. Matching their calls would not help, because a model that is asked again makes
up other ids. But a new attempt of the step counts from zero, and resumes them where they have
failed. So once inner tasks have made calls, the step takes over the retries of their caller.

If the first such call happens only in one of LangGraph's retries, nothing can resume its task. So
that call records its *numbering*, and a call under another numbering stops the graph.
"""

import asyncio
import re
from collections.abc import Iterator
from contextvars import copy_context
from functools import partial
from hashlib import blake2b
from types import SimpleNamespace
from typing import Any, Final, NoReturn, Protocol
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler, BaseCallbackManager, Callbacks
from langchain_core.runnables.config import ensure_config, var_child_runnable_config
from langgraph.errors import GraphBubbleUp, GraphInterrupt

import flowactor as fa
from flowactor.ext.langgraph.counters import counting, skip
from flowactor.ext.langgraph.kept_calls import Entries, KeptCalls
from flowactor.ext.langgraph.keys import InnerNames, outer_name
from flowactor.extending import CheckpointScope, call_key, checkpoint_scope

INVOKE_ID_KEY: Final = "flowactor_call"
"""The key in the metadata of tasks and checkpoints that names their call of ``invoke``."""

_TASK_ID: Final = re.compile(r":[0-9a-f-]{36}")
_NUMBERING: Final = "inner tasks of "
"""The names of the checkpoints that record a numbering begin with this."""
_FROM_ZERO: Final = ""
"""The numbering that each attempt of the step begins with."""


class HandedOver(Exception):
    """The step must retry a task in LangGraph's place."""


class Stop(GraphBubbleUp):
    """Ends the graph. Retry policies and the error handling of a ``ToolNode`` let it pass."""


class _Calls(Protocol):
    """The calls of one task in this step. ``fa.compute`` provides it."""

    def derive_keys_from(self, address: str) -> None:
        """Make the idempotency keys independent of LangGraph's ids."""

    def derive_keys_from_step(self, step_key: str) -> None:
        """Use the idempotency keys that the calls had in the step with this key."""

    def resume(self, calls: dict[str, list[bytes]], keys: list[str] | None) -> None:
        """Take over the values of the entries ``call`` and ``keys``."""

    def export(self, unfinished: list[object]) -> tuple[dict[str, list[bytes]], list[str]]:
        """Return these values, without the results of the calls that have the given scopes."""


class _Task:
    """A task that has begun in this attempt of the step.

    Attributes:
        parent_run: LangChain's id for the run that starts each execution of the task.
        graph: the namespace of the checkpoints that hold its writes.
        call: identifies the call of ``fa.compute`` inside which it runs, if there is one.
        has_own_thread: it belongs to a graph that its caller has invoked with another thread.
        key_name: what its idempotency key derives from (``keys``).
        inner_names: names the inner tasks and the tool calls of its current execution.
        enclosing: the scopes of its calls in which inner tasks have run.
        tries: how often LangGraph has executed it.
        first_inner_try: the first of these executions that has started an inner task, or 0.
        calls: None until it uses ``fa.compute``.
    """

    def __init__(
        self,
        metadata: dict[str, Any],
        caller: "_Task | None",
        parent_run: UUID | None,
        kept: KeptCalls,
    ) -> None:
        self.metadata: Final = metadata
        self.caller: Final = caller
        self.parent_run: Final = parent_run
        self.name: Final[str] = metadata["langgraph_node"]
        namespace, path = metadata["langgraph_checkpoint_ns"], metadata["langgraph_path"]
        self.id: Final[str] = namespace.rpartition(":")[2]
        self.graph: str = namespace.rpartition("|")[0]
        self.has_own_thread: Final = caller is not None and not self.graph
        if caller is not None and path[-1] is True:  # a ``@task`` shares its caller's checkpoint
            self.graph = caller.graph
        step = kept.original_step(self.graph, metadata["langgraph_step"])
        place = (caller and caller.address, _TASK_ID.sub("", namespace), path, step)
        self.address: Final[str] = blake2b(repr(place).encode(), digest_size=12).hexdigest()
        self.key_name: Final[str] = (
            caller.inner_names.of_task(metadata, step, has_own_thread=self.has_own_thread)
            if caller
            else outer_name(metadata, step)
        )
        self.inner_names: InnerNames = InnerNames(self.key_name, is_retry=False)
        self.call = ""
        self.enclosing: Final[list[object]] = []
        self.inner: Final[list[_Task]] = []
        self.tries = 0
        self.first_inner_try = 0
        self.calls: _Calls | None = None
        self.has_ended = False
        self.error: BaseException | None = None

    def nesting(self) -> Iterator[tuple["_Task", "_Task"]]:
        """This task with its caller, then that caller with its own, and so on."""
        if self.caller is not None:
            yield self, self.caller
            yield from self.caller.nesting()

    def with_inner_tasks(self) -> Iterator["_Task"]:
        yield self
        for each in self.inner:
            yield from each.with_inner_tasks()


class TaskWatcher(BaseCallbackHandler):
    """Watches the tasks of the call of ``invoke`` that has this invoke id.

    Attributes:
        error: why it has stopped the graph, if it has.
        old_steps: see ``old_threads``.
        has_task_keys: False if the call has begun with one idempotency key for all its tasks.
    """

    run_inline = raise_error = True
    ignore_llm = ignore_chat_model = True

    def __init__(self, invoke_id: str, thread: str, kept: KeptCalls) -> None:
        self.error: Exception | None = None
        self.old_steps: dict[str, str] = {}
        self.has_task_keys = False
        self._invoke_id: Final = invoke_id
        self._thread: Final = thread
        self._kept: Final = kept
        self._info: Final = fa.step_info()
        self._context: Final = copy_context()
        self._is_closed = False
        self._tasks: Final[dict[str, _Task]] = {}  # by namespace
        self._executions: Final[dict[UUID, _Task]] = {}  # by the id of LangChain's run
        self._tool_calls: Final[dict[UUID | None, str]] = {}  # also for the runs inside them
        self._numberings: Final = {
            name: value[0] for (kind, _, name), value in kept.entries.items() if kind == "numbering"
        }
        self._recordings: Final[dict[str, asyncio.Task[str]]] = {}

    async def load(self, scope: CheckpointScope) -> None:
        """Read the numberings that earlier attempts have recorded in the scope of ``invoke``."""
        for name, number in await scope.recorded():
            if name.startswith(_NUMBERING):
                self._numberings[name.removeprefix(_NUMBERING)] = scope.result(name, number)

    def added_to(self, callbacks: Callbacks) -> Callbacks:
        """A copy of the user's callbacks that includes this watcher."""
        if not isinstance(callbacks, BaseCallbackManager):
            return [*(callbacks or ()), self]
        manager = callbacks.copy()
        manager.add_handler(self)
        return manager

    # -- called by LangChain

    def on_chain_start(self, *_: Any, run_id: UUID, **details: Any) -> None:
        """Note an execution of a task, or stop it if the step must do the retry."""
        metadata = details.get("metadata") or {}
        if not (namespace := self._namespace(metadata)):
            return
        parent = details.get("parent_run_id")
        if namespace not in self._tasks:
            self._tasks[namespace] = self._new_task(metadata, parent)
        task = self._tasks[namespace]
        if parent != task.parent_run:  # this run is only a part of the task
            if parent in self._tool_calls:
                self._tool_calls[run_id] = self._tool_calls[parent]
            return
        self._executions[run_id] = task
        task.tries += 1
        task.inner_names = InnerNames(task.key_name, is_retry=task.tries > 1)
        if task.tries > 1 and self._numberings.get(task.address) == _FROM_ZERO:
            error = HandedOver(
                f"the graph's node {task.name!r} has failed with {task.error!r}. Its retry_policy"
                " would start its subgraphs and tasks from scratch, and so repeat their calls of"
                " fa.compute. The step is retried instead. To let LangGraph retry, move the"
                " retry_policy to the innermost nodes or tasks"
            )
            error.__cause__ = task.error
            self._stop(error)

    def on_chain_end(self, *_: Any, run_id: UUID, **_details: Any) -> None:
        """Note the end of a task."""
        if task := self._executions.pop(run_id, None):
            task.has_ended, task.error = True, None

    def on_chain_error(self, error: BaseException, *, run_id: UUID, **_details: Any) -> None:
        """Note why a task has not ended."""
        if task := self._executions.pop(run_id, None):
            task.error = error

    def on_tool_start(
        self, serialized: dict[str, Any], input_str: str, *, run_id: UUID, **details: Any
    ) -> None:
        """Name a tool call. A tool that is invoked without the id of a call is only a function of
        its caller, whose arguments may differ in a retry.
        """
        task = self._tasks.get(self._namespace(details.get("metadata") or {}))
        if task is not None and details.get("tool_call_id") is not None:
            arguments = details.get("inputs") or input_str
            self._tool_calls[run_id] = task.inner_names.of_tool(serialized["name"], arguments)
        elif outer := self._tool_calls.get(details.get("parent_run_id")):
            self._tool_calls[run_id] = outer

    def _new_task(self, metadata: dict[str, Any], parent_run: UUID | None) -> _Task:
        # When a task starts, its caller's config is still current.
        caller = self._tasks.get(self._namespace(ensure_config()["metadata"]))
        task = _Task(metadata, caller, parent_run, self._kept)
        if caller is None:
            return task
        caller.inner.append(task)
        key = call_key() if fa.in_step() else self._info.idempotency_key
        if key != self._info.idempotency_key:
            task.call = key.rpartition(":")[2]  # this part is the same in a fork
        if not task.has_own_thread:
            caller.first_inner_try = caller.first_inner_try or caller.tries
            if task.call != caller.call and (scope := checkpoint_scope()):
                caller.enclosing.append(scope.identity)
        return task

    def _namespace(self, metadata: dict[str, Any]) -> str:
        """Empty outside this call's tasks. A nested ``invoke`` has a watcher of its own."""
        is_own = metadata.get(INVOKE_ID_KEY) == self._invoke_id
        return str(metadata.get("langgraph_checkpoint_ns", "")) if is_own else ""

    # -- called by ``fa.step_info``

    def flowactor_key_parts(
        self, metadata: dict[str, Any], run_id: UUID | None
    ) -> tuple[str, str] | None:
        """The ``KeyParts`` of the task or tool call with this run of LangChain."""
        task = self._tasks.get(self._namespace(metadata))
        if task is None or not self.has_task_keys:
            return None
        if run_id not in self._tool_calls:
            return task.key_name, ""
        # Inside a call of ``fa.compute``, keys derive from that call's key, which is already kept.
        return self._tool_calls[run_id], "" if task.call else self._kept_tool_source(task)

    def _kept_tool_source(self, task: _Task) -> str:
        """Empty unless an earlier step has begun the outermost task around this one."""
        while task.caller is not None:
            task = task.caller
        [source] = self._kept.entries.get(("tools", task.address, ""), [""])
        return str(source)

    # -- called by ``fa.compute``

    def on_flowactor_task(self, metadata: dict[str, Any], calls: _Calls) -> Any:
        """An execution of a task uses ``fa.compute``. Return the hooks for its calls."""
        task = self._tasks.get(self._namespace(metadata))
        if task is None:
            return None
        task.calls = calls
        has_new_keys = self._info.idempotency_key != self._info.original_key
        ids = (task.id, *(caller.id for _, caller in task.nesting()))
        if not has_new_keys and (old_step := next(filter(None, map(self.old_steps.get, ids)), "")):
            calls.derive_keys_from_step(old_step)
        # The address does not tell two other threads apart.
        elif task.caller and not any(inner.has_own_thread for inner, _ in task.nesting()):
            calls.derive_keys_from(task.address)
        kept = {
            key: value
            for (kind, address, key), value in self._kept.entries.items()
            if kind == "call" and address == task.address
        }
        keys = None if has_new_keys else self._kept.entries.get(("keys", task.address, ""))
        calls.resume(kept, keys)
        return SimpleNamespace(check=partial(self._before_call, task), counting=counting, skip=skip)

    async def _before_call(self, task: _Task, key: str, arguments: bytes, data: bytes) -> None:
        """Let a call begin, unless it could be a repetition. The digests cover its arguments, and
        all its data, which includes the objects that its function has captured.
        """
        is_inside_a_call = bool(task.call) or "/" in key
        if self._is_closed and not is_inside_a_call:
            # For example, the tools beside an interrupted tool keep running.
            raise asyncio.CancelledError(f"compute {key}: the graph has already stopped")
        if self.error is not None and not is_inside_a_call:
            self._stop(self.error)
        if ("ended", task.address, "") in self._kept.entries:
            self._refuse(
                task,
                key,
                "its subgraph or task has started from scratch after an interrupt. Edit the state"
                " with Command(update=) instead of update_state. If it belongs to a graph with"
                " another thread, run that graph as a subgraph, or in a node of its own",
            )
        if kept := self._kept.entries.get(("call", task.address, key)):
            old_arguments, old_data, _ = kept
            # Captured objects, such as clients, also change by themselves.
            if data != old_data and (self._kept.is_edited or arguments != old_arguments):
                self._refuse(
                    task,
                    key,
                    "it was made with other data before the interrupt. If the new data needs a new"
                    ' call, put the data into the name, as in f"total {amount}". If only a'
                    " timestamp or a random id differs, create it inside the function. Or call"
                    " interrupt() in a node of its own",
                )
        for inner, caller in task.nesting():
            if not await self._has_same_numbering(inner, caller):
                self._refuse(
                    task,
                    key,
                    f"{caller.name!r} is executed again, and has started a graph with another"
                    " thread from scratch. Run that graph with invoke, or as a subgraph"
                    if inner.has_own_thread
                    else f"the retry_policy of {caller.name!r} has started its subgraphs and tasks"
                    " from scratch. Move the retry_policy to the innermost nodes or tasks",
                )

    async def _has_same_numbering(self, inner: _Task, caller: _Task) -> bool:
        """Compare with the numbering at the first call of an inner task, or record it now."""
        # A retry skips a call that has returned, with all tasks in it. So each call has a numbering
        # of its own, which does not make the step take over.
        name = caller.address + ("" if inner.call == caller.call else f" in {inner.call}")
        if inner.has_own_thread:  # it starts from scratch whenever its caller does
            name, numbering = f"{name} with a thread", f"{self._invoke_id} {caller.tries}"
        elif caller.tries > caller.first_inner_try:
            numbering = f"{self._info.idempotency_key} {self._info.attempt} {caller.tries}"
        else:
            numbering = _FROM_ZERO
        if name not in self._numberings:
            self._numberings[name] = numbering
            recording = fa.compute(_NUMBERING + name, str, numbering)
            self._recordings[name] = asyncio.create_task(recording, context=self._context.copy())
        if name in self._recordings:
            await asyncio.shield(self._recordings[name])
        return bool(self._numberings[name] == numbering)

    def _refuse(self, task: _Task, key: str, reason: str) -> NoReturn:
        self._stop(
            fa.NonRetryableError(
                f"thread {self._thread!r}: the node {task.name!r} was stopped before it could"
                f" repeat fa.compute({key!r}, ...), because {reason}"
            )
        )

    def _stop(self, error: Exception) -> NoReturn:
        self.error = self.error or error
        raise Stop(str(error))

    # -- called by ``invoke``

    def close(self) -> bool:
        """Let no further call begin. Return True if a task was interrupted."""
        self._is_closed = True
        return bool(self._interrupted())

    def entries(self) -> Entries:
        """What the step that resumes the interrupted tasks must know."""
        entries: Entries = {}
        for task in self._interrupted() if self.has_task_keys else ():
            source = self._kept_tool_source(task) or self._info.idempotency_key
            entries["tools", task.address, ""] = [source]
        for task in (each for outer in self._interrupted() for each in outer.with_inner_tasks()):
            if task.has_ended:
                if task.calls is not None:
                    entries["ended", task.address, ""] = []
                continue
            for name, numbering in self._numberings.items():
                if name.startswith(task.address):
                    entries["numbering", task.address, name] = [numbering]
            if task.caller is not None and isinstance(task.error, GraphInterrupt):
                for question in task.error.args[0]:
                    entries["question", task.address, question.id] = [task.graph, task.id]
            calls = self._calls_of(task)
            if calls is not None:
                results, entries["keys", task.address, ""] = calls.export(task.enclosing)
                entries |= {("call", task.address, key): value for key, value in results.items()}
        return entries

    def _interrupted(self) -> list[_Task]:
        outermost = (task for task in self._tasks.values() if task.caller is None)
        return [task for task in outermost if isinstance(task.error, GraphInterrupt)]

    def _calls_of(self, task: _Task) -> _Calls | None:
        """An earlier attempt may have made calls that this attempt has not reached."""
        is_repeated = self._info.attempt > 1 or self._info.original_run_id
        if task.calls is None and is_repeated and not task.call:
            context = self._context.copy()
            config: Any = {
                "metadata": task.metadata,
                "configurable": {"thread_id": self._thread},
                "callbacks": BaseCallbackManager([self]),
            }
            context.run(var_child_runnable_config.set, config)
            context.run(checkpoint_scope)  # this calls ``on_flowactor_task``
        return task.calls
