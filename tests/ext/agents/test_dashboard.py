"""A person can read an agent's run in the dashboard."""

import re

import httpx
import pytest

import flowactor as fa
from tests.ext.agents.support_desk import ANSWER, FAILURES, Desk, desk_app
from tests.web.reading import section, words

pytestmark = pytest.mark.long

CONVERSATION = (
    "My lamp is broken",
    "Model request: scripted",
    "Let me check.",
    'Tool find_order done Arguments {"order": 17} Result {"item": "lamp", "cents": 4500}',
    'Tool track_parcel done Arguments {"code": "DHL-4"} Result DHL-4 was damaged',
    "Attempt 1 failed",
    "the carrier is unreachable",
    'Tool find_order rejected Arguments {"order": 99} Result there is no such order',
    'Tool refund done Arguments {"order": 17, "cents": 4500} Result refunded 4500 cents',
    ANSWER,
)


def page_of(node, run) -> str:
    address = f"http://{node.web_address}/run?id={run.id}&run={run.run_id}"
    return httpx.get(address, timeout=60, trust_env=False).raise_for_status().text


def approve(node, run) -> None:
    assert any(event.kind == "promise_created" for event in run.events())
    approvals = run.query("approvals")
    assert "Tool refund no result recorded" in words(page_of(node, run))
    node.client.resolve(approvals[0]["token"], value=True)


@pytest.mark.parametrize("stream", [False, True])
def test_the_page_shows_the_conversation(tmp_path, stream):
    """Each result is shown with its own call, across attempts, a fork and an approval."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    with fa.sync.Node(desk_app(stream=stream), config) as node:
        FAILURES["carrier"] = 99
        run = node.client.start("drafter", "My lamp is broken", Desk())
        run.wait(60)
        assert "Tool track_parcel no result recorded" in words(page_of(node, run))
        FAILURES["carrier"] = FAILURES["model"] = 1
        run = run.fork(keys="keep")
        approve(node, run)
        run.result(60)
        page = page_of(node, run)
    assert re.search(".*".join(map(re.escape, CONVERSATION)), words(section(page, "agent")))
    assert "<lamp>" not in page
    assert "drafter__" not in words(page)
    if stream:  # without the pieces of the attempt that failed
        assert words(section(page, "streams")).endswith(f"sent {ANSWER}")
