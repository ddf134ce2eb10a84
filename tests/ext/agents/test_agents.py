"""Agents of pydantic-ai on a real node, with scripted models."""

import asyncio
import json
import queue
import sys
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

import httpx
import pytest
from fastmcp.client.transports import StdioTransport
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from pydantic import BaseModel
from pydantic_ai import Agent, BinaryContent, CallDeferred, RunContext, ToolOutput, UsageLimits
from pydantic_ai.capabilities import Instrumentation
from pydantic_ai.exceptions import ModelHTTPError
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from pydantic_ai.models.instrumented import InstrumentationSettings
from pydantic_ai.models.test import TestModel

import flowactor as fa
from flowactor.ext.pydantic_ai import TEXT, Approval, Durable, agent_workflow
from flowactor.testing import step_attempt

DONE = Counter()
BROKEN = set()
TOLD = queue.SimpleQueue()
QUICKLY = fa.RetryPolicy(initial_interval=0.001, maximum_attempts=2)


def scripted(*turns):
    """A model that makes the calls of each turn, and then says what the tools have returned."""

    def respond(messages, _):
        turn = sum(message.kind == "response" for message in messages)
        DONE[f"request {turn}"] += 1
        if turn < len(turns):
            return ModelResponse([ToolCallPart(*call) for call in turns[turn]])
        parts = [part for message in messages for part in message.parts]
        said = [str(p.content) for p in parts if p.part_kind in ("tool-return", "user-prompt")]
        return ModelResponse([TextPart(" | ".join(said))])

    async def stream(messages, info):
        for index, part in enumerate(respond(messages, info).parts):
            if isinstance(part, ToolCallPart):
                yield {index: DeltaToolCall(part.tool_name, json.dumps(part.args))}
                continue
            for number, word in enumerate(part.content.split(" ")):
                if number == 2 and fa.step_info().attempt == 1:
                    raise ConnectionError("the stream broke")
                yield word

    return FunctionModel(respond, stream_function=stream)


def agent_of(name, model, **options):
    return Agent(model, name=name, **{"capabilities": [Durable()]} | options)


async def look_up(order: int) -> str:
    """The calls end in the opposite order, and the last one to end fails while it is broken."""
    await asyncio.sleep(0.05 * (order == 1))
    if order == 1 and ("always" in BROKEN or ("once" in BROKEN and fa.step_info().attempt == 1)):
        raise ConnectionError("the shop is down")
    DONE[f"order {order}"] += 1
    return f"tea {order}"


LOOK_UPS = [("look_up", {"order": 1}), ("look_up", {"order": 2})]
shop = agent_of("shop", scripted(LOOK_UPS), tools=[look_up])
talker = agent_of(
    "talker", scripted(LOOK_UPS), tools=[look_up], capabilities=[Durable(stream=True)]
)
clerk = agent_of("clerk", scripted([("refund", {"cents": "1"}), ("refund", {"cents": 2})]))
chat = agent_of("chat", scripted())
remote = agent_of("remote", scripted([("far", {})]))


@clerk.tool_plain(requires_approval=True)
def refund(cents: int) -> str:
    DONE[f"refund {cents}"] += 1
    return "paid"


@remote.tool_plain
def far() -> str:
    raise CallDeferred


@fa.step
def tell(approval: Approval) -> None:
    TOLD.put(approval)


@dataclass
class Customer:
    name: str


class Verdict(BaseModel):
    score: int


judge = agent_of(
    "judge",
    TestModel(custom_output_args={"score": 3}),
    deps_type=Customer,
    output_type=ToolOutput(Verdict),
)


@judge.output_validator
def add_length(context: RunContext[Customer], verdict: Verdict) -> Verdict:
    return Verdict(score=verdict.score + len(context.deps.name))


def overloaded(*_):
    DONE["overloaded"] += 1
    raise ModelHTTPError(429, "model", headers={"retry-after-ms": "1"})


costly = agent_of("costly", FunctionModel(overloaded))


@fa.step(loop="asyncio", retry=fa.RetryPolicy(initial_interval=0.001))
async def own_step() -> str:
    return (await costly.run("hello")).output


MCP_SERVER = """
import json, sys
for message in map(json.loads, sys.stdin):
    results = {
        "initialize": {
            "protocolVersion": message.get("params", {}).get("protocolVersion"),
            "capabilities": {"tools": {}},
            "serverInfo": {"name": "shop", "version": "1"},
        },
        "tools/list": {"tools": [{"name": "draw", "inputSchema": {"type": "object"}}]},
        "tools/call": {"content": [{"type": "text", "text": "drawn"}]},
    }
    answer = {"error": {"code": -32601, "message": "no such method"}}
    if message.get("method") in results:
        answer = {"result": results[message["method"]]}
    if "id" in message:
        print(json.dumps({"jsonrpc": "2.0", "id": message["id"], **answer}), flush=True)
"""


async def count_mcp_call(_context, call, name, arguments):
    DONE["mcp"] += 1
    return await call(name, arguments)


server = StdioTransport(sys.executable, ["-c", MCP_SERVER], keep_alive=False)
with_mcp = agent_of(
    "with_mcp",
    scripted([("draw", {})], LOOK_UPS[:1]),
    tools=[look_up],
    toolsets=[MCPToolset(server, id="lots", process_tool_call=count_mcp_call)],
)

Shop, Talker, WithMcp = (agent_workflow(each, retry=QUICKLY) for each in (shop, talker, with_mcp))
Chat, Costly, Judge, Remote = map(agent_workflow, (chat, costly, judge, remote))
Clerk = agent_workflow(clerk, notify=tell)
Thrifty = agent_workflow(shop, name="thrifty", usage_limits=UsageLimits(request_limit=1))
APP = fa.App([Chat, Clerk, Costly, Judge, Remote, Shop, Talker, Thrifty, WithMcp, own_step])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    data, anywhere = tmp_path_factory.mktemp("node"), "127.0.0.1:0"
    config = fa.NodeConfig(
        data=data, listen=anywhere, bootstrap=True, web=anywhere, api=True, slots=1
    )
    with fa.sync.Node(APP, config) as running:
        yield running


@pytest.fixture(autouse=True)
def fresh():
    DONE.clear()
    BROKEN.clear()


ONCE_EACH = {"request 0": 1, "request 1": 1, "order 1": 1, "order 2": 1}


def test_a_retry_repeats_no_request_and_no_tool_call(node):
    """Parallel calls of one tool keep their own results, which relies on the tool call's id."""
    BROKEN.add("once")
    assert node.client.execute(Shop.run, "hi") == "hi | tea 1 | tea 2"
    assert DONE == ONCE_EACH


def test_a_fork_continues_the_conversation(node):
    """After the attempts are used up, a fork pays for nothing twice."""
    BROKEN.add("always")
    run = node.client.start(Shop.run, "hi")
    assert run.wait(30).status is fa.RunStatus.FAILED
    BROKEN.clear()
    assert run.fork().result(30) == "hi | tea 1 | tea 2"
    assert DONE == ONCE_EACH


def test_tokens_reach_a_browser_as_server_sent_events(node):
    """The stream breaks after two words. The next attempt replaces the text of that request."""
    with httpx.Client(base_url=f"http://{node.web_address}/api", timeout=30) as browser:
        started = browser.post("/workflows/talker/start?id=talk", json={"prompt": "hi"})
        assert started.status_code == 201, started.text
        lines = browser.get("/stream?id=talk&name=text").text.partition("event: end")[0].split("\n")
    pieces = [json.loads(line[6:]) for line in lines if line.startswith("data: ")]
    texts = ["".join(p["text"] for p in pieces if p["attempt"] == attempt) for attempt in (1, 2)]
    assert texts == ["hi|", "hi|tea1|tea2"]
    assert len({piece["request"] for piece in pieces}) == 1
    assert len(list(node.client.get_handle("talk").stream(TEXT))) == len(pieces)


def test_approvals_hold_no_slot(node):
    """The node has one slot, and serves another run meanwhile. A denied call never runs."""
    run = node.client.start(Clerk.run, "hi")
    first, second = TOLD.get(timeout=60), TOLD.get(timeout=60)
    assert run.query(Clerk.approvals) == [first, second]
    assert (first.tool, first.arguments) == ("refund", {"cents": 1})
    assert node.client.execute(Chat.run, "meanwhile") == "meanwhile"
    node.client.resolve(second.token, False)
    assert run.query(Clerk.approvals) == [first]
    node.client.resolve(first.token, True)
    assert run.result(30) == "hi | paid | The tool call was denied."
    assert (DONE["refund 1"], DONE["refund 2"]) == (1, 0)


def test_dependencies_and_output_have_their_types(node):
    """They also do for a caller that sends JSON. Missing dependencies are refused at the start."""
    assert node.client.execute(Judge.run, "rate", Customer("ann")) == Verdict(score=6)
    with httpx.Client(base_url=f"http://{node.web_address}/api/workflows/judge") as http:
        assert "deps" in http.post("/start", json={"prompt": "rate"}).json()["detail"]
        http.post("/start?id=judged", json={"prompt": "rate", "deps": {"name": "bo"}})
        assert http.get("/result?id=judged&wait=30", timeout=40).json()["result"]["score"] == 5


def test_a_run_continues_an_earlier_conversation(node):
    """Messages that are not a conversation fail the run at once."""
    first = node.client.start(Chat.run, "one")
    first.wait(30)
    assert node.client.execute(Chat.run, "two", None, first.query(Chat.messages)) == "one | two"
    with pytest.raises(fa.WorkflowFailed, match="messages must be JSON"):
        node.client.execute(Chat.run, "two", None, "one")


def test_a_prompt_may_contain_files(node):
    """The model receives the same objects, and they stay in the conversation."""
    prompt = ["What is this?", BinaryContent(b"\xff\x00", media_type="application/pdf")]
    first = node.client.start(Chat.run, prompt)
    assert first.result(30) == str(prompt)
    said = node.client.execute(Chat.run, "two", None, first.query(Chat.messages))
    assert said == f"{prompt} | two"


def test_an_mcp_tool_is_called_once(node):
    """A later tool fails the first attempt."""
    BROKEN.add("once")
    assert node.client.execute(WithMcp.run, "hi") == "hi | drawn | tea 1"
    assert (DONE["mcp"], DONE["request 0"]) == (1, 1)


@pytest.mark.parametrize("start", ["workflow", "own step"])
@pytest.mark.usefixtures("_short_waits")
def test_attempts_are_limited_by_default(node, start):
    """Even in a step whose policy has no limit. The workflow waits as long as the provider asks."""
    run = node.client.start(*((Costly.run, "hi") if start == "workflow" else (own_step.run,)))
    with pytest.raises(fa.WorkflowFailed, match="429") as raised:
        run.result(30)
    assert DONE["overloaded"] == 5
    assert ("RetryAfter" in str(raised.value)) == (start == "workflow")


@pytest.mark.parametrize(
    ("workflow", "text"),
    [(Thrifty, "UsageLimitExceeded"), (Remote, "only waits for approvals")],
    ids=["usage limit", "external tool"],
)
def test_errors_that_a_retry_cannot_fix_end_the_run_at_once(node, workflow, text):
    """There is no second attempt."""
    run = node.client.start(workflow.run, "hi")
    with pytest.raises(fa.WorkflowFailed, match=text):
        run.result(30)
    assert "attempt_started" not in [event.kind for event in run.history()]


def test_an_agent_without_the_capability_is_refused():
    """Its tools would run again after a crash."""
    with pytest.raises(fa.ConfigurationError, match=r"capabilities=\[Durable\(\)\]"):
        agent_workflow(Agent(TestModel(), name="plain"))


def test_outside_a_step_the_agent_runs_as_usual():
    """Nothing is recorded, so no cluster is needed."""
    assert asyncio.run(shop.run("hi")).output == "hi | tea 1 | tea 2"


def test_several_runs_in_one_step_keep_their_own_records():
    """They may follow each other, or run concurrently inside ``fa.compute``, but not bare."""

    async def ask(prompt: str) -> tuple[str, str]:
        result = await chat.run(prompt)
        return result.output, result.run_id

    async def body():
        together = await asyncio.gather(*(fa.compute(each, ask, each) for each in "cd"))
        return [await ask("a"), await ask("b"), *together]

    async def bare():
        await asyncio.gather(shop.run("a"), shop.run("b"))

    with step_attempt() as first:
        results = asyncio.run(body())
    with step_attempt(attempt=2, checkpoints=first.checkpoints):
        assert asyncio.run(body()) == results
    assert [output for output, _ in results] == list("abcd")
    assert (len({run_id for _, run_id in results}), DONE["request 0"]) == (4, 4)
    with step_attempt(), pytest.raises(fa.WorkflowMisuse, match="runs twice at the same time"):
        asyncio.run(bare())


def test_a_run_cannot_take_the_place_of_a_failed_run():
    """A later attempt would give its answer to the first prompt. ``fa.compute`` separates them."""

    async def ask(prompt: str) -> str:
        return (await shop.run(prompt)).output

    async def body(run):
        with suppress(ConnectionError):
            yield await run("ann")
        BROKEN.clear()
        yield await run("bob")

    async def answers(run):
        return [answer[:3] async for answer in body(run)]

    def separately(prompt):
        return fa.compute(prompt, ask, prompt)

    BROKEN.add("always")
    with step_attempt(), pytest.raises(fa.WorkflowMisuse, match="after a failed"):
        asyncio.run(answers(ask))
    BROKEN.add("always")
    with step_attempt() as first:
        assert asyncio.run(answers(separately)) == ["bob"]
    with step_attempt(attempt=2, checkpoints=first.checkpoints):
        assert asyncio.run(answers(separately)) == ["ann", "bob"]


def test_recorded_requests_are_not_traced_again():
    """Otherwise their tokens would be counted twice."""
    spans, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    tracing = Instrumentation(InstrumentationSettings(tracer_provider=provider))
    agent = agent_of("traced", scripted(), capabilities=[tracing, Durable()])
    with step_attempt() as first:
        asyncio.run(agent.run("hi"))
    with step_attempt(attempt=2, checkpoints=first.checkpoints):
        asyncio.run(agent.run("hi"))
    assert sum(span.name.startswith("chat") for span in spans.get_finished_spans()) == 1


def test_a_handler_of_events_works_beside_the_stream():
    """It sees each event once, although the step has two attempts."""
    seen = []

    async def handler(_, events):
        seen.extend([event.event_kind async for event in events])

    durable = Durable(stream=True, event_stream_handler=handler)
    agent = agent_of("handled", scripted(LOOK_UPS), tools=[look_up], capabilities=[durable])
    with step_attempt(attempt=2) as first:
        asyncio.run(agent.run("hi"))
    with step_attempt(attempt=3, checkpoints=first.checkpoints) as second:
        asyncio.run(agent.run("hi"))
    assert seen.count("function_tool_call") == 2
    assert "".join(piece.text for piece in first.sent(TEXT)) == "hi|tea1|tea2"
    assert not second.sent(TEXT)
