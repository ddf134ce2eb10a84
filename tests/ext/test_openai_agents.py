"""The example for the OpenAI Agents SDK, with the SDK's real client and a mock server."""

import asyncio
import json
import runpy
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from agents import Agent, OpenAIResponsesModel, RunConfig, Runner, UserError, function_tool
from agents.testing import ScriptedModel, assistant_message, function_call
from openai import AsyncOpenAI, InternalServerError

import flowactor as fa
from flowactor.extending import finishing_calls
from flowactor.testing import step_attempt
from tests.docs.blocks import DOCS, save_files

CALLS = [
    {"type": "function_call", "name": "refund", "call_id": f"c{n}", "arguments": f'{{"order":{n}}}'}
    for n in (1, 2)
]
TEXT = {"type": "output_text", "text": "refunded", "annotations": []}
ANSWER = {"type": "message", "id": "m", "role": "assistant", "status": "completed"}


@pytest.fixture
def recorded(tmp_path):
    save_files(DOCS / "integrations/openai_agents.md", tmp_path)
    return runpy.run_path(str(tmp_path / "recorded_agents.py"))["recorded"]


@pytest.fixture
def server():
    """Asks for two refunds, fails once, and then answers."""
    outputs = [CALLS, None, [ANSWER | {"content": [TEXT]}]]

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            mock.requests.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            output = outputs.pop(0)
            self.send_response(200 if output else 500)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps({"id": "r", "output": output}).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as mock:
        mock.requests = []
        threading.Thread(target=mock.serve_forever, args=(0.02,)).start()
        yield mock
        mock.shutdown()


def test_a_retry_repeats_only_the_failed_request(recorded, server, caplog):
    """Parallel tools run once with keys of their own, and the model gets the same input again."""
    keys, second_is_done = [], asyncio.Event()

    @function_tool
    async def refund(order: int) -> str:
        if order == 1:
            await second_is_done.wait()
        second_is_done.set()
        keys.append(fa.step_info().idempotency_key)
        return f"refund {order}"

    async def run():
        url = f"http://127.0.0.1:{server.server_port}"
        async with AsyncOpenAI(base_url=url, api_key="test", max_retries=0) as client:
            agent = Agent(name="support", model=OpenAIResponsesModel("m", client), tools=[refund])
            config = RunConfig(tracing_disabled=True)
            return (await Runner.run(recorded(agent), "refund", run_config=config)).final_output

    with step_attempt() as first, pytest.raises(InternalServerError):
        asyncio.run(run())
    with step_attempt(attempt=2, checkpoints=first.checkpoints):
        assert asyncio.run(run()) == "refunded"
    _, failed, repeated = server.requests
    assert failed == repeated
    assert [item["output"] for item in repeated["input"][-2:]] == ["refund 1", "refund 2"]
    assert len(set(keys)) == len(keys) == 2
    assert "other arguments" not in caplog.text


async def run_tools(recorded, *tools):
    calls = [function_call(tool.name, {}, call_id=tool.name) for tool in tools]
    model = ScriptedModel([calls, [assistant_message("done")]])
    agent = recorded(Agent(name="support", model=model, tools=list(tools)))
    async with finishing_calls():
        await Runner.run(agent, "go", run_config=RunConfig(tracing_disabled=True))


@pytest.mark.parametrize("timeout", [None, 60])
def test_a_final_error_stays_final_and_lets_its_sibling_finish(recorded, timeout):
    """The refund takes longer than the SDK waits for a cancelled tool."""
    has_begun = asyncio.Event()

    @function_tool(timeout=timeout)
    async def refund() -> str:
        has_begun.set()
        await asyncio.sleep(0.5)
        return "refunded"

    @function_tool(failure_error_function=None)
    async def charge() -> str:
        await has_begun.wait()
        raise fa.NonRetryableError("declined")

    with step_attempt() as step, pytest.raises(fa.NonRetryableError, match="declined"):
        asyncio.run(run_tools(recorded, refund, charge))
    assert step.checkpoints["refund refund"] == "refunded"


def test_the_timeout_of_a_tool_is_recorded(recorded):
    """The model has been told of it, so a retry must not call the tool again."""

    @function_tool(timeout=0.01)
    async def search() -> None:
        await asyncio.sleep(600)

    with step_attempt() as step:
        asyncio.run(run_tools(recorded, search))
    assert "timed out" in step.checkpoints["search search"]


def test_what_is_not_recorded_is_refused(recorded):
    """An agent with handoffs would repeat the other agent's calls."""
    with pytest.raises(ValueError, match="handoffs and MCP servers are not recorded"):
        recorded(Agent(name="triage", handoffs=[Agent(name="support")]))


@pytest.mark.parametrize("model", ["gpt-5", None])
def test_the_name_of_a_model_is_refused(recorded, model):
    """The prompts would go to the default provider, even if the run has chosen another one."""
    with pytest.raises(ValueError, match="pass a model object"):
        recorded(Agent(name="support", model=model))


def test_no_tool_runs_for_a_model_that_is_not_recorded(recorded):
    """A retry would ask that model again, and repeat its calls under new keys."""
    refunds = []

    @function_tool
    def refund() -> None:
        refunds.append("refund")

    call = function_call("refund", {}, call_id="call-1")
    model = ScriptedModel([[call], [assistant_message("done")]])
    agent = recorded(Agent(name="support", model=model, tools=[refund]))
    config = RunConfig(model=model, tracing_disabled=True)
    with step_attempt(), pytest.raises(fa.NonRetryableError, match="set the model on the agent"):
        asyncio.run(Runner.run(agent, "go", run_config=config))
    assert refunds == []


def test_a_failed_call_is_repeated_with_its_key(recorded):
    """The model is not told of the error, because it would ask for a second refund."""
    keys = []

    @function_tool
    def refund() -> str:
        keys.append(fa.step_info().idempotency_key)
        if len(keys) == 1:
            raise ConnectionError("the answer was lost")
        return "refunded"

    with step_attempt() as first, pytest.raises(UserError, match="the answer was lost"):
        asyncio.run(run_tools(recorded, refund))
    with step_attempt(attempt=2, checkpoints=first.checkpoints) as second:
        model = ScriptedModel([[assistant_message("done")]])
        agent = recorded(Agent(name="support", model=model, tools=[refund]))
        asyncio.run(Runner.run(agent, "go", run_config=RunConfig(tracing_disabled=True)))
    assert second.checkpoints["refund refund"] == "refunded"
    assert keys == [keys[0], keys[0]]


def test_the_model_learns_of_bad_arguments_and_of_handled_errors(recorded):
    """A retry could not fix the arguments, and a tool's own error handler stays in force."""

    @function_tool
    def refund(order: int) -> str:
        return f"refund {order}"

    @function_tool(failure_error_function=lambda _context, error: str(error))
    def search() -> str:
        raise LookupError("nothing was found")

    with step_attempt() as step:
        asyncio.run(run_tools(recorded, refund, search))
    assert "An error occurred" in step.checkpoints["refund refund"]
    assert step.checkpoints["search search"] == "nothing was found"
