"""``invoke`` continues a graph after a failure at any point, and feeds it each input once."""

import asyncio
import itertools
import operator
import threading
from typing import Annotated, TypedDict

import pytest
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt

import flowactor as fa
from flowactor.ext.langgraph import GraphThread, Saver, invoke
from flowactor.testing import step_attempt


class State(TypedDict):
    log: Annotated[list[str], operator.add]


class Crash(Exception):
    pass


class CrashingSaver(InMemorySaver):
    """Stores nothing more once ``writes_left`` is used up."""

    writes_left = float("inf")

    def count(self):
        self.writes_left -= 1
        if self.writes_left < 0:
            raise Crash

    async def aput(self, *args):
        self.count()
        return await super().aput(*args)

    async def aput_writes(self, config, writes, task_id, task_path=""):
        self.count()
        return await super().aput_writes(config, writes, task_id, task_path)


def says(text):
    async def node(state):
        return {"log": [text]}

    return node


async def asks_twice(state):
    return {"log": [f"{interrupt('who?')} {interrupt('what?')}"]}


def chain(*nodes, **options):
    builder = StateGraph(State).add_sequence([(f"n{at}", node) for at, node in enumerate(nodes)])
    return builder.add_edge(START, "n0").compile(**options)


def parallel_questions(**options):
    builder = StateGraph(State).add_node("quiet", says("quiet")).add_node("ask", asks_twice)
    return builder.add_edge(START, "quiet").add_edge(START, "ask").compile(**options)


CALLS = itertools.count()
HELLO, AGAIN = {"log": ["hello"]}, {"log": ["again"]}
ANSWERS = [HELLO, Command(resume="Ada"), Command(resume="tea")]
CONVERSATIONS = {
    "turns": (lambda **o: chain(says("a"), says("b"), **o), [HELLO, AGAIN]),
    "questions": (parallel_questions, ANSWERS),
    "subgraph": (lambda **o: chain(chain(asks_twice), **o), ANSWERS),
    "update": (
        lambda **o: chain(asks_twice, **o),
        [HELLO, Command(resume="Ada", update=AGAIN), Command(resume="tea")],
    ),
    "before": (
        lambda **o: chain(*map(says, "abc"), interrupt_before=["n1", "n2"], **o),
        [HELLO, None, None],
    ),
    "after": (
        lambda **o: chain(*map(says, "abc"), interrupt_after=["n0", "n1"], **o),
        [HELLO, None, None],
    ),
}


def summary(result):
    return result["log"], [each.value for each in result.get("__interrupt__", ())]


async def with_crash(graph, given, writes):
    """Crash after this many writes, or else just before the result is recorded. Then retry."""
    saver, has_crashed = graph.checkpointer, False
    saver.writes_left = writes
    with step_attempt(idempotency_key=f"call {next(CALLS)}") as first:
        key = fa.step_info().idempotency_key
        try:
            await invoke(graph, given, "t")
        except Crash:
            has_crashed = True
    saver.writes_left = float("inf")
    recorded = {name: value for name, value in first.checkpoints.items() if "/" in name}
    with step_attempt(attempt=2, checkpoints=recorded, idempotency_key=key):
        return summary(await invoke(graph, given, "t")), has_crashed


@pytest.mark.parametrize("name", CONVERSATIONS)
def test_a_crash_at_any_write_changes_nothing(name):
    """Each call returns what LangGraph itself returns without a crash."""
    make_graph, inputs = CONVERSATIONS[name]

    async def main():
        plain, config = (
            make_graph(checkpointer=InMemorySaver()),
            {"configurable": {"thread_id": "t"}},
        )
        expected = [summary(await plain.ainvoke(given, config)) for given in inputs]
        for writes in range(30):
            graph = make_graph(checkpointer=CrashingSaver())
            results = [await with_crash(graph, given, writes) for given in inputs]
            assert [result for result, _ in results] == expected, writes
            if not any(has_crashed for _, has_crashed in results):
                break
        return writes

    assert 3 < asyncio.run(main()) < 29


def test_an_answer_is_not_used_again_after_its_node_has_failed():
    """The retry of a node that failed between two questions still asks the second one."""
    failures = [Crash()]

    async def flaky(state):
        who = interrupt("who?")
        if failures:
            raise failures.pop()
        return {"log": [f"{who} {interrupt('what?')}"]}

    graph = chain(flaky, checkpointer=InMemorySaver())
    with step_attempt(idempotency_key="first"):
        asyncio.run(invoke(graph, HELLO, "t"))
    with step_attempt() as failed, pytest.raises(Crash):
        asyncio.run(invoke(graph, Command(resume="Ada"), "t"))
    with step_attempt(attempt=2, checkpoints=failed.checkpoints):
        result = asyncio.run(invoke(graph, Command(resume="Ada"), "t"))
    assert summary(result) == (["hello"], ["what?"])


def test_a_step_may_invoke_a_thread_twice():
    """Both inputs arrive, and a retry returns both results without running the graph."""
    graph = chain(says("a"), checkpointer=InMemorySaver())

    async def body():
        return [(await invoke(graph, given, "t"))["log"] for given in (HELLO, AGAIN)]

    with step_attempt() as first:
        results = asyncio.run(body())
    with step_attempt(attempt=2, checkpoints=first.checkpoints):
        assert asyncio.run(body()) == results == [["hello", "a"], ["hello", "a", "again", "a"]]


def test_graphs_that_cannot_be_resumed_are_refused():
    """No checkpointer, a breakpoint in a subgraph, and a thread that another caller has used."""
    nested = chain(chain(says("a"), interrupt_before=["n0"]), checkpointer=InMemorySaver())
    for graph, message in ((chain(says("a")), "needs a graph with"), (nested, "subgraph n0 has")):
        with step_attempt(), pytest.raises(fa.NonRetryableError, match=message):
            asyncio.run(invoke(graph, HELLO, "t"))
    graph = chain(says("a"), checkpointer=CrashingSaver())
    graph.checkpointer.writes_left = 1
    with step_attempt() as failed, pytest.raises(Crash):
        asyncio.run(invoke(graph, HELLO, "t"))
    graph.checkpointer.writes_left = 99
    asyncio.run(graph.ainvoke(AGAIN, {"configurable": {"thread_id": "t"}}))
    with (
        step_attempt(attempt=2, checkpoints=failed.checkpoints),
        pytest.raises(fa.NonRetryableError, match="another caller has used the thread"),
    ):
        asyncio.run(invoke(graph, HELLO, "t"))


def test_a_restart_and_a_fork_continue_between_parallel_nodes(tmp_path):
    """On real nodes, finished graph nodes never run again, and the input arrives once."""
    ran, saved = [], threading.Event()

    async def fast(state):
        ran.append("fast")
        return {"log": ["fast"]}

    async def slow(state):
        ran.append("slow")
        if ran.count("slow") == 1:
            await asyncio.Future()  # until the node stops
        if ran.count("slow") == 2:
            raise fa.NonRetryableError("the model is down")
        return {"log": ["slow"]}

    class WatchedSaver(Saver):
        async def aput_writes(self, config, writes, task_id, task_path=""):
            await super().aput_writes(config, writes, task_id, task_path)
            if ("log", ["fast"]) in writes:
                saved.set()

    builder = StateGraph(State).add_node(fast).add_node(slow)
    graph = builder.add_edge(START, "fast").add_edge(START, "slow").compile(WatchedSaver())

    @fa.step(loop="asyncio")
    async def research() -> list[str]:
        return (await invoke(graph, HELLO, "t"))["log"]

    app = fa.App([research, GraphThread])
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(app, config) as node:
        node.client.start(research.run, id="research")
        assert saved.wait(60)
    with fa.sync.Node(app, config) as node:
        run = node.client.get_handle("research")
        assert run.wait().status is fa.RunStatus.FAILED
        assert run.fork().result() == ["hello", "fast", "slow"]
    assert sorted(ran) == ["fast", "slow", "slow", "slow"]
