"""The disk space and the CPU time of conversations, at the usual length and at ten times that.

Each turn adds about 800 bytes of random words. One node and its client share this process. The
state and the log are the sizes of their files after the node has stopped.
The extras pydantic-ai and langgraph must be installed.

    python benchmarks/bench_growth.py [--encrypt] [--turns 40] [PROGRAM ...]
"""

import argparse
import asyncio
import operator
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Annotated, Any, TypedDict

import pydantic
from comparison.rounds import positive
from langgraph.graph import START, StateGraph
from pydantic_ai import Agent
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart
from pydantic_ai.models.function import AgentInfo, FunctionModel
from support.common import describe_machine
from support.tables import print_table

import flowactor as fa
from flowactor.ext.langgraph import GraphThread, Saver
from flowactor.ext.pydantic_ai import Durable, chat_workflow


def words(seed: int) -> str:
    rng = Random(seed)
    return " ".join(f"{Random(rng.randrange(5000)).getrandbits(28):x}" for _ in range(100))


class Message(pydantic.BaseModel):
    role: str
    text: str


@fa.step
async def answer(messages: list[Message]) -> Message:
    return Message(role="assistant", text=words(len(messages)))


@fa.workflow
async def converse(turns: int) -> None:
    messages: list[Message] = []
    for turn in range(turns):
        messages.append(Message(role="user", text=f"Question {turn}"))
        messages.append(await answer(messages))


async def model(messages: list[ModelMessage], _info: AgentInfo) -> ModelResponse:
    return ModelResponse([TextPart(words(len(messages)))])


Chat = chat_workflow(Agent(FunctionModel(model), name="tea", capabilities=[Durable()]))


class State(TypedDict):
    messages: Annotated[list[str], operator.add]


async def reply(state: State) -> State:
    return {"messages": [words(len(state["messages"]))]}


@fa.actor
@dataclass
class Room:
    key: str
    messages: list[str] = field(default_factory=list)

    @fa.update
    def post(self, text: str) -> None:
        self.messages.append(text)


async def loop(client: fa.Client, turns: int) -> None:
    await client.execute(converse, turns)


async def pydantic_ai(client: fa.Client, turns: int) -> None:
    chat = await client.start(Chat.run)
    for turn in range(turns):
        await chat.update(Chat.say, f"Question {turn}")


async def langgraph(client: fa.Client, turns: int) -> None:
    graph = StateGraph(State).add_node(reply).add_edge(START, "reply").compile(Saver(client))
    config: Any = {"configurable": {"thread_id": "tea"}}
    for turn in range(turns):
        await graph.ainvoke({"messages": [f"Question {turn}"]}, config)


async def actor(client: fa.Client, turns: int) -> None:
    for turn in range(turns):
        await client.get_actor(Room, "tea").update(Room.post, words(turn))


Program = Callable[[fa.Client, int], Awaitable[None]]
PROGRAMS: dict[str, Program] = {x.__name__: x for x in (loop, pydantic_ai, langgraph, actor)}
APP = fa.App([converse, Chat, GraphThread, Room])


def measure(program: Program, turns: int, *, encrypt: bool) -> list[str]:
    """The state and the log in MB, and the CPU time in seconds."""

    async def drive(address: str) -> float:
        async with fa.connect(address) as client:
            before = time.process_time()
            await program(client, turns)
            return time.process_time() - before

    with tempfile.TemporaryDirectory() as folder:
        keys, data = Path(folder, "keys") if encrypt else None, Path(folder, "data")
        for action in ("add", "use") if encrypt else ():
            command = [sys.executable, "-m", "flowactor", "keys", action, str(keys), "k1"]
            subprocess.run(command, check=True, capture_output=True)
        config = fa.NodeConfig(data=data, listen="127.0.0.1:0", bootstrap=True, keys=keys)
        with fa.sync.Node(APP, config) as node:
            seconds = asyncio.run(drive(node.address))
        sizes = (
            sum(file.stat().st_size for file in data.glob(name)) for name in ("state-1*", "log*")
        )
        return [*(f"{size / 1e6:.2f}" for size in sizes), f"{seconds:.2f}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", nargs="*", default=list(PROGRAMS), metavar="PROGRAM")
    parser.add_argument("--turns", type=positive, default=40, help="the usual length")
    parser.add_argument("--encrypt", action="store_true", help="give the node a key")
    options = parser.parse_args()
    if unknown := set(options.programs) - set(PROGRAMS):
        parser.error(f"{min(unknown)} is not one of the programs {', '.join(PROGRAMS)}")
    print(describe_machine())
    rows = [
        [name, str(turns), *measure(PROGRAMS[name], turns, encrypt=options.encrypt)]
        for name in options.programs
        for turns in (options.turns, 10 * options.turns)
    ]
    print_table("Conversations", ["program", "turns", "state, MB", "log, MB", "CPU time, s"], rows)


if __name__ == "__main__":
    main()
