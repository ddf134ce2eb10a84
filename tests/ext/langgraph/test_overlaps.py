"""``invoke`` fails instead of losing an update if another caller writes to its thread."""

import asyncio
import itertools
import operator
from typing import Annotated, TypedDict

import pytest
from attrs import evolve
from langgraph.graph import START, StateGraph
from langgraph.pregel import _checkpoint
from langgraph.types import Command, RetryPolicy, Send, interrupt

import flowactor as fa
from flowactor.ext.langgraph import Saver, invoke
from flowactor.testing import step_attempt
from flowactor.workflow.steps.calls import described_by

STEPS = itertools.count()


class State(TypedDict):
    log: Annotated[list[str], operator.add]


class Thread:
    """A new thread of a graph that has one node."""

    def __init__(self, node, saver, **options):
        builder = StateGraph(State).add_node("n", node, **options).add_edge(START, "n")
        self.graph, self.name = builder.compile(saver), f"overlap {next(STEPS)}"
        self.config = {"configurable": {"thread_id": self.name}}

    async def give(self, given, **options):
        """Call ``invoke`` in a step of its own."""
        given = {"log": [given]} if isinstance(given, str) else given
        with step_attempt(idempotency_key=f"run:/advance#{next(STEPS)}"):
            return (await invoke(self.graph, given, self.name, **options))["log"]

    async def log(self):
        return (await self.graph.aget_state(self.config)).values["log"]


@pytest.fixture
def run(address):
    """Calls an async function with a client."""

    async def main(test):
        async with fa.connect(address) as client:
            await test(client)

    return lambda test: asyncio.run(main(test))


async def answer(state):
    return {"log": [f"re: {state['log'][-1]}"]}


@pytest.mark.parametrize("other", ["invoke", "update_state"])
def test_a_call_that_was_overtaken_fails(other, run):
    """The other caller's update stays in the thread."""

    async def test(client):
        has_begun, may_end = asyncio.Event(), asyncio.Event()

        async def slow(state):
            if state["log"] == ["one"]:
                has_begun.set()
                await may_end.wait()
            return await answer(state)

        thread = Thread(slow, Saver(client))
        first = asyncio.create_task(thread.give("one"))
        await has_begun.wait()
        if other == "invoke":
            await thread.give("two")
        else:
            await thread.graph.aupdate_state(thread.config, {"log": ["two", "re: two"]}, "n")
        may_end.set()
        with pytest.raises(fa.NonRetryableError, match="another caller has written"):
            await first
        assert await thread.log() == ["one", "two", "re: two"]

    run(test)


@pytest.mark.parametrize("earlier", [[], ["zero"]])
def test_one_of_two_calls_that_have_read_the_same_state_succeeds(earlier, run):
    """The other call fails before it runs a node."""

    async def test(client):
        barrier, answered = asyncio.Barrier(2), []

        class Simultaneous(Saver):
            async def aput(self, config, checkpoint, metadata, new_versions):
                if metadata["source"] == "input" and len(answered) == len(earlier):
                    await barrier.wait()
                return await super().aput(config, checkpoint, metadata, new_versions)

        async def node(state):
            answered.append(state["log"][-1])
            return await answer(state)

        thread = Thread(node, Saver(client))
        for text in earlier:
            await thread.give(text)
        thread.graph.checkpointer = Simultaneous(client)
        results = await asyncio.gather(*map(thread.give, "ab"), return_exceptions=True)
        assert {type(result) for result in results} == {list, fa.NonRetryableError}
        assert await thread.log() in results
        assert len(answered) == len(earlier) + 1

    run(test)


@pytest.mark.parametrize("how", ["input", "replay", "answer", "update", "bound"])
def test_a_caller_may_go_back_to_an_earlier_checkpoint(how, run):
    """The thread then continues on the new branch."""

    async def ask(state):
        return {"log": [interrupt("well?")]}

    async def test(client):
        thread = Thread(ask, Saver(client))
        graph = thread.graph
        await thread.give("one")
        past = (await graph.aget_state(thread.config)).config
        await thread.give(Command(resume="old"))
        if how == "update":
            await graph.aupdate_state(past, {"log": []}, START)
            await thread.give(None)
        elif how == "bound":
            thread.graph = graph.with_config(past)
            await thread.give({"log": []})
            thread.graph = graph
        else:
            given = {"input": {"log": []}, "replay": None, "answer": Command(resume="new")}[how]
            await thread.give(given, config=past)
        if how != "answer":
            await thread.give(Command(resume="new"))
        assert (await thread.give("two"))[:1] == ["one"]
        assert len(await thread.log()) == 3

    run(test)


def test_a_call_does_not_conflict_with_itself(run):
    """Each checkpoint is sent twice, parallel subgraphs are retried, and a node uses another
    thread.
    """

    class Repeating(Saver):
        async def aput(self, *args):
            await super().aput(*args)
            return await super().aput(*args)

    async def test(client):
        other, errors = Thread(answer, Saver(client)), [ConnectionError()]

        async def flaky(state):
            if errors:
                raise errors.pop()
            return await answer(state)

        async def asks_other(state):
            await other.graph.ainvoke(state, other.config)

        inner = StateGraph(State).add_node(flaky).add_edge(START, "flaky").compile()
        builder = StateGraph(State).add_node(asks_other).add_edge(START, "asks_other")
        builder.add_node("each", inner, retry_policy=RetryPolicy(initial_interval=0, jitter=False))
        builder.add_conditional_edges(START, lambda _: [Send("each", {"log": [x]}) for x in "ab"])
        thread = Thread(answer, None)
        thread.graph = builder.compile(Repeating(client))
        assert await thread.give("one") == ["one", "a", "re: a", "b", "re: b"]
        assert await other.log() == ["one", "re: one"]

    run(test)


@pytest.mark.parametrize("fails_at", [1, 2, 3])
def test_a_retry_continues_after_a_checkpoint_whose_confirmation_was_lost(fails_at, run):
    """The earlier attempt does not count as another caller."""
    puts = itertools.count(1)

    class Losing(Saver):
        async def aput(self, *args):
            config = await super().aput(*args)
            if next(puts) == fails_at:
                raise ConnectionError
            return config

    async def test(client):
        thread = Thread(answer, Losing(client))
        with step_attempt() as first, pytest.raises(ConnectionError):
            await invoke(thread.graph, {"log": ["one"]}, thread.name)
        with step_attempt(attempt=2, checkpoints=first.checkpoints):
            await invoke(thread.graph, {"log": ["one"]}, thread.name)
        assert await thread.log() == ["one", "re: one"]

    run(test)


def test_a_clock_that_is_behind_causes_no_conflict(run, monkeypatch):
    """The ids of checkpoints begin with the time, so a new id may be lower than its parent's."""

    async def test(client):
        thread, new_id = Thread(answer, Saver(client)), _checkpoint.uuid6
        await thread.give("one")
        monkeypatch.setattr(_checkpoint, "uuid6", lambda **kw: f"0{str(new_id(**kw))[1:]}")
        await thread.give("two")
        assert await thread.log() == ["one", "re: one", "two", "re: two"]

    run(test)


def test_only_the_old_handlers_are_called_during_an_upgrade(run):
    """The thread's actor may be on a node of flowactor 0.9.0."""
    called = set()

    class Watched(Saver):
        async def _write(self, thread, update, *args):
            called.add(update.__name__)
            return await super()._write(thread, update, *args)

    async def test(client):
        thread = Thread(answer, Watched(client))
        with step_attempt(), described_by(evolve(fa.step_info(), level=12)):
            await invoke(thread.graph, {"log": ["one"]}, thread.name)
        assert called == {"put", "put_writes"}
        assert await thread.give("two") == ["one", "re: one", "two", "re: two"]

    run(test)
