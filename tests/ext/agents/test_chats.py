"""Conversations that live in one run."""

import asyncio
import json
import queue
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from random import Random

import pytest
from pydantic_ai import Agent, RunContext
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel

import flowactor as fa
from flowactor.ext.pydantic_ai import Durable, TurnStopped, chat_workflow


@dataclass
class Basket:
    cups: int = 0


async def respond(messages, _):
    """Orders tea or fails when asked to, and otherwise says how long the conversation is."""
    part = messages[-1].parts[0]
    if part.content == "fail":
        raise fa.NonRetryableError("the model is down")
    if part.content in ("order", "pay", "brew"):
        return ModelResponse([ToolCallPart(part.content, {})])
    is_result = part.part_kind == "tool-return"
    return ModelResponse([TextPart(f"{part.content} cups" if is_result else str(len(messages)))])


agent = Agent(FunctionModel(respond), name="tea", deps_type=Basket, capabilities=[Durable()])


@agent.tool
async def order(context: RunContext[Basket]) -> int:
    context.deps.cups += 1
    return context.deps.cups


@agent.tool(requires_approval=True)
async def pay(context: RunContext[Basket]) -> int:
    return context.deps.cups


EVENTS = queue.SimpleQueue()


@agent.tool
async def brew(context: RunContext[Basket]) -> None:
    context.deps.cups += 10
    EVENTS.put("began")
    try:
        await asyncio.sleep(600)
    finally:
        EVENTS.put("stopped")


@fa.step
async def announce(approval: object) -> None:
    EVENTS.put("began")


@fa.step
async def approve(approval: object) -> None:
    await fa.step_client().resolve(approval.token, True)


@fa.step
async def bounce(approval: object) -> None:
    raise fa.NonRetryableError("no such address")


Chat = chat_workflow(agent, notify=approve)
Unheard = chat_workflow(agent, name="unheard", notify=bounce)
Patient = chat_workflow(agent, name="patient", notify=announce)
Brief = chat_workflow(agent, name="brief", idle_timeout=0.01)


@pytest.fixture
def node(tmp_path):
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([Chat, Brief, Patient, Unheard]), config) as node:
        yield node


def test_a_chat_keeps_its_messages_and_deps(node, monkeypatch):
    """They survive approvals, a failed turn and continue-as-new."""
    monkeypatch.setattr("flowactor.ext.pydantic_ai.conversations._TURNS_IN_HISTORY", 2)
    chat = node.client.start(Chat.run, Basket())
    assert [chat.update(Chat.say, text) for text in ("hi", "order")] == ["1", "1 cups"]
    with pytest.raises(fa.UpdateFailed, match="the model is down"):
        chat.update(Chat.say, "fail")
    said = [chat.update(Chat.say, text) for text in ("order", "pay", "bye")]
    assert said == ["2 cups", "2 cups", "15"]
    assert len(json.loads(chat.query(Chat.messages))) == 16
    assert "continued as new" in [event.detail for event in chat.history()]


@pytest.mark.parametrize("prompt", ["brew", "pay"])
def test_a_turn_can_be_stopped(node, prompt):
    """It is running a tool, or waiting for an approval. That approval is then refused, and the
    earlier turns and deps are kept.
    """
    chat = node.client.start(Patient.run, Basket())
    assert (chat.update(Patient.say, "order"), chat.update(Patient.stop)) == ("1 cups", False)
    with ThreadPoolExecutor() as pool:
        turn = pool.submit(chat.update, Patient.say, prompt, timeout=60)
        assert EVENTS.get(timeout=60) == "began"
        approvals = chat.query(Patient.approvals)
        assert (len(approvals), chat.update(Patient.stop)) == (prompt == "pay", True)
        assert not chat.describe().calls.promises
        assert not any(node.client.resolve(each.token, True) for each in approvals)
        assert isinstance(turn.exception().__cause__, TurnStopped)
    if prompt == "brew":
        assert EVENTS.get(timeout=60) == "stopped"
    assert chat.query(Patient.approvals) == []
    assert [chat.update(Patient.say, text) for text in ("hi", "order")] == ["5", "2 cups"]
    chat.cancel()
    assert chat.wait(60).status is fa.RunStatus.CANCELLED


def test_a_turn_that_fails_closes_its_approvals(node):
    """The step that should notify the approver has failed."""
    chat = node.client.start(Unheard.run, Basket())
    with pytest.raises(fa.UpdateFailed, match="no such address"):
        chat.update(Unheard.say, "pay")
    assert not chat.describe().calls.promises


def test_an_idle_chat_ends(node):
    """The run completes without a prompt, and a timeout must be positive."""
    assert node.client.execute(Brief.run, Basket()) is None
    with pytest.raises(fa.ConfigurationError, match="idle_timeout is 0"):
        chat_workflow(agent, idle_timeout=0)


def test_a_chat_stores_only_what_is_new(tmp_path):
    """After 30 turns, the state is far smaller than 30 copies of the conversation."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([Chat]), config) as node:
        chat = node.client.start(Chat.run, Basket())
        for turn in range(30):
            chat.update(Chat.say, Random(turn).randbytes(5000).hex())
        size = len(chat.query(Chat.messages))
    assert sum(file.stat().st_size for file in tmp_path.glob("state-1*")) < 8 * size
