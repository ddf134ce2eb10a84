"""A support agent that refunds an order after a person has approved it, and never refunds twice.

It needs ``pip install 'flowactor[pydantic-ai]'``. The model is a script, so it needs no API key,
and a SQLite file stands in for the payment provider. ``pytest --crash-test`` checks that a crash
never repeats a refund. This command does the same in a simulated cluster:

    flowactor simulate refunds:app --input '"Please refund order 7"' --resolve true \\
        --real-steps --setup refunds:reset --state refunds:refunds --exhaustive owner-crash
"""

import sqlite3
from contextlib import closing

from pydantic_ai import Agent
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import AgentInfo, FunctionModel

import flowactor as fa
from flowactor.ext.pydantic_ai import Durable, agent_workflow


def script(messages: list[ModelMessage], _: AgentInfo) -> ModelResponse:
    """Like a real model, it gives its tool calls new ids whenever it is asked again."""
    answers: list[ToolCallPart | TextPart] = [
        ToolCallPart("price_of", {"order": 7}),
        ToolCallPart("refund", {"order": 7, "cents": 450}),
        TextPart("Order 7 is refunded."),
    ]
    return ModelResponse([answers[sum(each.kind == "response" for each in messages)]])


agent = Agent(FunctionModel(script), name="support", capabilities=[Durable()])


@agent.tool_plain
def price_of(order: int) -> int:
    """Look up what the customer paid for an order, in cents."""
    return {7: 450}[order]


@agent.tool_plain(requires_approval=True)
def refund(order: int, cents: int) -> str:
    """Pay money back to the customer."""
    # The node may die after the payment and before its result is recorded. The tool then runs
    # again with the same key, which tells the provider that this is not a second refund.
    key = fa.step_info().idempotency_key
    execute("INSERT OR IGNORE INTO refunds VALUES (?, ?, ?)", key, order, cents)
    return "refunded"


app = fa.App([agent_workflow(agent)])


def execute(sql: str, *values: object) -> list[tuple[int, ...]]:
    with closing(sqlite3.connect("payments.db")) as database, database:
        return database.execute(sql, values).fetchall()


def reset() -> None:
    execute("DROP TABLE IF EXISTS refunds")
    execute("CREATE TABLE refunds (key TEXT PRIMARY KEY, order_id INTEGER, cents INTEGER)")


def refunds() -> dict[str, list[tuple[int, ...]]]:
    return {"refunds": execute("SELECT order_id, cents FROM refunds")}
