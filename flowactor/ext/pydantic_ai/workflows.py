"""``agent_workflow`` and ``chat_workflow``: build a workflow type and its step from an agent."""

from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import (
    Any,
    Optional,
    Union,
    cast,
    get_origin,
)

import attrs
from pydantic_ai import (
    Agent,
    DeferredToolRequests,
    UnexpectedModelBehavior,
    UsageLimits,
)
from pydantic_ai.durable_exec import (
    NON_RETRYABLE_ERRORS,
)

import flowactor as fa
from flowactor.ext.pydantic_ai.conversations import chat_class, workflow_class
from flowactor.ext.pydantic_ai.deps import snapshot
from flowactor.ext.pydantic_ai.durable import Durable, workflow_step
from flowactor.ext.pydantic_ai.interfaces import (
    AgentWorkflow,
    Approval,
    ChatWorkflow,
    DepsT,
    OutputT,
    Prompt,
)
from flowactor.ext.pydantic_ai.turns import (
    MAY_WITHDRAW,
    NEW_DEPS,
    PendingCall,
    outputs_in,
    run_agent,
)
from flowactor.ext.pydantic_ai.units import keeps_deps
from flowactor.extending import (
    encode_value,
    offer_steps,
)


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
    outputs = [each for each in outputs_in(agent.output_type) if each is not DeferredToolRequests]
    are_types = all(isinstance(each, type) or get_origin(each) for each in outputs)
    output_hint: Any = Union[tuple(outputs)] if outputs and are_types else Any  # noqa: UP007
    deps_hint: Any = Any if agent.deps_type is object else agent.deps_type

    async def turn(
        prompt: Prompt | None, deps: Any, messages: str, answers: dict[str, bool]
    ) -> tuple[Any, str, list[PendingCall]]:
        before = snapshot(deps) if keeps_deps() else None
        with workflow_step(durable.name, policy if retry is None else None):
            output, messages, calls = await run_agent(
                agent, usage_limits, prompt, deps, messages, answers
            )
        if calls and idle_seconds:
            calls.append((*MAY_WITHDRAW, {}))
        # Changed deps matter only if another step follows: after approvals, or in a chat.
        if (calls or idle_seconds) and before is not None and snapshot(deps) != before:
            stored = encode_value(deps, deps_hint, "the changed deps")
            calls.append((*NEW_DEPS, {"deps": stored}))
        return output, messages, calls

    # Values are stored and validated by their type hints, so put in the agent's own types.
    returned: Any = tuple[Optional[output_hint], str, list[PendingCall]]  # noqa: UP045
    turn.__annotations__ |= {"deps": deps_hint, "return": returned}
    default = fa.RetryPolicy(maximum_attempts=durable.maximum_attempts, repeats_interrupted=True)
    policy = default if retry is None else retry
    if isinstance(policy, fa.RetryPolicy):  # otherwise ``fa.step`` refuses it
        # ``Durable`` judges ``UnexpectedModelBehavior``, because some of its kinds are temporary.
        always_final = (
            each for each in NON_RETRYABLE_ERRORS if each is not UnexpectedModelBehavior
        )
        final = (*policy.non_retryable_error_types, *always_final)
        policy = attrs.evolve(policy, non_retryable_error_types=final)
    step = fa.step(name=name, loop="asyncio", retry=policy, **step_options)(turn)
    cls = workflow_class(step, notify, deps_hint)
    cls = chat_class(cls, idle_seconds) if idle_seconds else cls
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
