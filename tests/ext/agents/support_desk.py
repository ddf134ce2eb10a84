"""An agent with parallel tools, a tool that fails, an approval and streamed text."""

import asyncio
import json
from collections import Counter
from dataclasses import dataclass

from pydantic_ai import Agent, DeferredToolRequests, ModelRetry, RunContext
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

import flowactor as fa
from flowactor.ext.pydantic_ai import Durable, agent_workflow, chat_workflow

FAILURES: Counter[str] = Counter()
"""How often the carrier and the model will fail."""
ANSWER = "Dear Ada, your <lamp> broke on its way. " + "We are very sorry. " * 6 + "It is refunded."
_SCRIPT = (
    ("Let me check.", [("find_order", {"order": 17}), ("track_parcel", {"code": "DHL-4"})]),
    ("", [("find_order", {"order": 99})]),
    ("", [("refund", {"order": 17, "cents": 4500})]),
    (ANSWER, []),
)


@dataclass
class Desk:
    lookups: int = 0


def _call_id(number: int) -> str:
    """Like some providers, it uses the same ids in every response. Some are too long for a name."""
    return f"call/{number}" + "signature" * 200 * (number == 0)


def _fail_if_due(name: str) -> None:
    if FAILURES[name] > 0:
        FAILURES[name] -= 1
        raise ConnectionError(f"the {name} is unreachable")


def _next_turn(messages):
    return _SCRIPT[sum(message.kind == "response" for message in messages) % len(_SCRIPT)]


async def _answer(messages, _info):
    text, calls = _next_turn(messages)
    parts = [ToolCallPart(*call, _call_id(number)) for number, call in enumerate(calls)]
    return ModelResponse([TextPart(text), *parts] if text else parts)


async def _stream(messages, _info):
    text, calls = _next_turn(messages)
    for word in text.split():
        yield f"{word} "
        if word == "broke":
            await asyncio.sleep(0.05)
            _fail_if_due("model")
    for number, (name, arguments) in enumerate(calls):
        yield {number: DeltaToolCall(name, json.dumps(arguments), tool_call_id=_call_id(number))}


def desk_app(*, stream: bool) -> fa.App:
    agent = Agent(
        FunctionModel(_answer, stream_function=_stream, model_name="scripted"),
        name="drafter",
        deps_type=Desk,
        output_type=[str, DeferredToolRequests],
        capabilities=[Durable(stream=stream)],
    )

    @agent.tool
    async def find_order(context: RunContext[Desk], order: int) -> dict[str, object]:
        if order != 17:
            context.deps.lookups += 1
            raise ModelRetry("there is no such order")
        return {"item": "lamp", "cents": 4500}

    @agent.tool_plain
    async def track_parcel(code: str) -> str:
        await asyncio.sleep(0.05)
        _fail_if_due("carrier")
        return f"{code} was damaged"

    @agent.tool_plain(requires_approval=True)
    async def refund(order: int, cents: int) -> str:
        return f"refunded {cents} cents for order {order}"

    retry = fa.RetryPolicy(initial_interval=0.05, maximum_attempts=2)
    return fa.App([agent_workflow(agent, retry=retry), chat_workflow(agent, retry=retry)])
