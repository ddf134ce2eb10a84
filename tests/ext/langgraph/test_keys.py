"""Each task and each tool call of a graph has its own idempotency key, which a retry keeps."""

import operator
from typing import Annotated, TypedDict

import pytest
from attrs import evolve
from langchain_core.messages import AIMessage
from langchain_core.tools import InjectedToolCallId, tool
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.func import entrypoint, task
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import RetryPolicy, Send

import flowactor as fa
from flowactor.ext.langgraph import GraphThread, Saver, invoke
from flowactor.ext.once import Once
from flowactor.levels import GRAPH_TASK_KEYS
from flowactor.testing import step_attempt
from flowactor.workflow.steps.calls import described_by

pytestmark = pytest.mark.long

AT_ONCE = RetryPolicy(initial_interval=0, jitter=False, retry_on=ConnectionError)


class State(TypedDict):
    log: Annotated[list[str], operator.add]


class Bank:
    """Ignores a payment whose key it knows, and loses its answer to the request ``fails_at``."""

    def __init__(self, fails_at=0):
        self.fails_at, self.requests, self.paid = fails_at, 0, {}

    def pay(self, whom):
        self.paid.setdefault(fa.step_info().idempotency_key, whom)
        self.requests += 1
        if self.requests == self.fails_at:
            raise ConnectionError
        return {"log": [whom]}

    def node(self, whom):
        return lambda _: self.pay(whom)


def chain(*nodes, **options):
    builder = StateGraph(State)
    for number, node in enumerate(nodes):
        builder.add_node(f"n{number}", node, **options)
        builder.add_edge(f"n{number - 1}" if number else START, f"n{number}")
    return builder


def sequence(bank):
    return chain(*map(bank.node, "abc"))


def loop(bank):
    again = chain(lambda state: bank.pay("abc"[len(state["log"])]))
    return again.add_conditional_edges("n0", lambda state: END if state["log"][2:] else "n0")


def sent(bank):
    inner = chain(lambda state: bank.pay(state["log"][0])).compile()
    builder = StateGraph(State).add_node("pay", inner)
    return builder.add_conditional_edges(
        START, lambda _: [Send("pay", {"log": [x]}) for x in "abc"]
    )


def retried_subgraphs(bank):
    inner = chain(lambda state: bank.pay(state["log"][0])).compile()

    async def outer(_):
        for whom in "abc":
            await inner.ainvoke({"log": [whom]})

    return chain(outer, retry_policy=AT_ONCE)


def retried_tasks(bank):
    @task
    async def pay(whom):
        bank.pay(whom)

    async def outer(_):
        for whom in "abc":
            await pay(whom)

    return chain(outer, retry_policy=AT_ONCE)


def with_tools(function, ids, orders):
    calls = [
        {"name": function.name, "args": {"order": order}, "id": call_id}
        for call_id, order in zip(ids, orders, strict=True)
    ]
    builder = StateGraph(MessagesState)
    builder.add_node("model", lambda _: {"messages": [AIMessage("", tool_calls=calls)]})
    builder.add_node("tools", ToolNode([function], handle_tool_errors=False))
    return builder.add_edge(START, "model").add_edge("model", "tools")


@pytest.fixture(scope="module")
def execute(tmp_path_factory):
    """Runs an async function as a step that has two attempts."""
    bodies = []

    @fa.step(loop="asyncio", retry=fa.RetryPolicy(initial_interval=0.01, maximum_attempts=2))
    async def run_graph() -> None:
        await bodies[-1](fa.step_info().run_id)

    config = fa.NodeConfig(
        data=tmp_path_factory.mktemp("node"), listen="127.0.0.1:0", bootstrap=True
    )
    with fa.sync.Node(fa.App([run_graph, GraphThread]), config) as node:

        def run(body):
            bodies.append(body)
            node.client.execute(run_graph.run)

        yield run


@pytest.mark.parametrize("fails_at", [0, 2])
@pytest.mark.parametrize("build", [sequence, loop, sent, retried_subgraphs, retried_tasks])
def test_each_task_pays_once(build, fails_at, execute):
    """No payment is taken for another one, and a lost answer causes no second payment."""
    bank = Bank(fails_at)
    graph = build(bank).compile(checkpointer=Saver())
    execute(lambda thread: invoke(graph, {"log": []}, thread))
    assert sorted(bank.paid.values()) == ["a", "b", "c"]


def test_each_task_of_an_entrypoint_pays_once(execute):
    """The step's second attempt resumes at the task that has failed."""
    bank = Bank(fails_at=2)
    pay = task(lambda whom: bank.pay(whom), name="pay")  # noqa: PLW0108

    @entrypoint(checkpointer=Saver())
    async def pay_all(names):
        return [await pay(whom) for whom in names]

    execute(lambda thread: invoke(pay_all, "abc", thread))
    assert sorted(bank.paid.values()) == ["a", "b", "c"]


@pytest.mark.parametrize("has_saver", [False, True])
def test_nodes_have_their_own_keys_without_invoke(has_saver, execute):
    """The step's second attempt starts the graph again."""
    bank = Bank(fails_at=2)
    graph = sequence(bank).compile(checkpointer=InMemorySaver() if has_saver else None)
    execute(lambda thread: graph.ainvoke({"log": []}, {"configurable": {"thread_id": thread}}))
    assert sorted(bank.paid.values()) == ["a", "b", "c"]


def test_each_tool_call_pays_once(execute):
    """Two calls are even equal, and have the same id."""
    bank = Bank(fails_at=2)

    @tool
    async def refund(order: str) -> str:
        """Refund an order."""
        return str(bank.pay(order))

    graph = with_tools(refund, ["", "", "x"], "aab").compile(checkpointer=Saver())
    execute(lambda thread: invoke(graph, {"messages": []}, thread))
    assert sorted(bank.paid.values()) == ["a", "a", "b"]


def test_the_arguments_of_a_tool_call_need_not_be_json(execute):
    """A node may build a call itself, with keys that JSON cannot sort or does not allow."""
    bank = Bank(fails_at=1)

    @tool
    async def book(seats: dict) -> str:
        """Book some seats."""
        return str(bank.pay("a"))

    async def node(_):
        seats = {1: "a", "total": 2, (3, 4): "b"}
        await book.ainvoke({"type": "tool_call", "id": "x", "args": {"seats": seats}})

    graph = chain(node).compile(checkpointer=Saver())
    execute(lambda thread: invoke(graph, {"log": []}, thread))
    assert (list(bank.paid.values()), bank.requests) == (["a"], 2)


@pytest.mark.parametrize(
    "ids",
    [("x" * 5000 + "1", "x" * 5000 + "2"), ("/" * 1000, "#" * 1000), ("é" * 999, "\0"), ("", "")],
    ids=["long", "escaped", "unusual", "empty"],
)
def test_the_recipe_for_tools_works_with_any_id(ids, execute):
    """The call that has returned is not repeated."""
    bank = Bank(fails_at=2)

    @tool
    async def refund(order: str, call_id: Annotated[str, InjectedToolCallId]) -> str:
        """Refund an order."""
        return await fa.compute(f"refund {order} {call_id}", lambda: str(bank.pay(order)))

    graph = with_tools(refund, ids, "ab").compile(checkpointer=Saver())
    execute(lambda thread: invoke(graph, {"messages": []}, thread))
    assert (sorted(bank.paid.values()), bank.requests) == (["a", "b"], 3)


def test_a_step_that_began_before_the_upgrade_keeps_its_key(execute):
    """A new key in its second attempt would pay again."""
    bank = Bank(fails_at=1)
    graph = chain(bank.node("a")).compile(checkpointer=Saver())

    async def across_the_upgrade(thread):
        info = fa.step_info()
        with described_by(evolve(info, level=GRAPH_TASK_KEYS - (info.attempt == 1))):
            await invoke(graph, {"log": []}, thread)

    execute(across_the_upgrade)
    assert (list(bank.paid.values()), bank.requests) == (["a"], 2)


def test_an_old_run_keeps_its_key_without_invoke():
    """Nothing is recorded there, so the level of the run decides."""
    bank = Bank()
    with step_attempt():
        old = evolve(fa.step_info(), run_level=GRAPH_TASK_KEYS - 1)
        with described_by(old):
            chain(bank.node("a")).compile().invoke({"log": []})
    assert list(bank.paid) == [old.idempotency_key]


def transaction(state):
    with Once(transaction).call((state,), {}):
        return {"log": ["written"]}


def test_each_node_has_only_one_transaction():
    """A second one would have the key of the first, and so would be skipped silently."""
    with step_attempt():
        assert (
            chain(transaction, transaction).compile().invoke({"log": []})["log"] == ["written"] * 2
        )
    twice = chain(lambda state: transaction(state) and transaction(state)).compile()
    with step_attempt(), pytest.raises(fa.NonRetryableError, match="only one such transaction"):
        twice.invoke({"log": []})
