"""Runs an agent in the step of its workflow, until it has an output or needs approvals."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from types import UnionType
from typing import (
    Any,
    Final,
    Union,
    get_args,
    get_origin,
)

from pydantic_ai import (
    Agent,
    AgentRunResult,
    DeferredToolRequests,
    DeferredToolResults,
    NativeOutput,
    PromptedOutput,
    ToolOutput,
    UsageLimits,
    UserError,
)
from pydantic_ai.messages import (
    ModelMessagesTypeAdapter,
)

import flowactor as fa
from flowactor.ext.pydantic_ai.errors import retry_after
from flowactor.ext.pydantic_ai.interfaces import Prompt
from flowactor.ext.pydantic_ai.units import CHANGES

PendingCall = tuple[str, str, dict[str, Any]]
"""The id, the tool and the arguments of a call that needs approval."""
NEW_DEPS: Final = ("", CHANGES)
"""The id and tool of a last entry that is not a call: it holds the ``deps`` for the next step, if
they have changed. So the step's result has the same type as in the histories of older runs.
"""
MAY_WITHDRAW: Final = ("", "flowactor.withdraw")
"""The id and tool of another such entry, before ``NEW_DEPS``. It lets a chat withdraw these
approvals. That takes a step which older histories lack.
"""


async def run_agent(
    agent: Agent[Any, Any],
    usage_limits: UsageLimits | None,
    prompt: Prompt | None,
    deps: object,
    messages: str,
    answers: dict[str, bool],
) -> tuple[Any, str, list[PendingCall]]:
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
    if DeferredToolRequests not in list(outputs_in(agent.output_type)):
        try:
            return await run(output_type=[agent.output_type, DeferredToolRequests])
        except UserError as error:  # an agent with output validators refuses before it starts
            if "when the agent has output validators" not in str(error):
                raise
    return await run()


def outputs_in(spec: object) -> Iterator[object]:
    """The types and functions in an ``output_type``, without its lists and markers."""
    if isinstance(spec, Sequence):
        for each in spec:
            yield from outputs_in(each)
    elif isinstance(spec, ToolOutput):
        yield from outputs_in(spec.output)
    elif isinstance(spec, NativeOutput | PromptedOutput):
        yield from outputs_in(spec.outputs)
    elif get_origin(spec) in (Union, UnionType):
        yield from outputs_in(get_args(spec))
    else:
        yield type(None) if spec is None else spec
