"""An agent that dies in a tool, for the fixtures of data format 11. Frozen.

If the variable WHEN is "then", the process ends after the tool's effect. Otherwise the script
prints the results of its tools, and the number of idempotency keys that the payment has had.
"""

import json
import os
import sys
from pathlib import Path

from pydantic_ai import Agent
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel

import flowactor as fa
from flowactor.ext.pydantic_ai import Durable, agent_workflow

WHEN = os.environ["WHEN"]
KEYS = Path("keys.txt")


def respond(messages, _) -> ModelResponse:
    parts = [part for message in messages for part in message.parts]
    results = [part.content for part in parts if part.part_kind == "tool-return"]
    if len(results) == 2:
        return ModelResponse([TextPart(", ".join(results))])
    return ModelResponse([ToolCallPart("pay" if results else "look_up", {})])


def look_up() -> str:
    return f"found {WHEN}"


def pay() -> str:
    with KEYS.open("a") as file:
        file.write(f"{fa.step_info().idempotency_key}\n")
    if WHEN == "then":
        os._exit(7)
    return f"paid {WHEN}"


agent = Agent(FunctionModel(respond), name="shop", tools=[look_up, pay], capabilities=[Durable()])
answer = fa.run(agent_workflow(agent).run, "Pay the bill", data="data")
sys.stdout.write(json.dumps([answer, len(set(KEYS.read_text().split()))]))
