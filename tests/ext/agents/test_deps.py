"""What tools change in an agent's ``deps`` survives retries and approvals."""

import asyncio
import threading
from contextlib import suppress
from dataclasses import dataclass, field

import httpx
import pytest
from pydantic import BaseModel
from pydantic_ai import Agent, RunContext
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel

import flowactor as fa
from flowactor.ext.pydantic_ai import Durable, agent_workflow
from flowactor.testing import step_attempt


class Address(BaseModel):
    city: str = ""


class Notes:
    def __init__(self):
        self.lines = []


@dataclass
class Basket:
    cents: list[int] = field(default_factory=list)
    address: Address = field(default_factory=Address)
    stock: dict[str, int] = field(default_factory=lambda: {"tea": 2, "jam": 1})
    seen: set[int] = field(default_factory=set)


@dataclass
class Connected(Basket):
    notes: Notes = field(default_factory=Notes)
    lock: object = field(default_factory=threading.Lock)
    client: httpx.AsyncClient | None = None


def agent_with(turns, *tools, **options):
    """The model makes the calls of each turn. None in ``turns`` is a single outage."""
    turns = list(turns)

    def respond(messages, _):
        turn = len(messages) // 2
        if turn == len(turns):
            return ModelResponse([TextPart(str(messages[-1].parts[-1].content))])
        if turns[turn] is None:
            del turns[turn]
            raise ConnectionError
        return ModelResponse([ToolCallPart(*call) for call in turns[turn]])

    model = FunctionModel(respond)
    return Agent(model, name="shop", tools=tools, capabilities=[Durable()], **options)


def retried(agent, make_deps):
    """The deps of the attempt that succeeds."""
    checkpoints = None
    for _ in range(2):
        deps = make_deps()
        with step_attempt(checkpoints=checkpoints) as attempt, suppress(ConnectionError):
            asyncio.run(agent.run("go", deps=deps))
            return deps
        checkpoints = attempt.checkpoints
    pytest.fail("the retry has failed")


async def add(context: RunContext[Basket], cents: int) -> None:
    context.deps.cents.append(cents)


def adds(*amounts):
    return [("add", {"cents": cents}) for cents in amounts]


def test_changes_are_repeated_beside_clients():
    """Lists, dicts, sets, models and plain objects get their changes; clients are left alone."""
    executed = []

    def edit(context: RunContext[Connected]) -> None:
        deps = context.deps
        executed.append("edit")
        deps.client = httpx.AsyncClient(verify=False)  # it sends nothing
        deps.address.city, deps.stock["tea"] = "Oslo", 1
        del deps.stock["jam"]
        deps.seen.add(7)
        deps.notes.lines.append("gift")

    deps = retried(agent_with([adds(1, 2), [("edit", {})], adds(3), None], add, edit), Connected)
    assert (deps.cents, deps.address.city, deps.stock) == ([1, 2, 3], "Oslo", {"tea": 1})
    assert (deps.seen, deps.notes.lines, deps.client, executed) == ({7}, ["gift"], None, ["edit"])


def test_deps_that_outlive_the_attempt_are_not_changed_twice():
    """A list at module level already has the items."""
    shared = Basket()
    assert retried(agent_with([adds(1), adds(1), None], add), lambda: shared).cents == [1, 1]


@pytest.mark.parametrize("is_half_done", [False, True])
def test_a_parallel_call_fails(is_half_done):
    """Each change is made once. If both may have changed deps, that is refused."""
    outages = [ConnectionError()]

    async def slow(context: RunContext[Basket]) -> None:
        if is_half_done:
            context.deps.cents.append(9)
            await asyncio.sleep(0.02)
        if outages:
            raise outages.pop()
        context.deps.cents.append(9)

    agent = agent_with([[("slow", {}), *adds(1)]], slow, add)
    if is_half_done:
        with pytest.raises(fa.NonRetryableError, match="sequential=True"):
            retried(agent, Basket)
    else:
        assert sorted(retried(agent, Basket).cents) == [1, 9]


def test_a_change_that_cannot_be_stored_is_refused_only_by_a_retry():
    """The error names the field."""

    def keep(context: RunContext[Basket]) -> None:
        context.deps.cents.append(threading.Lock())

    assert retried(agent_with([[("keep", {})]], keep), Basket).cents
    with pytest.raises(fa.NonRetryableError, match=r"deps\.cents"):
        retried(agent_with([[("keep", {})], None], keep), Basket)


@pytest.mark.long
def test_changes_survive_an_approval(tmp_path):
    """The tool that was approved sees what earlier tools have added."""
    agent = agent_with(
        [adds(4), None, adds(5), [("charge", {})], None, [("charge", {})]], add, deps_type=Basket
    )

    @agent.tool(requires_approval=True)
    def charge(context: RunContext[Basket]) -> int:
        context.deps.cents.append(1)
        return sum(context.deps.cents)

    @fa.step
    async def approve(approval: object) -> None:
        await fa.step_client().resolve(approval.token, True)

    shop = agent_workflow(agent, notify=approve, retry=fa.RetryPolicy(initial_interval=0.001))
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([shop]), config) as node:
        assert node.client.start(shop.run, "go", Basket()).result(30) == "11"
