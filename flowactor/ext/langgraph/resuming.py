"""``invoke``: runs a graph in a step, so that a later attempt continues instead of starting again.

Before it gives the graph any input, ``invoke`` records the state of the thread with ``fa.compute``.
A later attempt compares that record with the current state, and passes only the input that has not
arrived. This works with any checkpointer.

Each checkpoint that a call writes carries the call's *invoke id*, so an attempt finds one of three
cases:

1. The latest checkpoint has the invoke id. The input has arrived, and the graph continues without
   it.
2. Only an older checkpoint has it. Somebody else has used the thread since, and the step fails.
3. None has it. The input is passed, except for the parts of a ``Command`` that have taken effect.
"""

import re
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import BaseCheckpointSaver, PendingWrite
from langgraph.checkpoint.serde.types import RESUME
from langgraph.pregel import Pregel
from langgraph.types import Command, StateSnapshot

import flowactor as fa
from flowactor.ext.langgraph.kept_calls import KeptCalls
from flowactor.ext.langgraph.old_threads import new_metadata, old_steps
from flowactor.ext.langgraph.saver import APPENDS_TO_KEY
from flowactor.ext.langgraph.tasks import INVOKE_ID_KEY, HandedOver, Stop, TaskWatcher
from flowactor.extending import CheckpointScope, advise_retry, checkpoint_scope, finishing_calls

_NO_TASK: Final = "00000000-0000-0000-0000-000000000000"
"""The task id under which LangGraph stores the writes of a ``Command``."""
_INTERRUPT_ID: Final = re.compile(r"[0-9a-f]{32}")
_TASK_KEYS_LEVEL: Final = 13
"""From this level on, all nodes give each task of a graph its own idempotency key."""
_APPEND_LEVEL: Final = 13
"""From this level on, all nodes have the handler ``GraphThread.append``."""
_UNCOUNTED_RETRIES: Final = 2
"""How often in a row the step retries in LangGraph's place without using up its own attempts.
LangGraph's default policy has as many retries.
"""
_UNCOUNTED_ATTEMPTS_MAX: Final = 100
"""Later attempts always count. A graph with random names for its calls always seems to advance."""

_Graph = Pregel[Any, Any, Any, Any]


@fa.changed(renamed={"mark": "invoke_id"})  # the stored name up to version 0.7.0
@dataclass
class _Progress:
    """The progress of a thread. A ``Command`` takes effect without writing a checkpoint.

    Attributes:
        invoke_id: names the call of ``invoke``.
        commanded: the number of writes that commands have added to the checkpoint.
        interrupts: for each waiting interrupt, a value that changes when it receives its answer.
        has_task_keys: each task has its own idempotency key. This is recorded, because all attempts
            of a step must agree on the keys.
    """

    invoke_id: str
    checkpoint_id: str | None
    commanded: int
    interrupts: dict[str, list[int]]
    has_task_keys: bool = False


async def invoke(
    graph: _Graph,
    input: Any,  # noqa: A002  # as in LangGraph
    thread: str,
    *,
    config: RunnableConfig | None = None,
    context: Any = None,
) -> Any:
    """Call ``graph.ainvoke`` in an asyncio step, and return its result.

    A later attempt of the step, or a fork, continues from the graph's last checkpoint. The graph
    receives its input exactly once.

    Args:
        graph: a graph that was compiled with a checkpointer.
        input: the graph's input, a ``Command``, or None to continue after a breakpoint.
        thread: LangGraph's ``thread_id``.
        config: further settings, such as ``recursion_limit`` or ``callbacks``.
        context: LangGraph's runtime context.

    Raises:
        WorkflowMisuse: the caller is not a step.
        NonRetryableError: the graph cannot be resumed safely, or another caller has written to its
            thread. The message says why.
    """
    fa.step_info()
    saver = _checked_saver(graph)
    configurable = {**(config or {}).get("configurable", {}), "thread_id": thread}
    given: RunnableConfig = {**(config or {}), "configurable": configurable}
    compared = {key: value for key, value in given.items() if key != "callbacks"}
    call = _Call(graph, saver, given)
    # The thread identifies the work. Its input often has fresh message ids or timestamps.
    differing = ("context", "_settings", "given")
    name = f"langgraph {thread}"
    result = await fa.compute(name, call.run, context, compared, input, may_differ=differing)
    return saver.serde.loads_typed(result)


class _Call:
    """The functions that ``invoke`` passes to ``fa.compute``.

    A graph, its checkpointer and its callbacks change as they are used. They are private attributes
    here, so that ``fa.compute`` does not compare them.
    """

    def __init__(
        self, graph: _Graph, saver: BaseCheckpointSaver[Any], config: RunnableConfig
    ) -> None:
        self._graph: Final = graph
        self._saver: Final = saver
        self._config: Final = config

    async def run(self, context: Any, _settings: object, given: Any) -> tuple[str, bytes]:
        """Return the encoded result. The settings help to tell calls apart after a heartbeat."""
        result = await _continue(self._graph, self._saver, given, self._config, context)
        return self._saver.serde.dumps_typed(result)

    async def progress(self) -> _Progress:
        """The current progress of the thread."""
        state = await self._graph.aget_state(self._config, subgraphs=True)
        writes = await _writes_of(self._saver, state)
        return _Progress(
            fa.step_info().idempotency_key,
            state.config["configurable"].get("checkpoint_id"),
            sum(task == _NO_TASK for task, _, _ in writes),
            await _waiting(self._saver, state),
            fa.step_info().level >= _TASK_KEYS_LEVEL,
        )


def _checked_saver(graph: _Graph) -> BaseCheckpointSaver[Any]:
    saver = getattr(graph, "checkpointer", None)
    if not isinstance(saver, BaseCheckpointSaver):
        raise fa.NonRetryableError(
            "invoke needs a graph with a checkpointer: use builder.compile(checkpointer=Saver())"
        )
    for name, inner in graph.get_subgraphs(recurse=True):
        if isinstance(inner, Pregel) and (
            inner.interrupt_before_nodes or inner.interrupt_after_nodes
        ):
            raise fa.NonRetryableError(
                f"the subgraph {name} has interrupt_before or interrupt_after, which a retry could"
                " run past: call interrupt() in a node instead"
            )
    return saver


async def _continue(
    graph: _Graph, saver: BaseCheckpointSaver[Any], given: Any, config: RunnableConfig, context: Any
) -> Any:
    """Run the graph with the part of the input ``given`` that earlier attempts have not passed. The
    module docstring lists the three cases.
    """
    progress = _Call(graph, saver, config).progress
    scope = checkpoint_scope()
    assert scope is not None, "this function runs inside fa.compute"
    scope.start_over()
    options = {
        key: value for key, value in config["configurable"].items() if key != "checkpoint_id"
    }
    latest: RunnableConfig = {"configurable": options}
    state = await graph.aget_state(latest, subgraphs=True)
    interrupted_in = await old_steps(state, scope)
    # Recorded, so every attempt gets the state from before the input was first passed.
    first = await fa.compute("thread", progress)
    kept = KeptCalls(saver, is_edited=isinstance(given, Command) and given.update is not None)
    # A caller who goes back to an earlier checkpoint wants its tasks to run again.
    latest_id = state.config["configurable"].get("checkpoint_id")
    if config["configurable"].get("checkpoint_id") in (None, latest_id):
        await kept.load(state)
    else:
        interrupted_in = {}
    if (state.metadata or {}).get(INVOKE_ID_KEY) == first.invoke_id:
        if await _is_at_breakpoint(graph, state):
            return _output_of(graph, state)
        given = None
        config = config | latest
    else:
        if latest_id != first.checkpoint_id:
            await _check_not_begun(graph, latest, first.invoke_id)
        if isinstance(given, Command):
            now = await progress()
            for interrupt_id in await _answered_inside(kept, options["thread_id"], scope):
                now.interrupts.pop(interrupt_id, None)
            given = _rest_of(given, first, now)
    config = config | {"metadata": config.get("metadata", {}) | new_metadata(first.invoke_id)}
    watcher = TaskWatcher(first.invoke_id, str(options["thread_id"]), kept)
    if not kept.is_edited:  # a call with other data must not get the old key
        watcher.old_steps = interrupted_in
    watcher.has_task_keys = first.has_task_keys
    await watcher.load(scope)
    config["callbacks"] = watcher.added_to(config.get("callbacks"))
    try:
        result = await _run(graph, given, _appending(graph, config), context, watcher)
    except HandedOver as error:
        await _plan_retry(error, scope)
        raise
    await kept.save(latest, watcher.entries())
    return result


def _appending(graph: _Graph, config: RunnableConfig) -> RunnableConfig:
    """Have ``Saver`` refuse overlapping calls, unless the caller has chosen a checkpoint."""
    options = config["configurable"]
    chosen = (graph.config or {}).get("configurable", {}) | options
    if chosen.get("checkpoint_id") or chosen.get("checkpoint_map"):
        return config
    if fa.step_info().level < _APPEND_LEVEL:
        return config
    appending = config.copy()
    appending["configurable"] = options | {APPENDS_TO_KEY: str(options["thread_id"])}
    return appending


async def _run(
    graph: _Graph, given: Any, config: RunnableConfig, context: Any, watcher: TaskWatcher
) -> Any:
    """Run the graph, and let the calls finish that its failed or interrupted tasks have begun."""
    result = None
    async with finishing_calls() as calls:  # LangGraph cancels the nodes beside one that fails
        try:
            with suppress(Stop):
                result = await graph.ainvoke(given, config, context=context, durability="sync")
        except TimeoutError as error:
            # LangGraph adds a note to the errors of nodes, but not to its own timeout.
            if graph.step_timeout and not hasattr(error, "__notes__"):
                await calls.cancel()
            raise
        if watcher.error is not None:  # even if a node has caught ``Stop``
            raise watcher.error
        if watcher.close():
            await calls.finish()
    return result


async def _plan_retry(error: HandedOver, scope: CheckpointScope) -> None:
    """Retry at once, because LangGraph has already waited, unless that has not helped before."""
    attempt = fa.step_info().attempt
    retries = attempt - await scope.last_progress(includes_this=True)
    if retries < _UNCOUNTED_RETRIES and attempt <= _UNCOUNTED_ATTEMPTS_MAX:
        advise_retry(error, is_counted=False, delay=0)


async def _check_not_begun(graph: _Graph, latest: RunnableConfig, invoke_id: str) -> None:
    """Fail the step if any checkpoint of the thread has this call's invoke id."""
    if [
        state
        async for state in graph.aget_state_history(
            latest, filter={INVOKE_ID_KEY: invoke_id}, limit=1
        )
    ]:
        raise fa.NonRetryableError(
            f"thread {latest['configurable']['thread_id']!r} has received this step's input, but"
            " another caller has used the thread since, so the step cannot continue. Let only one"
            " run at a time use a thread"
        )


async def _answered_inside(kept: KeptCalls, thread: str, scope: CheckpointScope) -> list[str]:
    """The interrupts of inner tasks that earlier attempts have answered."""
    if not (counts := await kept.answer_counts(thread)):
        return []
    first = scope.result("answers", 0) or await fa.compute("answers", dict, counts)
    return [key for key, count in first.items() if counts.get(key) != count]


def _rest_of(command: Command[Any], first: _Progress, now: _Progress) -> Command[Any] | None:
    """The part of the command that earlier attempts have not delivered.

    An answer is addressed to its interrupt by id. Otherwise LangGraph would store it for whichever
    interrupt comes next, and a retry would answer the node's next question with it too.
    """
    answer = command.resume
    is_by_id = isinstance(answer, dict) and all(_INTERRUPT_ID.fullmatch(str(key)) for key in answer)
    # Address a plain answer, which may be an empty dict, to the only waiting interrupt.
    if answer is not None and not (is_by_id and answer) and len(first.interrupts) == 1:
        answer = dict.fromkeys(first.interrupts, answer)
        is_by_id = True
    # An earlier attempt has stored the command's writes, so only answers can be left.
    if now.commanded > first.commanded and now.checkpoint_id == first.checkpoint_id:
        command = Command()
        answer = answer if is_by_id else None
    if is_by_id and answer:
        # An interrupt whose counts have changed has received its answer already.
        unchanged = (key for key in answer if now.interrupts.get(key) == first.interrupts.get(key))
        answer = {key: answer[key] for key in unchanged} or None
    if answer is None and command.update is None and not command.goto:
        return None
    return replace(command, resume=answer)


async def _writes_of(saver: BaseCheckpointSaver[Any], state: StateSnapshot) -> list[PendingWrite]:
    saved = await saver.aget_tuple(state.config)
    return (saved and saved.pending_writes) or []


async def _waiting(saver: BaseCheckpointSaver[Any], state: StateSnapshot) -> dict[str, list[int]]:
    """For each interrupt, how many answers its task has received, at each level of subgraphs."""
    answer_counts: dict[str, list[int]] = {}
    for task in state.tasks:
        if task.interrupts and task.result is None:
            writes = await _writes_of(saver, state)
            # A write is (task id, channel, value), and a task's ``RESUME`` value lists its answers.
            answers = sum(len(value) for *key, value in writes if key == [task.id, RESUME])
            inner = (
                await _waiting(saver, task.state) if isinstance(task.state, StateSnapshot) else {}
            )
            answer_counts |= {
                each.id: [answers, *inner.get(each.id, [])] for each in task.interrupts
            }
    return answer_counts


async def _is_at_breakpoint(graph: _Graph, state: StateSnapshot) -> bool:
    """True if an earlier attempt has stopped here, or would have. Continuing would run past it."""
    # "loop" marks a checkpoint that the graph's execution wrote, unlike one for an input or an
    # update.
    if (state.metadata or {}).get("source") != "loop":
        return False
    if _includes(graph.interrupt_before_nodes, state):
        return True
    if not graph.interrupt_after_nodes or state.parent_config is None:
        return False
    return _includes(graph.interrupt_after_nodes, await graph.aget_state(state.parent_config))


def _includes(nodes: Any, state: StateSnapshot) -> bool:
    """True if one of ``nodes`` runs next in this state. ``"*"`` stands for all nodes."""
    names = {task.name for task in state.tasks} - {"__start__"}
    return bool(names if nodes == "*" else names.intersection(nodes))


def _output_of(graph: _Graph, state: StateSnapshot) -> Any:
    """The value that ``ainvoke`` returns at a breakpoint."""
    if isinstance(graph.output_channels, str):
        return state.values
    return {key: value for key, value in state.values.items() if key in graph.output_channels}
