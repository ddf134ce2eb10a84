"""A call whose answer an MCP server has lost is repeated with its key. Real errors are not."""

import asyncio
import secrets
import socket
import sys
import threading
from contextlib import contextmanager

import pytest
import uvicorn
from fastmcp.client.transports import StdioTransport
from mcp.server.mcpserver import Context, MCPServer
from mcp.shared.exceptions import MCPError
from mcp.types import CallToolResult, TextContent
from pydantic_ai import Agent
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.toolsets import DynamicToolset
from starlette.responses import JSONResponse, PlainTextResponse

import flowactor as fa
from flowactor.ext.pydantic_ai import Durable, agent_workflow

pytestmark = [pytest.mark.long, pytest.mark.processes]

SERVER = """
import asyncio, os, signal, sys
from pathlib import Path
from mcp.server.mcpserver import Context, MCPServer
from mcp.shared.exceptions import MCPError

server, notes, trouble = MCPServer("shop"), Path(sys.argv[1]), sys.argv[2]

@server.tool()
async def refund(context: Context) -> str:
    is_first = not notes.exists()
    with notes.open("a") as file:
        print(context.request_context.meta["idempotency_key"], file=file)
    if is_first and trouble == "error":
        raise ConnectionError("Connection closed")
    if is_first and trouble == "rejection":
        raise MCPError(-32000, "no such order")
    if is_first:
        if trouble != "timeout":
            os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(60)
    return "refunded"

server.run()
"""


async def respond(messages, _):
    if messages[-1].parts[0].content == "refunded":
        return ModelResponse([TextPart("done")])
    return ModelResponse([ToolCallPart("refund", {}, secrets.token_hex(8))])


async def with_key(context, call_tool, name, arguments):
    key = fa.step_info().idempotency_key
    return await call_tool(name, arguments, metadata={"idempotency_key": key})


@pytest.mark.parametrize(
    ("trouble", "is_dynamic", "keys"),
    [
        ("stop", False, 1),
        ("stop", True, 1),
        pytest.param("timeout", False, 1, marks=pytest.mark.soak),
        ("error", False, 2),
        ("rejection", False, 2),
    ],
)
def test_only_a_lost_answer_is_retried(trouble, is_dynamic, keys, tmp_path):
    """After a real error, the model makes a call of its own, which has a new key."""
    notes = tmp_path / "notes"
    arguments = ["-c", SERVER, str(notes), trouble]
    transport = StdioTransport(
        sys.executable, arguments, keep_alive=False, log_file=tmp_path / "log"
    )
    seconds = 5 if trouble == "timeout" else 60
    shop = MCPToolset(
        transport, id="shop", process_tool_call=with_key, init_timeout=60, read_timeout=seconds
    )
    toolset = DynamicToolset(lambda _: shop, id="shops") if is_dynamic else shop
    agent = Agent(FunctionModel(respond), name="a", toolsets=[toolset], capabilities=[Durable()])
    workflow = agent_workflow(
        agent, retry=fa.RetryPolicy(initial_interval=0.01, maximum_attempts=4)
    )
    config = fa.NodeConfig(data=tmp_path / "node", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([workflow]), config) as node:
        assert node.client.execute(workflow.run, "Refund my order") == "done"
    sent = notes.read_text().split()
    assert (len(sent), len(set(sent))) == (2, keys)


@pytest.mark.parametrize("keep_alive", [False, True])
def test_a_retry_gets_a_new_session_while_another_run_holds_the_old_one(keep_alive, tmp_path):
    """pydantic-ai itself would reconnect only after that run has ended."""
    notes, is_waiting = tmp_path / "notes", threading.Event()
    arguments = ["-c", SERVER, str(notes), "stop"]
    transport = StdioTransport(
        sys.executable, arguments, keep_alive=keep_alive, log_file=tmp_path / "log"
    )
    shop = MCPToolset(transport, id="shop", process_tool_call=with_key, init_timeout=60)

    async def respond_or_wait(messages, info):
        if messages[0].parts[0].content == "wait":
            is_waiting.set()
            await asyncio.Event().wait()
        return await respond(messages, info)

    model = FunctionModel(respond_or_wait)
    agent = Agent(model, name="a", toolsets=[shop], capabilities=[Durable()])
    workflow = agent_workflow(
        agent, retry=fa.RetryPolicy(initial_interval=0.01, maximum_attempts=4)
    )
    config = fa.NodeConfig(data=tmp_path / "node", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([workflow]), config) as node:
        other = node.client.start(workflow.run, "wait")
        assert is_waiting.wait(60)
        assert node.client.execute(workflow.run, "Refund my order") == "done"
        other.cancel()
        other.wait(60)
    sent = notes.read_text().split()
    assert (len(sent), len(set(sent))) == (2, 1)


def test_a_toolset_can_be_used_by_one_node_after_another(tmp_path):
    """That happens in a test suite. Each node has its own event loop, and parallel calls compete
    for the toolset's session.
    """
    server = MCPServer("shop")

    @server.tool()
    async def stock() -> int:
        return 3

    @server.tool()
    async def price() -> int:
        return 450

    agent = Agent(
        "test", name="a", toolsets=[MCPToolset(server, id="shop")], capabilities=[Durable()]
    )
    workflow = agent_workflow(agent, retry=fa.FAIL_ON_ERROR)
    for name in ("first", "second"):
        config = fa.NodeConfig(data=tmp_path / name, listen="127.0.0.1:0", bootstrap=True)
        with fa.sync.Node(fa.App([workflow]), config) as node:
            assert "450" in node.client.execute(workflow.run, "Is there any tea?")


def rpc_error(status, code, message="upstream connect error"):
    error = {"code": code, "message": message}
    return JSONResponse({"jsonrpc": "2.0", "id": None, "error": error}, status)


FROM_THE_PROXY = {
    "404": PlainTextResponse("no backend", 404),
    "202": PlainTextResponse("", 202),
    "502 with a JSON-RPC error": rpc_error(502, -32603),
    "400 for a session": rpc_error(400, -32000),
    "a timeout with 200": rpc_error(200, -32001, "Request timed out"),
    "a page with 200": PlainTextResponse("maintenance"),
    "broken JSON": PlainTextResponse("{", media_type="application/json"),
}
FROM_THE_TOOL = {
    "internal error": MCPError(-32603, "the ledger is closed"),
    "invalid arguments": MCPError(-32602, "no such order"),
    "the code of a timeout": MCPError(-32001, "Not found: 'order-7'"),
    "an error with the status 404": MCPError(-32601, "refunds are not offered"),
    "an error with the status 400": MCPError(-32021, "refunds need a confirmation"),
    "a text of the SDK": CallToolResult(
        content=[TextContent(type="text", text="Session not found")], is_error=True
    ),
}


@contextmanager
def shop_behind_a_proxy(trouble, keys, path):
    """Yield the URL of a server whose first refund meets this trouble."""
    server = MCPServer("shop")

    @server.tool(structured_output=False)
    async def refund(context: Context):
        keys.append(context.request_context.meta["idempotency_key"])
        answer = FROM_THE_TOOL.get(trouble, "refunded") if len(keys) == 1 else "refunded"
        if isinstance(answer, MCPError):
            raise answer
        return answer

    backend = server.sse_app() if path == "sse" else server.streamable_http_app(json_response=True)

    async def proxy(scope, receive, send):
        if scope.get("method") != "POST" or keys or trouble not in FROM_THE_PROXY:
            return await backend(scope, receive, send)

        async def send_unless_refunded(message):
            if not keys:
                await send(message)

        await backend(scope, receive, send_unless_refunded)
        return await FROM_THE_PROXY[trouble](scope, receive, send) if keys else None

    web = uvicorn.Server(uvicorn.Config(proxy, log_config=None, ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/{path}"
        thread = threading.Thread(target=web.run, args=([listener],))
        thread.start()
        try:
            yield url
        finally:
            web.should_exit = True
            thread.join()


@pytest.mark.parametrize(
    ("trouble", "path"),
    [*((each, "mcp") for each in FROM_THE_PROXY | FROM_THE_TOOL), ("internal error", "sse")],
)
def test_only_the_tools_own_answer_is_recorded(trouble, path, tmp_path):
    """Whatever a proxy says in the tool's place, the call is repeated with its key."""
    keys = []
    with shop_behind_a_proxy(trouble, keys, path) as url:
        shop = MCPToolset(url, id="shop", process_tool_call=with_key, init_timeout=60)
        agent = Agent(FunctionModel(respond), name="a", toolsets=[shop], capabilities=[Durable()])
        workflow = agent_workflow(
            agent, retry=fa.RetryPolicy(initial_interval=0.01, maximum_attempts=2)
        )
        config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
        with fa.sync.Node(fa.App([workflow]), config) as node:
            assert node.client.execute(workflow.run, "Refund my order") == "done"
    assert (len(keys), len(set(keys))) == (2, 1 if trouble in FROM_THE_PROXY else 2)
