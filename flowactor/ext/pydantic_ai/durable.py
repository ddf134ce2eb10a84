"""``Durable``: connects pydantic-ai's interface for durable engines to the checkpoints of a step.

Parallel tool calls start in any order, so the name of a checkpoint includes its tool call id. That
id comes from ``cache_key``, which the library calls opaque, so a test depends on it.
"""

import weakref
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import (
    Any,
    Final,
    NoReturn,
)

from pydantic_ai import (
    AgentRunResult,
    DeferredToolRequests,
    RunContext,
)
from pydantic_ai.agent import EventStreamHandler
from pydantic_ai.capabilities import WrapRunHandler
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    BaseDurabilityCapability,
    DurabilityEngineSpec,
    DurableOperationId,
    EventStreamHandlerId,
    JournalCallableOperationBackend,
    ModelRequestId,
    RoleBasedOperationConfig,
    ToolsetCallToolId,
    ToolsetGetToolsId,
    conversation_id_from_run_id,
    replay_scope,
)
from pydantic_ai.exceptions import RunCancelled
from pydantic_ai.messages import (
    ToolCallPart,
)
from pydantic_ai.models import Model, ModelRequestParameters
from pydantic_ai.toolsets import AbstractToolset

import flowactor as fa
from flowactor.ext.pydantic_ai.answers import Answers
from flowactor.ext.pydantic_ai.errors import (
    is_final,
    is_from_provider,
    is_graph_signal,
    retry_after,
)
from flowactor.ext.pydantic_ai.mcp_answers import answer_of_tool
from flowactor.ext.pydantic_ai.mcp_sessions import mcp_toolset, with_live_session
from flowactor.ext.pydantic_ai.records import (
    AgentRecords,
    checkpoint_name,
    is_tool_call,
    read_records,
)
from flowactor.ext.pydantic_ai.streaming import send_text
from flowactor.ext.pydantic_ai.units import TOOL_CALLS, keeps_deps, record_unit
from flowactor.extending import (
    FinishingCalls,
    advise_retry,
    checkpoint_scope,
    decide_retry,
    finishing_calls,
    is_retryable,
)

_UNCOUNTED_ATTEMPTS_MAX: Final = 100
"""Later attempts always count. A step with random checkpoint names always seems to advance."""
TURN: Final = "flowactor.turn"
"""The name in ``fa.context`` under which a chat tells its step which message it answers."""


@dataclass(frozen=True)
class _WorkflowStep:
    """What ``Durable`` must know about the step of ``agent_workflow`` or ``chat_workflow``.

    Attributes:
        runs: those in the step's outermost scope, where the workflow's agent runs once.
        key: the idempotency key from which the keys of that agent's tool calls derive.
        default_policy: the step's retry policy, unless the user has chosen it.
    """

    runs: "_Runs"
    agent: str
    key: str
    default_policy: fa.RetryPolicy | None


_WORKFLOW_STEP: Final = ContextVar[_WorkflowStep | None]("workflow_step", default=None)


@dataclass
class _Runs:
    """The agent runs in one attempt of a step, or inside one call of ``fa.compute``.

    ``started`` counts the run ids that were generated. ``active`` and ``failed`` have agent names.
    ``records`` has what earlier attempts have recorded, once the first run has begun.
    """

    started: int = 0
    active: set[str] = field(default_factory=set)
    failed: set[str] = field(default_factory=set)
    records: dict[str, AgentRecords] | None = None


_RUNS: Final = weakref.WeakKeyDictionary[object, _Runs]()


def _runs_here() -> _Runs:
    """The agent runs of the current attempt, or of the enclosing call of ``fa.compute``."""
    scope = checkpoint_scope()
    return _Runs() if scope is None else _RUNS.setdefault(scope.identity, _Runs())


@dataclass(frozen=True)
class _AgentRun:
    """The agent run that is in progress. ``answers`` is None in runs from version 0.3.0."""

    agent: str
    calls: FinishingCalls
    answers: Answers | None


_AGENT_RUN: Final = ContextVar[_AgentRun | None]("agent_run", default=None)


def _answers_of(agent: str) -> Answers | None:
    """The answers of the agent's current run. None for a unit inside another unit."""
    run, scope = _AGENT_RUN.get(), checkpoint_scope() if fa.in_step() else None
    if run is None or run.agent != agent or run.answers is None:
        return None
    return run.answers if run.answers.scope == scope else None


class _Backend(JournalCallableOperationBackend[None]):
    """Executes each of the library's durable units as one ``fa.compute``."""

    def __init__(
        self,
        agent_name: str,
        model_id: str | None,
        toolsets: Callable[[], Sequence[AbstractToolset[Any]]],
        *,
        records_events: bool,
    ) -> None:
        config = RoleBasedOperationConfig(model=None, event=None, capability=None, tool=None)
        super().__init__(agent_name=agent_name, default_model_id=model_id, config=config)
        self._agent: Final = agent_name
        self._toolsets: Final = toolsets
        self._records_events: Final = records_events

    async def execute(
        self,
        *,
        operation_id: DurableOperationId,
        name: str,
        body: Callable[[], Awaitable[object]],
        cache_key: tuple[object, ...],
        config: None,  # noqa: ARG002
    ) -> object:
        if isinstance(operation_id, EventStreamHandlerId) and not self._records_events:
            return await body()
        # Parallel tools start and end in any order, so the name must say which call this is.
        context = next((each for each in cache_key if isinstance(each, RunContext)), None)
        if context is not None:
            name = checkpoint_name(name, context.tool_call_id or str(context.run_step))
        # A dynamic toolset may turn out to be an MCP server.
        if isinstance(operation_id, ToolsetCallToolId) and operation_id.toolset_kind != "function":
            body = partial(answer_of_tool, body, (context and context.tool_name) or "a tool")
        if (
            isinstance(operation_id, ToolsetCallToolId | ToolsetGetToolsId)
            and operation_id.toolset_kind == "mcp"
            and (server := mcp_toolset(self._toolsets(), operation_id.toolset_id))
        ):
            body = partial(with_live_session, server, body)
        record = partial(record_unit, context)
        if (answers := _answers_of(self._agent)) is None:
            return await record(name, body)
        if context is not None and isinstance(operation_id, ModelRequestId):
            offered = next(each for each in cache_key if isinstance(each, ModelRequestParameters))
            return await answers.request(name, body, record, context.deps, offered)
        if context is not None and isinstance(operation_id, ToolsetCallToolId):
            return await answers.call_tool(name, body, record, context)
        return await answers.other_unit(name, body, record)

    def execution_attempt(self) -> int:
        return fa.step_info().attempt


class Durable(BaseDurabilityCapability[Any]):
    """A capability that records an agent's model requests and tool calls, so that a later attempt
    of the step continues where the agent stopped.

    Create the agent with ``Agent(..., name="support", capabilities=[Durable()])``, and run it in an
    asyncio step. Outside a step, this capability does nothing.

    Args:
        stream: send the model's text to the run's stream ``TEXT`` as it arrives.
        maximum_attempts: after this many failed attempts, the step fails for good, even if its
            retry policy has no limit. 0 leaves the limit to that policy. The count starts again if
            an attempt has recorded a new call before the provider failed.
        models: further models by id, which a run may select.
        event_stream_handler: receives the agent's events. It is not called again for recorded work.
        name: the prefix of the recorded calls; defaults to the agent's name.

    Raises:
        ConfigurationError: ``maximum_attempts`` is not a non-negative integer.
    """

    engine_spec = DurabilityEngineSpec(
        engine_name="flowactor",
        durable_unit_noun="recorded call",
        durable_container_noun="step",
        codec=JSON_CODEC,
        serialization_failure=lambda error: fa.NonRetryableError(str(error)),
        toolset_lifecycles={
            "function": "enter-always",
            "mcp": "enter-in-durable-unit",
            "dynamic": "enter-never",
        },
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        nondeterminism_error_types=(fa.WorkflowMisuse,),
    )

    def __init__(
        self,
        *,
        stream: bool = False,
        maximum_attempts: int = 5,
        models: Mapping[str, Model] | None = None,
        event_stream_handler: EventStreamHandler[Any] | None = None,
        name: str | None = None,
    ) -> None:
        if type(maximum_attempts) is not int or maximum_attempts < 0:
            raise fa.ConfigurationError(
                f"Durable: maximum_attempts is {maximum_attempts!r}, but it must be a non-negative"
                " integer"
            )
        handler = partial(send_text, event_stream_handler) if stream else event_stream_handler
        super().__init__(models=models, event_stream_handler=handler, name=name)
        self.maximum_attempts: Final = maximum_attempts
        self._records_events: Final = event_stream_handler is not None

    @property
    def in_durable_context(self) -> bool:
        """True inside a step."""
        return fa.in_step()

    def get_durable_operation_backend(self) -> _Backend:
        """Called by pydantic-ai."""
        return _Backend(
            self.name,
            self.default_model_id,
            lambda: self.agent.toolsets if self.agent else (),
            records_events=self._records_events,
        )

    def get_default_run_id(self) -> str | None:
        """An id that is the same in all attempts of the step."""
        if not fa.in_step():
            return None
        runs = _runs_here()
        runs.started += 1
        info = fa.step_info()
        scope = checkpoint_scope()
        task = "" if scope is None else scope.task
        return f"{info.idempotency_key}/{task}{runs.started}"

    def get_default_conversation_id(self, run_id: str) -> str | None:
        """An id that is the same in all attempts of the step."""
        return conversation_id_from_run_id(run_id) if fa.in_step() else None

    async def wrap_run(
        self, ctx: RunContext[Any], *, handler: WrapRunHandler
    ) -> AgentRunResult[Any]:
        """Keep recorded work out of traces, and refuse runs that a later attempt could mix up."""
        if not fa.in_step():
            return await handler()
        runs = _runs_here()
        if self.name in runs.active | runs.failed:
            again = "runs again after a failed or cancelled run"
            what = again if self.name in runs.failed else "runs twice at the same time"
            raise fa.WorkflowMisuse(
                f"agent {self.name} {what} in one step, so a later attempt could mix up the two"
                " runs. Use a step for each run, or start each run inside fa.compute with a name"
                " of its own"
            )
        runs.active.add(self.name)
        token = TOOL_CALLS.set({}) if keeps_deps() else None
        try:
            with replay_scope():
                async with finishing_calls(is_tool_call) as calls:
                    return await self._run(ctx, handler, runs, calls)
        except BaseException:
            runs.failed.add(self.name)
            raise
        finally:
            runs.active.discard(self.name)
            if token is not None:
                TOOL_CALLS.reset(token)

    async def _run(
        self, ctx: RunContext[Any], handler: WrapRunHandler, runs: _Runs, calls: FinishingCalls
    ) -> AgentRunResult[Any]:
        step, scope = _WORKFLOW_STEP.get(), checkpoint_scope()
        step = step if step and step.runs is runs else None
        answers = None
        if scope is not None and not scope.is_legacy:
            if runs.records is None:
                records = await read_records(scope)
                if runs.records is None:  # another agent may have been faster
                    runs.records = records
            key = step.key if step else fa.step_info().original_key
            answers = Answers(self.name, scope, runs.records, key)
            await answers.begin(ctx)
        token = _AGENT_RUN.set(_AgentRun(self.name, calls, answers))
        try:
            result = await super().wrap_run(ctx, handler=handler)
        finally:
            _AGENT_RUN.reset(token)
        if answers is not None:
            await answers.end(
                is_deferred=isinstance(result.output, DeferredToolRequests),
                is_only_run=step is not None and step.agent == self.name,
            )
        return result

    async def before_tool_execute(
        self,
        ctx: RunContext[Any],  # noqa: ARG002
        *,
        call: ToolCallPart,
        tool_def: object,  # noqa: ARG002
        args: dict[str, Any],
    ) -> dict[str, Any]:
        """Notice if an approver has replaced the model's arguments."""
        if (answers := _answers_of(self.name)) is not None:
            answers.keys.note_arguments(call.tool_call_id, call.args)
        return args

    async def on_node_run_error(
        self,
        ctx: RunContext[Any],  # noqa: ARG002
        *,
        node: object,  # noqa: ARG002
        error: Exception,
    ) -> NoReturn:
        """Let the running tools finish. The library would swallow a cancellation that arrives while
        ``on_run_error`` waits for them.
        """
        if (run := _AGENT_RUN.get()) is not None and not isinstance(error, RunCancelled):
            await run.calls.finish()
        raise error

    async def on_run_error(
        self,
        ctx: RunContext[Any],  # noqa: ARG002
        *,
        error: BaseException,
    ) -> AgentRunResult[Any]:
        """Decide whether and when the step is retried."""
        # This cannot be done in ``wrap_run``, which is not allowed to replace the error.
        run = _AGENT_RUN.get()
        if run is None or not isinstance(error, Exception) or checkpoint_scope() is None:
            raise error
        if is_graph_signal(error):
            raise error
        if isinstance(error, RunCancelled):
            await run.calls.cancel()
        # A tool's final error must not hide behind the temporary error of a faster tool.
        errors = [error, *await run.calls.finish()]
        final = next((each for each in errors if is_final(each) or not is_retryable(each)), None)
        if run.answers is not None and (final or not is_from_provider(error)):
            await run.answers.fail(error)
        if final is not None:
            advise_retry(final, is_final=True)
            raise final
        await self._plan_retry(error)
        raise error

    async def _plan_retry(self, error: Exception) -> None:
        """Set the delay of the next attempt, or end the step if its attempts are used up."""
        attempt, scope, step = fa.step_info().attempt, checkpoint_scope(), _WORKFLOW_STEP.get()
        is_excusable = is_from_provider(error) and attempt <= _UNCOUNTED_ATTEMPTS_MAX
        progress = await scope.last_progress(includes_this=is_excusable) if scope else 1
        failures = attempt - progress + 1
        if step is None and 0 < self.maximum_attempts <= failures:
            raise fa.NonRetryableError(
                f"agent {self.name} failed in attempt {attempt}, and is not retried because of"
                f" Durable(maximum_attempts={self.maximum_attempts}): {error!r}"
            ) from error
        delay = retry_after(error)
        if not is_excusable or progress == 1:
            advise_retry(error, delay=delay)
        elif step is None or (policy := step.default_policy) is None:
            advise_retry(error, delay=delay, is_counted=failures > 1)
        elif 0 < policy.maximum_attempts <= failures:
            decide_retry(is_retried=False)
        else:
            # The engine cannot start its count again, so apply the policy here.
            backoff = policy.initial_interval * policy.backoff_coefficient ** (failures - 1)
            delay = min(backoff, policy.maximum_interval) if delay is None else delay
            advise_retry(error, delay=delay, is_counted=False)


@contextmanager
def workflow_step(agent: str, default_policy: fa.RetryPolicy | None) -> Iterator[None]:
    """Describe the workflow's step to ``Durable``."""
    key = fa.step_info().original_key
    # A step's key depends on its arguments. In a chat, they contain the earlier answers, which
    # differ after a restore. The identity of the message does not.
    if turn := fa.current_context().get(TURN):
        key = f"{turn}:{key.partition(':')[2]}"
    token = _WORKFLOW_STEP.set(_WorkflowStep(_runs_here(), agent, key, default_policy))
    try:
        with fa.context({TURN: None}):
            yield
    finally:
        _WORKFLOW_STEP.reset(token)
