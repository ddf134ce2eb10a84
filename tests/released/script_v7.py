"""A script with an outbox, an agent and a graph, for the fixtures of data format 7. Frozen.

Its argument goes into everything that it computes. With "then", it dies during its last call.
"""

import json
import operator
import os
import sys
from dataclasses import dataclass, field
from typing import Annotated, TypedDict

import sqlalchemy as sa
from langgraph.graph import START, StateGraph
from pydantic_ai import Agent, RunContext
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.pydantic_ai import Durable
from flowactor.ext.sqlalchemy import Database

WHEN = sys.argv[1]
METADATA = sa.MetaData()
ENGINE = sa.create_engine("sqlite:///shop.db")
DB = Database(ENGINE, METADATA)


@dataclass
class Basket:
    items: list[str] = field(default_factory=list)


@fa.actor
@dataclass
class Inbox:
    items: list[str] = field(default_factory=list)

    @fa.signal
    def put(self, basket: Basket) -> None:
        self.items += basket.items

    @fa.query
    def content(self) -> list[str]:
        return self.items


@fa.workflow
async def order(basket: Basket) -> None:
    await fa.get_actor(Inbox, "main").signal(Inbox.put, basket)


@fa.workflow
async def read_inbox() -> list[str]:
    for name in ("delivered", "waiting"):
        await fa.get_handle(name).result()
    return sorted(await fa.get_actor(Inbox, "main").query(Inbox.content))


@fa.step
async def stamp(what: str) -> str:
    return f"{what} {WHEN}"


def respond(messages, _) -> ModelResponse:
    if len(messages) == 1:
        return ModelResponse([ToolCallPart("add", {})])
    if WHEN == "then":
        os._exit(7)
    return ModelResponse([TextPart("done")])


async def add(context: RunContext[Basket]) -> None:
    context.deps.items.append(f"tool {WHEN}")


class State(TypedDict):
    log: Annotated[list[str], operator.add]


def node(name: str):
    async def ask(_: State) -> State:
        return {"log": [await fa.compute("ask", lambda: f"{name} {WHEN}")]}

    return ask


@fa.step(loop="asyncio", retry=fa.RetryPolicy(maximum_attempts=1))
async def research() -> list[str]:
    graph, basket = StateGraph(State), Basket()
    for name in ("left", "right"):
        graph.add_node(name, node(name)).add_edge(START, name)
    state = await graph.compile().ainvoke({"log": []})
    agent = Agent(FunctionModel(respond), name="shop", tools=[add], capabilities=[Durable()])
    await agent.run("go", deps=basket)
    return [*sorted(state["log"]), *basket.items]


APP = fa.App([Inbox, order, read_inbox, stamp, research, DB.relay])


def run(workflow, *args):
    return fa.run(workflow, *args, app=APP, data="data")


def commit(name: str) -> None:
    with Session(ENGINE) as session, session.begin():
        DB.start(session, fa.call(order, Basket([f"{name} start"])), id=name)
        DB.send(session, fa.Message.to_actor(Inbox, "main", Inbox.put, Basket([f"{name} signal"])))


if WHEN == "then":
    METADATA.create_all(ENGINE)
    commit("delivered")
run(DB.relay.run)
if WHEN == "then":
    commit("waiting")
found = [run(stamp.run, "call"), *(run(stamp.run, "poll") for _ in range(2)), *run(research.run)]
if WHEN != "then":
    run(DB.relay.run)
    sys.stdout.write(json.dumps([*found, *run(read_inbox)]))
