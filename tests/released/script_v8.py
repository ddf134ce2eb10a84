"""A script with a long thread of LangGraph and a long chat, for the fixtures of data format 8.
Frozen. The variable WHEN goes into every turn. With "then", it dies after its last turn.
"""

import json
import operator
import os
import sys
from hashlib import sha256
from typing import Annotated, TypedDict

from langgraph.graph import START, StateGraph
from pydantic_ai import Agent
from pydantic_ai.messages import ModelResponse, TextPart
from pydantic_ai.models.function import FunctionModel

import flowactor as fa
from flowactor.ext.langgraph import GraphThread, Saver, invoke
from flowactor.ext.pydantic_ai import Durable, chat_workflow

WHEN = os.environ["WHEN"]
TURNS = 10 if WHEN == "then" else 11


def paragraph(number: int) -> str:
    return "".join(sha256(b"%d %d" % (number, part)).hexdigest() for part in range(32))


def read(texts: list[str]) -> list[str]:
    """What is left of the texts without their paragraphs."""
    return [text.removesuffix(paragraph(number)) for number, text in enumerate(texts)]


class State(TypedDict):
    log: Annotated[list[str], operator.add]


async def write(state: State) -> State:
    return {"log": [WHEN + paragraph(len(state["log"]))]}


def respond(messages, _) -> ModelResponse:
    prompts = [message.parts[-1].content for message in messages[::2]]
    return ModelResponse([TextPart(" ".join(read(prompts)))])


GRAPH = StateGraph(State).add_node(write).add_edge(START, "write").compile(checkpointer=Saver())
Chat = chat_workflow(Agent(FunctionModel(respond), name="adviser", capabilities=[Durable()]))


@fa.step(loop="asyncio")
async def think() -> str:
    return " ".join(read((await invoke(GRAPH, {"log": []}, "thread"))["log"]))


@fa.workflow
async def turn(number: int) -> list[str]:
    if not number:
        await fa.start_child(Chat.run, None, id="chat", on_parent_close="abandon")
    reply = await fa.get_handle("chat").update(Chat.say, WHEN + paragraph(number))
    return [await think(), reply]


APP = fa.App([turn, Chat, GraphThread], loop="asyncio")
turns = [fa.run(turn, number, app=APP, data="data") for number in range(TURNS)]
if WHEN == "then":
    os._exit(7)
sys.stdout.write(json.dumps(turns[-1]))
