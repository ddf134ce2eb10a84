"""Each task of a graph gets its own checkpoints, whichever tasks a retry skips."""

import asyncio
import operator
from contextlib import suppress
from typing import Annotated, TypedDict

import pytest
from attrs import evolve
from langchain_core.callbacks import AsyncCallbackManager
from langchain_core.tracers.run_collector import RunCollectorCallbackHandler
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.errors import NodeTimeoutError
from langgraph.func import entrypoint, task
from langgraph.graph import END, START, StateGraph
from langgraph.types import Command, RetryPolicy, Send, interrupt

import flowactor as fa
from flowactor.ext.langgraph import invoke
from flowactor.ext.langgraph.tasks import HandedOver
from flowactor.testing import step_attempt
from flowactor.workflow.steps.calls import described_by
from flowactor.workflow.steps.checkpoints import Checkpoints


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
def test_a_resumed_graph_pays_once_and_mixes_nothing_up(build, fails_at, caplog):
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
    assert "fa.compute('thread'" not in caplog.text
    assert "fa.compute('langgraph" not in caplog.text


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


class SlowWarehouse(ConnectionError, TimeoutError):
    """A node's own timeout must not be taken for a timeout of its siblings."""


class Bank:
    """A payment, and a look-up that fails once while the payment is running."""

    def __init__(self, seconds=0.05):
        self._seconds, self._events, self._errors = seconds, [], [SlowWarehouse()]

    async def _pay(self):
        self._events.append("began")
        try:
            await asyncio.sleep(self._seconds)
        except asyncio.CancelledError:
            self._events.append("cancelled")
            raise

    async def pay(self, state):
        await fa.compute("pay", self._pay)

    async def look_up(self, state):
        while not self._events:  # noqa: ASYNC110  # each attempt has another event loop
            await asyncio.sleep(0)
        if self._errors:
            raise self._errors.pop()


def only(node, **options):
    return StateGraph(State).add_node("n", node, **options).add_edge(START, "n")


def with_timeout(kind, node, seconds):
    async def wait_for(state):
        await asyncio.wait_for(node(state), seconds)

    async def timeout(state):
        async with asyncio.timeout(seconds):
            await asyncio.gather(node(state))

    limited = {"wait_for": wait_for, "timeout": timeout}.get(kind, node)
    return only(limited, timeout=seconds if kind == "node" else None)


@pytest.mark.parametrize("kind", ["none", "wait_for", "timeout", "node"])
@pytest.mark.parametrize("is_nested", [False, True])
def test_a_failing_node_lets_the_call_of_its_sibling_finish(kind, is_nested):
    """A timeout that has not expired makes no difference, and neither does a subgraph."""
    bank = Bank()
    builder = with_timeout(kind, bank.pay, 60)
    builder = only(builder.compile()) if is_nested else builder
    graph = (
        builder.add_node("other", bank.look_up).add_edge(START, "other").compile(InMemorySaver())
    )
    graph.step_timeout = 60
    run(lambda: invoke(graph, {"log": []}, "thread"))
    assert bank._events == ["began"]


@pytest.mark.parametrize("kind", ["wait_for", "timeout", "node", "graph"])
def test_a_timeout_interrupts_a_call(kind, caplog):
    """The graph does not wait for the call, which would end with a warning."""
    bank = Bank(600)
    graph = with_timeout(kind, bank.pay, 0.1).compile(InMemorySaver())
    graph.step_timeout = 0.1 if kind == "graph" else None
    with step_attempt(), pytest.raises((TimeoutError, NodeTimeoutError)):
        asyncio.run(invoke(graph, {"log": []}, "thread"))
    assert bank._events.count("began") == bank._events.count("cancelled")
    assert "has waited" not in caplog.text


@pytest.mark.parametrize(("shape", "level"), [("plain", 11), ("gather", 11), ("plain", 10)])
def test_the_retry_policy_of_a_node_pays_once(shape, level, caplog):
    """The payment may still be running when the retry begins. A repetition gets a warning."""
    bank = Bank()

    async def plain(state):
        await bank.pay(state)
        await bank.look_up(state)

    async def gather(state):
        await asyncio.gather(bank.pay(state), bank.look_up(state))

    node = {"plain": plain, "gather": gather}[shape]
    policy = RetryPolicy(initial_interval=0, jitter=False)
    graph = only(node, retry_policy=policy).compile(InMemorySaver())
    with step_attempt(), described_by(evolve(fa.step_info(), checkpoints=Checkpoints(level))):
        asyncio.run(invoke(graph, {"log": []}, "thread"))
    repeats = level == 10
    assert (len(bank._events), "new idempotency keys" in caplog.text) == (1 + repeats, repeats)


def retried(kind, function):
    """A graph in which ``function`` has a retry policy."""
    policy = RetryPolicy(initial_interval=0, jitter=False)

    async def calls_task(state):
        await task(retry_policy=policy)(function)(state)

    if kind == "entrypoint":
        return entrypoint(InMemorySaver(), retry_policy=policy)(function)
    sending = StateGraph(State).add_node("n", function, retry_policy=policy)
    sending.add_conditional_edges(START, lambda state: [Send("n", state)])
    builders = {
        "node": only(function, retry_policy=policy),
        "send": sending,
        "task": only(calls_task),
    }
    return builders[kind].compile(InMemorySaver())


def nested(shape, function):
    """Returns a function that runs ``function`` in an inner task or graph."""

    @task
    async def inner(state):
        await function(state)

    @task
    async def outer(state):
        await inner(state)

    subgraph, separate = only(function).compile(), only(function).compile(InMemorySaver())
    return {
        "task": inner,
        "nested task": outer,
        "subgraph": subgraph.ainvoke,
        "memory": only(function).compile(checkpointer=True).ainvoke,
        "thread": lambda state: separate.ainvoke(state, {"configurable": {"thread_id": "inner"}}),
        "compute": lambda state: fa.compute("all", lambda: subgraph.ainvoke(state)),
        "invoke": lambda state: invoke(separate, state, "inner"),
    }[shape]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["node", "send", "entrypoint", "task"])
@pytest.mark.parametrize(
    "shape", ["task", "nested task", "subgraph", "memory", "thread", "compute", "invoke"]
)
@pytest.mark.parametrize("fails", ["never", "before", "inside", "after"])
def test_a_retry_never_repeats_the_calls_of_inner_tasks(kind, shape, fails):
    """The step takes over the retry. If it cannot, the graph stops before the repeated call."""
    keys, errors = [], [ConnectionError(), ConnectionError()]

    def reach(place):
        if place == fails and errors:
            raise errors.pop()

    async def pay(state):
        await fa.compute("pay", lambda: keys.append(fa.step_info().idempotency_key))
        reach("inside")

    inner = nested(shape, pay)

    async def pay_twice(state):
        reach("before")
        await inner(state)
        await inner(state)
        reach("after")

    graph, checkpoints, outcome = retried(kind, pay_twice), None, None
    for number in (1, 2, 3):
        with step_attempt(attempt=number, checkpoints=checkpoints) as attempt:
            try:
                asyncio.run(invoke(graph, {"log": []}, "thread"))
                outcome = "completed"
            except HandedOver:
                checkpoints = attempt.checkpoints
                continue
            except fa.NonRetryableError as error:
                outcome = "stopped" if "from scratch" in str(error) else error
        break
    stopped = {("compute", "inside"): 1, ("thread", "inside"): 1, ("thread", "after"): 2}
    assert outcome == ("stopped" if (shape, fails) in stopped else "completed")
    assert len(keys) == stopped.get((shape, fails), 2)
    assert len(set(keys)) == len(keys)


@pytest.mark.parametrize("place", ["list", "manager", "graph"])
def test_watching_for_retries_keeps_the_callbacks_of_the_user(place):
    """They are still called, and their list is not changed."""
    collector = RunCollectorCallbackHandler()
    graph = only(Bank(0).pay).compile(InMemorySaver())
    manager = AsyncCallbackManager([collector])
    config = {"callbacks": manager if place == "manager" else manager.handlers}
    if place == "graph":
        graph, config = graph.with_config(config), None
    with step_attempt():
        asyncio.run(invoke(graph, {"log": []}, "thread", config=config))
    assert (len(collector.traced_runs), manager.handlers) == (1, [collector])


def test_a_graph_that_is_invoked_twice_pays_twice():
    """Without a checkpointer, its tasks have the same names, but they are not retries."""
    bank = Bank(0)
    graph = only(bank.pay).compile()
    with step_attempt():
        for _ in range(2):
            asyncio.run(graph.ainvoke({"log": []}))
    assert len(bank._events) == 2
