"""Each task of a graph gets its own checkpoints, whichever tasks a retry skips."""

import asyncio
import operator
from contextlib import suppress
from typing import Annotated, TypedDict

import pytest
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.func import entrypoint, task
from langgraph.graph import END, START, StateGraph
from langgraph.types import Command, RetryPolicy, Send, interrupt

import flowactor as fa
from flowactor.ext.langgraph import invoke
from flowactor.testing import step_attempt


class State(TypedDict):
    log: Annotated[list[str], operator.add]


class Model:
    """Repeats each question. The step fails once, after the answer with number ``fails_at``."""

    def __init__(self, fails_at):
        self.fails_at, self.paid, self.answers = fails_at, [], 0

    def pay(self, question):
        self.paid.append(question)
        return question

    async def ask(self, question):
        answer = await fa.compute("ask", self.pay, question)
        assert answer == question
        self.answers += 1
        if self.answers == self.fails_at:
            raise ConnectionError
        return {"log": [answer]}

    def node(self, name):
        async def node(state):
            return await self.ask(f"{name} {len(state['log'])}")

        return node


def chain(*nodes):
    builder = StateGraph(State).add_sequence([(f"n{at}", node) for at, node in enumerate(nodes)])
    return builder.add_edge(START, "n0")


def sequence(model):
    return chain(*map(model.node, "abc"))


def parallel(model):
    builder = StateGraph(State)
    for name in "abc":
        builder.add_node(name, model.node(name)).add_edge(START, name)
    return builder


def loop(model):
    again = chain(model.node("a"))
    return again.add_conditional_edges("n0", lambda state: END if state["log"][2:] else "n0")


def sends(model):
    builder = StateGraph(State).add_node("ask", model.ask)
    return builder.add_conditional_edges(START, lambda _: [Send("ask", each) for each in "abc"])


def subgraphs(model):
    inner = chain(model.node("a"), model.node("b")).compile()
    return chain(inner).add_conditional_edges("n0", lambda state: END if state["log"][2:] else "n0")


def questions(model):
    async def node(state):
        await model.ask("before")
        return await model.ask(interrupt("what?"))

    return chain(model.node("a"), node)


def run(body):
    checkpoints = None
    for _ in range(2):
        with step_attempt(checkpoints=checkpoints) as attempt, suppress(ConnectionError):
            return asyncio.run(body())
        checkpoints = attempt.checkpoints
    pytest.fail("the retry has failed")


@pytest.mark.parametrize("fails_at", [2, pytest.param(3, marks=pytest.mark.long)])
@pytest.mark.parametrize("build", [sequence, parallel, loop, sends, subgraphs, questions])
def test_a_resumed_graph_pays_once_and_mixes_nothing_up(build, fails_at):
    """A retry makes the same calls, with the same results, as an attempt that never fails."""

    def outcome(model):
        graph = build(model).compile(checkpointer=InMemorySaver())

        async def body():
            state = await invoke(graph, {"log": []}, "thread")
            if "__interrupt__" in state:
                state = await invoke(graph, Command(resume="after"), "thread")
            return state

        return run(body), sorted(model.paid)

    assert outcome(Model(fails_at)) == outcome(Model(0))


@pytest.mark.parametrize("build", [sequence, parallel, subgraphs])
def test_a_graph_that_starts_again_finds_its_checkpoints(build):
    """Without a checkpointer, the ids of the tasks differ in each attempt."""
    model = Model(2)
    run(lambda: build(model).compile().ainvoke({"log": []}))
    assert len(model.paid) == len(set(model.paid))


def test_tasks_of_the_functional_api():
    """Finished tasks are skipped like finished nodes."""
    model = Model(2)
    ask = task(model.ask, name="ask")

    @entrypoint(checkpointer=InMemorySaver())
    async def graph(names):
        return [await ask(name) for name in names]

    run(lambda: invoke(graph, "abc", "thread"))
    assert model.paid == list("abc")


def test_a_node_that_langgraph_has_retried():
    """The calls of the node's second try are not handed to later calls of its first try."""
    model, errors = Model(3), [TimeoutError()]

    async def node(state):
        await model.ask("first")
        if errors:
            raise errors.pop()
        return await model.ask("second")

    policy = RetryPolicy(initial_interval=0, jitter=False, retry_on=TimeoutError)
    builder = StateGraph(State).add_node("n", node, retry_policy=policy).add_edge(START, "n")
    graph = builder.compile(checkpointer=InMemorySaver())
    assert run(lambda: invoke(graph, {"log": []}, "thread")) == {"log": ["second"]}
