"""The dashboard shows an agent's checkpoints under readable names, whatever their values are."""

import pytest

import flowactor as fa
from flowactor.web.agent_names import checkpoint_title
from tests.cluster.harness import cluster
from tests.web.clocks import page_clock
from tests.web.reading import get, section, words

__all__ = ["page_clock"]


@pytest.mark.parametrize(
    ("name", "title"),
    [
        ("my__agent__model.request_stream.openai:gpt-4.1:2#1", "model request"),
        ("a__function_toolset__<agent>.call_tool:pay:functions.pay:0", "tool pay"),
        ("a__mcp_server__https:%2F%2Fx.test.call_tool:call_1", "tool of an MCP server"),
        ("a__mcp_server__files.get_tools:1", "get tools"),
        ("a__dynamic_toolset__x.call_tool:ask:1/b__model.request:1", "tool ask/model request"),
        ("a__function_toolset__x.call_tool:pay:1/charge#2", "tool pay/charge#2"),
        ("send__mail/part#3", "send__mail/part#3"),
    ],
)
def test_titles(name, title):
    """The user's own checkpoints keep their names."""
    assert checkpoint_title(f"0.1/turn#2: {name}") == f"0.1/turn#2: {title}"


@fa.step
async def record_odd_values() -> None:
    parts = [1, {"part_kind": "tool-call", "tool_name": "cut_off", "args": '{"a": '}]
    for value in ("plain", None, {"parts": parts, "usage": 1}, {"kind": []}):
        for name in ("a__function_toolset__x.call_tool:pay:1", "a__model.request:1"):
            await fa.compute(name, lambda given: given, value)


async def test_unknown_shapes_are_shown_as_ordinary_values(tmp_path, autojump_clock):
    """Neither another version of the library nor a model's broken JSON breaks the page."""
    async with cluster(tmp_path, fa.App([record_odd_values]), 1) as nodes:
        await (await nodes.client(1).start(record_odd_values.run, id="odd")).result()
        shown = words(section(await get(nodes.client(1), "/run?id=odd"), "agent"))
    assert 'Tool pay recorded Result "plain"' in shown
    assert 'Answer "plain"' in shown
    assert 'Tool cut_off no result recorded Arguments {"a":' in shown
