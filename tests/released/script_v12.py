"""A graph that waits for an approval, for the fixtures of data format 12. Frozen.

If the variable WHEN is "then", the script ends at the question, after a transactional step and a
round of the outbox. Otherwise it approves the draft, and prints the result of the run.
"""

import json
import os
import sys
import time
from typing import TypedDict

import sqlalchemy as sa
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.langgraph import GraphThread, Saver, invoke
from flowactor.ext.sqlalchemy import Database

WHEN = os.environ["WHEN"]
METADATA = sa.MetaData()
ENGINE = sa.create_engine("sqlite:///shop.db")
DB = Database(ENGINE, METADATA)


class State(TypedDict):
    text: str


def write() -> str:
    return f"drafted {WHEN}"


async def reply(_: State) -> State:
    draft = await fa.compute("draft", write)
    return {"text": f"{draft}, {interrupt(draft)} {WHEN}"}


GRAPH = StateGraph(State).add_node(reply).add_edge(START, "reply").compile(checkpointer=Saver())


@fa.step(loop="asyncio")
async def advance(answer: str) -> str:
    given = Command(resume=answer) if answer else {"text": ""}
    return (await invoke(GRAPH, given, "thread"))["text"]


@fa.step
@DB.once
def register(_: Session) -> str:
    return f"registered {WHEN}"


@fa.workflow
class Review:
    def __init__(self) -> None:
        self.is_asking = False
        self.given = ""

    async def run(self) -> list[str]:
        registered = await register()
        await advance("")
        self.is_asking = True
        await fa.wait_condition(lambda: bool(self.given))
        return [registered, await advance(self.given)]

    @fa.query
    def asks(self) -> bool:
        return self.is_asking

    @fa.signal
    def answer(self, text: str) -> None:
        self.given = text


METADATA.create_all(ENGINE)
config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True)
with fa.sync.Node(fa.App([Review, GraphThread, DB.relay]), config) as node:
    run = node.client.get_handle("review")
    with Session(ENGINE) as session, session.begin():
        if WHEN == "then":
            DB.start(session, fa.call(Review.run), id="review")
        else:
            DB.send(session, fa.Message.signal("review", Review.answer, "approved"))
    node.client.execute(DB.relay.run)
    while not run.query(Review.asks):
        time.sleep(0.1)
    if WHEN != "then":
        sys.stdout.write(json.dumps(run.result(timeout=90)))
