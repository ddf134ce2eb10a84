"""Durable agents with pydantic-ai: each model request and tool call is recorded once.

``Durable`` turns these calls into checkpoints of the step (``fa.compute``). ``agent_workflow``
builds a workflow around an agent, which waits for approvals between its steps.

Parallel tool calls start in any order, so the name of a checkpoint includes its tool call id. That
id comes from ``cache_key``, which the library calls opaque, so a test depends on it. A step never
waits for a person: it returns the pending calls, and the workflow waits for one promise per call.

The library calls each model request or tool call a *durable unit*, and passes it to
``_Backend.execute``. A retry runs the agent from its beginning, and recorded units return their
results without being executed. Tools may also change ``deps``, the user's object that they all
receive, so ``_ToolCalls`` records and repeats these changes. The names and contents of checkpoints
are stored in histories, and must stay compatible.

``agent_answers`` keeps changed code from repeating a tool call, ``agent_keys`` gives the calls
their idempotency keys, and ``agent_errors`` says which errors are retried.
"""

from flowactor.ext.extras import require

require("pydantic-ai", "pydantic_ai")

import weakref
from collections.abc import AsyncIterable, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from types import UnionType
from typing import (
    Any,
    Final,
    Generic,
    NoReturn,
    Optional,
    TypeGuard,
    TypeVar,
    Union,
    cast,
    get_args,
    get_origin,
)

import attrs
from pydantic_ai import (
    Agent,
    AgentRunResult,
    DeferredToolRequests,
    DeferredToolResults,
    NativeOutput,
    PromptedOutput,
    RunContext,
    ToolOutput,
    UsageLimits,
    UserError,
)
from pydantic_ai.agent import EventStreamHandler
from pydantic_ai.capabilities import WrapRunHandler
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    NON_RETRYABLE_ERRORS,
    BaseDurabilityCapability,
    DurabilityEngineSpec,
    DurableOperationId,
    EventStreamHandlerId,
    JournalCallableOperationBackend,
    ModelRequestId,
    RoleBasedOperationConfig,
    ToolsetCallToolId,
    conversation_id_from_run_id,
    record_durable_unit,
    replay_scope,
)
from pydantic_ai.exceptions import RunCancelled
from pydantic_ai.messages import (
    AgentStreamEvent,
    ModelMessagesTypeAdapter,
    ModelResponse,
    PartDeltaEvent,
    PartStartEvent,
    TextPart,
    TextPartDelta,
    ToolCallPart,
    UserContent,
)
from pydantic_ai.models import Model, ModelRequestParameters

import flowactor as fa
from flowactor.ext.agent_answers import Answers, Body
from flowactor.ext.agent_deps import DepsSnapshot, apply_changes, changes, encode_changes, snapshot
from flowactor.ext.agent_errors import is_final, is_from_provider, retry_after
from flowactor.ext.agent_records import AgentRecords, is_tool_call, read_records
from flowactor.extending import (
    FinishingCalls,
    advise_retry,
    checkpoint_scope,
    decide_retry,
    decode_value,
    encode_value,
    finishing_calls,
    handler_identity,
    is_retryable,
    offer_steps,
)

__all__ = [
    "TEXT",
    "AgentWorkflow",
    "Approval",
    "ChatWorkflow",
    "Durable",
    "Text",
    "TurnStopped",
    "agent_workflow",
    "chat_workflow",
]

DepsT = TypeVar("DepsT")
OutputT = TypeVar("OutputT")
_Prompt = str | Sequence[UserContent]

_UNCOUNTED_ATTEMPTS_MAX: Final = 100
"""Later attempts always count. A step with random checkpoint names always seems to advance."""
_TURN: Final = "flowactor.turn"
"""The name in ``fa.context`` under which a chat tells its step which message it answers."""
_CHANGES: Final = "flowactor.deps"
"""The key in a recorded tool result that holds the changes to ``deps``."""


@dataclass(frozen=True)
class Text:
    """A piece of the model's answer.

    Attributes:
        request: identifies the model request. It is the same in all attempts.
        attempt: the attempt of the step. If a request is repeated after a crash, discard the pieces
            that it sent in earlier attempts.
        text: the new text.
    """

    request: str
    attempt: int
    text: str


TEXT: Final = fa.Stream("text", Text)
"""The stream to which ``Durable(stream=True)`` sends the model's text."""


# -- agents inside a step -------------------------------------------------------------------------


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


def _keeps_deps() -> bool:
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


class _ToolCalls:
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
        self._call_ids: Final = (
            [call.tool_call_id for call in response.tool_calls] if response else []
        )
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
        results: list[object] = []
        for call_id in self._call_ids:
            # Peek at the result that an earlier attempt recorded for this call. The suffix must
            # match the name that ``_Backend.execute`` gives to its checkpoint.
            results += self._scope.upcoming(f":{call_id}")
        records = [each[_CHANGES] for each in results if _has_changes(each)]
        for record in sorted(records, key=lambda record: record["number"]):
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
        return {_CHANGES: record, "result": result}


def _has_changes(recorded: object) -> TypeGuard[dict[str, Any]]:
    return isinstance(recorded, dict) and _CHANGES in recorded


_TOOL_CALLS: Final = ContextVar[dict[int, _ToolCalls]]("tool_calls")
"""The tool calls of the current agent run, by the number of the model request."""


def _tool_calls(context: RunContext[Any] | None) -> _ToolCalls | None:
    """Return the tracker for the model response that has asked for this tool call. None if the unit
    is not a tool call, or if there are no ``deps`` to record.
    """
    known = _TOOL_CALLS.get(None)
    if known is None or context is None or context.deps is None or not context.tool_call_id:
        return None
    if context.run_step not in known:
        responses = (each for each in reversed(context.messages) if isinstance(each, ModelResponse))
        known.clear()
        known[context.run_step] = _ToolCalls(context, next(responses, None))
    return known[context.run_step]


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


async def _record(context: RunContext[Any] | None, name: str, body: Body) -> object:
    """Return a unit's recorded result, or execute it. Either way, ``deps`` gets its changes."""
    calls = _tool_calls(context)
    if calls is not None:
        calls.restore()
    unit = _Unit(body if calls is None else partial(calls.execute, name, body))
    result = await fa.compute(name, unit.execute, context and context.prompt)
    record_durable_unit(executed=unit.was_executed)
    return result["result"] if calls is not None and _has_changes(result) else result


class _Backend(JournalCallableOperationBackend[None]):
    """Executes each of the library's durable units as one ``fa.compute``."""

    def __init__(self, agent_name: str, model_id: str | None, *, records_events: bool) -> None:
        config = RoleBasedOperationConfig(model=None, event=None, capability=None, tool=None)
        super().__init__(agent_name=agent_name, default_model_id=model_id, config=config)
        self._agent: Final = agent_name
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
            name = f"{name}:{context.tool_call_id or context.run_step}"
        record = partial(_record, context)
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


async def _send_text(
    handler: EventStreamHandler[Any] | None,
    context: RunContext[Any],
    events: AsyncIterable[AgentStreamEvent],
) -> None:
    """Send the text in these events to ``TEXT``, and pass all of them on to the user's handler."""

    async def passing() -> AsyncIterable[AgentStreamEvent]:
        async for event in events:
            if (text := _text_in(event)) and fa.in_step():
                info = fa.step_info()  # its key names the model request
                branch_path, _, _ = info.step
                scope = ".".join(map(str, branch_path))
                # The part of the key after its first slash names the call within its branch.
                request = f"{scope}/{info.idempotency_key.partition('/')[2]}"
                TEXT.send(Text(request, info.attempt, text))
            yield event

    passed = passing()
    if handler is not None:
        await handler(context, passed)
    # Consume the events that the handler has left, so that all text is sent.
    async for _ in passed:
        pass


def _text_in(event: AgentStreamEvent) -> str:
    if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart):
        return event.part.content
    if isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta):
        return event.delta.content_delta
    return ""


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
        handler = partial(_send_text, event_stream_handler) if stream else event_stream_handler
        super().__init__(models=models, event_stream_handler=handler, name=name)
        self.maximum_attempts: Final = maximum_attempts
        self._records_events: Final = event_stream_handler is not None

    @property
    def in_durable_context(self) -> bool:
        """True inside a step."""
        return fa.in_step()

    def get_durable_operation_backend(self) -> _Backend:
        """Called by pydantic-ai."""
        return _Backend(self.name, self.default_model_id, records_events=self._records_events)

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
        token = _TOOL_CALLS.set({}) if _keeps_deps() else None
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
                _TOOL_CALLS.reset(token)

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


# -- a workflow around an agent -------------------------------------------------------------------


@dataclass(frozen=True)
class Approval:
    """A tool call that waits for a person. Answer it with ``client.resolve(token, True)``, or deny
    it with False.

    Attributes:
        token: the token of the promise.
        tool: the name of the tool.
        arguments: the arguments that the tool would receive.
    """

    token: str
    tool: str
    arguments: dict[str, Any]


class TurnStopped(Exception):
    """The error of a chat's ``say`` whose turn was ended by ``stop``."""


class AgentWorkflow(Generic[DepsT, OutputT]):
    """The interface of the workflow types that ``agent_workflow`` returns."""

    async def run(self, prompt: _Prompt, deps: DepsT | None = None, messages: str = "") -> OutputT:
        """Run the agent and return its output.

        Args:
            prompt: the user's prompt: a string, or a list of strings, images and other files.
            deps: the agent's dependencies. They are stored, so they must be data.
            messages: the earlier conversation, as the query ``messages`` returns it.
        """
        raise NotImplementedError

    def approvals(self) -> list[Approval]:
        """Query: the tool calls that wait for a person."""
        raise NotImplementedError

    def messages(self) -> str:
        """Query: the conversation in pydantic-ai's JSON format, as of the last finished step."""
        raise NotImplementedError


class ChatWorkflow(Generic[DepsT, OutputT]):
    """The interface of the workflow types that ``chat_workflow`` returns."""

    async def run(self, deps: DepsT | None = None, messages: str = "") -> None:
        """Answer prompts until the chat is idle. The arguments are as in ``AgentWorkflow``."""
        raise NotImplementedError

    async def say(self, prompt: _Prompt) -> OutputT:
        """Update: return the agent's output. If it fails, the conversation stays as it was."""
        raise NotImplementedError

    async def stop(self) -> bool:
        """Update: cancel the current turn, whose ``say`` fails with ``TurnStopped``. The earlier
        turns and their ``deps`` are kept. Returns False if no turn was in progress.
        """
        raise NotImplementedError

    def approvals(self) -> list[Approval]:
        """Query: the tool calls that wait for a person."""
        raise NotImplementedError

    def messages(self) -> str:
        """Query: the conversation in pydantic-ai's JSON format, as of the last finished step."""
        raise NotImplementedError


_TURNS_IN_HISTORY: Final = 100
"""A chat then continues as new, because a replay reads the whole conversation for each turn."""

_Call = tuple[str, str, dict[str, Any]]
"""The id, the tool and the arguments of a call that needs approval."""
_NEW_DEPS: Final = ("", _CHANGES)
"""The id and tool of a last entry that is not a call: it holds the ``deps`` for the next step, if
they have changed. So the step's result has the same type as in the histories of older runs.
"""


def agent_workflow(
    agent: Agent[DepsT, OutputT],
    *,
    name: str | None = None,
    version: int = 1,
    notify: Callable[[Approval], Awaitable[object]] | None = None,
    usage_limits: UsageLimits | None = None,
    retry: fa.RetryPolicy | None = None,
    **step_options: Any,
) -> type[AgentWorkflow[DepsT, OutputT]]:
    """Build a workflow type that runs an agent.

    The agent runs in a step until it has an answer or needs approvals. While the workflow waits for
    them, no step is running. Then another step continues the conversation.

    Args:
        agent: an agent with the capability ``Durable``.
        name: the name of the workflow type and its step; defaults to the agent's name.
        version: the version of the workflow type.
        notify: a step that is called with each new ``Approval``, for example to send an email.
        usage_limits: pydantic-ai's limits. They apply to each step.
        retry: the step's retry policy. By default, it has the ``maximum_attempts`` of ``Durable``.
            Errors that a retry cannot fix, such as an exceeded usage limit, are never retried.
        step_options: further options of ``fa.step``, such as ``start_to_close`` or ``on``.

    Raises:
        ConfigurationError: the agent lacks ``Durable``, or an option is invalid.
    """
    options = (name, version, notify, usage_limits, retry, step_options)
    return cast("type[AgentWorkflow[DepsT, OutputT]]", _build(agent, None, *options))


def chat_workflow(
    agent: Agent[DepsT, OutputT],
    *,
    idle_timeout: float | timedelta = timedelta(days=30),
    name: str | None = None,
    version: int = 1,
    notify: Callable[[Approval], Awaitable[object]] | None = None,
    usage_limits: UsageLimits | None = None,
    retry: fa.RetryPolicy | None = None,
    **step_options: Any,
) -> type[ChatWorkflow[DepsT, OutputT]]:
    """Build a workflow type whose runs each hold a whole conversation with an agent.

    Such a run stores only what is new in each turn. It ends when it has had no prompt for
    ``idle_timeout`` seconds. ``name`` defaults to the agent's name followed by ``_chat``. The other
    arguments and the errors are as in ``agent_workflow``.
    """
    seconds = idle_timeout.total_seconds() if isinstance(idle_timeout, timedelta) else idle_timeout
    if type(seconds) not in (int, float) or not seconds > 0:
        raise fa.ConfigurationError(
            f"chat_workflow: idle_timeout is {idle_timeout!r}, but it must be a positive duration"
        )
    options = (name, version, notify, usage_limits, retry, step_options)
    return cast("type[ChatWorkflow[DepsT, OutputT]]", _build(agent, seconds, *options))


def _build(
    agent: Agent[Any, Any],
    idle_seconds: float | None,
    name: str | None,
    version: int,
    notify: Callable[[Approval], Awaitable[object]] | None,
    usage_limits: UsageLimits | None,
    retry: fa.RetryPolicy | None,
    step_options: dict[str, Any],
) -> object:
    """The workflow type. It is a chat if it has ``idle_seconds``."""
    durable = Durable.from_agent(agent)
    if durable is None:
        raise fa.ConfigurationError(
            "agent_workflow needs an agent whose calls are recorded: create it with"
            ' Agent(..., name="support", capabilities=[Durable()])'
        )
    name = name or (f"{durable.name}_chat" if idle_seconds else durable.name)
    outputs = [each for each in _outputs_in(agent.output_type) if each is not DeferredToolRequests]
    are_types = all(isinstance(each, type) or get_origin(each) for each in outputs)
    output_hint: Any = Union[tuple(outputs)] if outputs and are_types else Any  # noqa: UP007
    deps_hint: Any = Any if agent.deps_type is object else agent.deps_type

    async def turn(
        prompt: _Prompt | None, deps: Any, messages: str, answers: dict[str, bool]
    ) -> tuple[Any, str, list[_Call]]:
        before = snapshot(deps) if _keeps_deps() else None
        with _workflow_step(durable.name, policy if retry is None else None):
            output, messages, calls = await _run_agent(
                agent, usage_limits, prompt, deps, messages, answers
            )
        # Changed deps matter only if another step follows: after approvals, or in a chat.
        if (calls or idle_seconds) and before is not None and snapshot(deps) != before:
            stored = encode_value(deps, deps_hint, "the changed deps")
            calls.append((*_NEW_DEPS, {"deps": stored}))
        return output, messages, calls

    # Values are stored and validated by their type hints, so put in the agent's own types.
    returned: Any = tuple[Optional[output_hint], str, list[_Call]]  # noqa: UP045
    turn.__annotations__ |= {"deps": deps_hint, "return": returned}
    policy = fa.RetryPolicy(maximum_attempts=durable.maximum_attempts) if retry is None else retry
    if isinstance(policy, fa.RetryPolicy):  # otherwise ``fa.step`` refuses it
        final = (*policy.non_retryable_error_types, *NON_RETRYABLE_ERRORS)
        policy = attrs.evolve(policy, non_retryable_error_types=final)
    step = fa.step(name=name, loop="asyncio", retry=policy, **step_options)(turn)
    cls = _workflow_class(step, notify, deps_hint)
    cls = _chat_class(cls, idle_seconds) if idle_seconds else cls
    cls.run.__annotations__["deps"] = deps_hint
    answering_method = cls.say if idle_seconds else cls.run
    answering_method.__annotations__["return"] = output_hint
    if deps_hint not in (Any, type(None)):
        # Keep only the default of ``messages``.
        cls.run.__defaults__ = ("",)  # a start without dependencies is refused
    if idle_seconds:
        cls.say = fa.update(cls.say)
    workflow = fa.workflow(name=name, version=version)(cls)
    if step.on:
        offer_steps(workflow, step)
    return workflow


@contextmanager
def _workflow_step(agent: str, default_policy: fa.RetryPolicy | None) -> Iterator[None]:
    """Describe the workflow's step to ``Durable``."""
    key = fa.step_info().original_key
    # A step's key depends on its arguments. In a chat, they contain the earlier answers, which
    # differ after a restore. The identity of the message does not.
    if turn := fa.current_context().get(_TURN):
        key = f"{turn}:{key.partition(':')[2]}"
    token = _WORKFLOW_STEP.set(_WorkflowStep(_runs_here(), agent, key, default_policy))
    try:
        with fa.context({_TURN: None}):
            yield
    finally:
        _WORKFLOW_STEP.reset(token)


def _workflow_class(
    turn: Callable[..., Awaitable[tuple[Any, str, list[_Call]]]],
    notify: Callable[[Approval], Awaitable[object]] | None,
    deps_hint: Any,
) -> Any:
    """Create the class behind ``AgentWorkflow``. ``turn`` is the step that runs the agent until it
    has an output or needs approvals.
    """

    class AgentRun:
        def __init__(self) -> None:
            self.conversation = ""
            self.asked: list[tuple[fa.Promise[bool], Approval]] = []

        async def run(self, prompt: _Prompt, deps: Any = None, messages: str = "") -> Any:
            self.conversation = messages
            output, _ = await self._converse(prompt, deps)
            return output

        async def _converse(
            self, prompt: _Prompt, deps: Any, message: str | None = None
        ) -> tuple[Any, Any]:
            """Return the output and the new ``deps``. ``message`` identifies a turn of a chat."""
            with fa.context({_TURN: message}):
                output, self.conversation, calls = await turn(prompt, deps, self.conversation, {})
            while True:
                # The last entry may carry changed deps instead of a call; see ``_NEW_DEPS``.
                if calls and calls[-1][:2] == _NEW_DEPS:
                    deps = decode_value(calls.pop()[2]["deps"], deps_hint, "deps")
                if not calls:
                    return output, deps
                self.asked = [_ask(call) for call in calls]
                for _, approval in self.asked:
                    if notify is not None:
                        await notify(approval)
                answers = {
                    call_id: await promise.wait()
                    for (call_id, _, _), (promise, _) in zip(calls, self.asked, strict=True)
                }
                output, self.conversation, calls = await turn(
                    None, deps, self.conversation, answers
                )

        @fa.query
        def approvals(self) -> list[Approval]:
            """The tool calls that wait for a person."""
            return [approval for promise, approval in self.asked if not promise.done]

        @fa.query
        def messages(self) -> str:
            """The conversation in pydantic-ai's JSON format."""
            return self.conversation

    return AgentRun


def _chat_class(agent_run: Any, idle_seconds: float) -> Any:
    """Create the class behind ``ChatWorkflow``, as a subclass of ``_workflow_class``'s result."""

    class Chat(agent_run):  # type: ignore[misc]
        def __init__(self) -> None:
            super().__init__()
            self.deps: Any = None
            self.has_begun = False
            # How many calls of ``say`` have begun, and how many have ended, even with an error.
            self.prompts = 0
            self.answers = 0
            self.one_at_a_time = fa.Lock()
            self.turn: fa.CancelScope | None = None

        async def run(self, deps: Any = None, messages: str = "") -> None:
            self.deps = deps
            self.conversation = messages
            self.has_begun = True
            while await fa.wait_condition(partial(self._has_prompt, self.answers), idle_seconds):
                await fa.wait_condition(lambda: self.answers == self.prompts)
                if self.answers >= _TURNS_IN_HISTORY:
                    fa.continue_as_new(self.run, self.deps, self.conversation)

        def _has_prompt(self, answered: int) -> bool:
            return self.prompts > answered

        async def say(self, prompt: _Prompt) -> Any:
            self.prompts += 1
            async with self.one_at_a_time:
                await fa.wait_condition(lambda: self.has_begun)
                before = self.conversation
                try:
                    output, self.deps = await self._take_turn(prompt)
                except Exception:
                    self.conversation, self.asked = before, list[Any]()
                    raise
                finally:
                    self.answers += 1
            return output

        async def _take_turn(self, prompt: _Prompt) -> Any:
            try:
                with fa.CancelScope() as self.turn:
                    return await self._converse(prompt, self.deps, handler_identity())
            finally:
                self.turn = None
            raise TurnStopped("the turn was stopped")

        @fa.update
        async def stop(self) -> bool:
            """Cancel the current turn, and keep the earlier ones."""
            if self.turn is None:
                return False
            self.turn.cancel()
            return True

    return Chat


def _ask(call: _Call) -> tuple[fa.Promise[bool], Approval]:
    promise = fa.promise(bool)
    _, tool, arguments = call
    return promise, Approval(promise.token, tool, arguments)


async def _run_agent(
    agent: Agent[Any, Any],
    usage_limits: UsageLimits | None,
    prompt: _Prompt | None,
    deps: object,
    messages: str,
    answers: dict[str, bool],
) -> tuple[Any, str, list[_Call]]:
    """Return the output, the conversation, and the calls that need approval, if any."""
    try:
        history = ModelMessagesTypeAdapter.validate_json(messages or "[]")
    except ValueError as error:
        raise fa.InvalidInput(
            f"messages must be JSON from the query messages or all_messages_json(): {error}"
        ) from None
    run = partial(
        agent.run,
        prompt,
        deps=deps,
        message_history=history,
        deferred_tool_results=DeferredToolResults(approvals={**answers}) if answers else None,
        usage_limits=usage_limits,
    )
    try:
        result = await _with_deferred_calls(agent, run)
    except Exception as error:
        seconds = retry_after(error)
        if seconds is not None and not isinstance(error, fa.NonRetryableError | ExceptionGroup):
            raise fa.RetryAfter(seconds, str(error)) from error
        raise
    output = result.output
    conversation = result.all_messages_json().decode()
    if not isinstance(output, DeferredToolRequests):
        return output, conversation, []
    if output.calls:
        raise fa.NonRetryableError(
            f"tool {output.calls[0].tool_name} was deferred to an external system, but"
            " agent_workflow only waits for approvals. Call the agent from a step of your own"
            " workflow, and wait for the tool's result there"
        )
    validated = output.validated_args
    calls = [
        (call.tool_call_id, call.tool_name, validated.get(call.tool_call_id, call.args_as_dict()))
        for call in output.approvals
    ]
    return None, conversation, calls


async def _with_deferred_calls(
    agent: Agent[Any, Any], run: Callable[..., Awaitable[AgentRunResult[Any]]]
) -> AgentRunResult[Any]:
    """Let the run end with calls that need approval, even if the agent does not declare that."""
    if DeferredToolRequests not in list(_outputs_in(agent.output_type)):
        try:
            return await run(output_type=[agent.output_type, DeferredToolRequests])
        except UserError as error:  # an agent with output validators refuses before it starts
            if "when the agent has output validators" not in str(error):
                raise
    return await run()


def _outputs_in(spec: object) -> Iterator[object]:
    """The types and functions in an ``output_type``, without its lists and markers."""
    if isinstance(spec, Sequence):
        for each in spec:
            yield from _outputs_in(each)
    elif isinstance(spec, ToolOutput):
        yield from _outputs_in(spec.output)
    elif isinstance(spec, NativeOutput | PromptedOutput):
        yield from _outputs_in(spec.outputs)
    elif get_origin(spec) in (Union, UnionType):
        yield from _outputs_in(get_args(spec))
    else:
        yield type(None) if spec is None else spec
