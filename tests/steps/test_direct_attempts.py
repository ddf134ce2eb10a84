"""Bodies without a time limit, for which the engine has no task, in real threads."""

import gc
import threading
import weakref

import pytest
import trio

import flowactor as fa
from flowactor.cluster.runs.run_actor import RunActor
from flowactor.observability.events import ActorFailed, StepAbandoned, StepFinished
from flowactor.steps.threads import WorkerThreads
from tests.waiting import until_async

pytestmark = pytest.mark.processes

SEEN: list[str] = []
MAY_END = threading.Event()
WORDS = fa.Stream("words", str)


@fa.step
async def waits() -> None:
    SEEN.append("begun")
    try:
        await trio.sleep_forever()
    finally:
        SEEN.append("cleaned up")


@fa.step
def holds_on() -> None:
    SEEN.append("begun")
    MAY_END.wait(30)


@fa.step(retry=fa.FAIL_ON_ERROR)
def speaks() -> None:
    for number in range(5000):
        WORDS.send(str(number))


@fa.step
async def returns() -> None:
    SEEN.append("begun")


STEPS = {step.name: step for step in (waits, holds_on, speaks, returns)}


@fa.workflow
class Calls:
    async def run(self, name: str) -> None:
        await STEPS[name]()


APP = fa.App([Calls])


@pytest.fixture(autouse=True)
def _without_tasks(monkeypatch):
    monkeypatch.delattr(RunActor, "_execute")
    SEEN.clear()
    MAY_END.clear()
    yield
    MAY_END.set()


def outcomes(events) -> list[str]:
    return [event.outcome for event in events if isinstance(event, StepFinished)]


@pytest.mark.long
async def test_the_end_of_a_run_cancels_its_body(node_of, events, embedded):
    """The body cleans up, and returns its slot."""
    async with node_of(APP, embedded=embedded) as node:
        run = await node.client.start(Calls.run, "waits")
        await until_async(lambda: SEEN)
        await run.terminate()
        await until_async(lambda: outcomes(events) and not node.steps.slots.taken)
        assert SEEN == ["begun", "cleaned up"]
    assert outcomes(events) == ["cancelled"]


@pytest.mark.long
async def test_the_end_of_a_node_cancels_its_bodies(node_of, events, embedded):
    """Also in the event loop of the program, which goes on."""
    async with node_of(APP, embedded=embedded) as node:
        await node.client.start(Calls.run, "waits")
        await until_async(lambda: SEEN)
    await until_async(lambda: "cleaned up" in SEEN and outcomes(events) == ["cancelled"])


@pytest.mark.long
async def test_a_late_outcome_does_not_count(node_of, events):
    """An abandoned body keeps its slot until it ends."""
    async with node_of(APP, embedded=True) as node:
        run = await node.client.start(Calls.run, "holds_on")
        await until_async(lambda: SEEN)
        await run.cancel()
        await until_async(lambda: StepAbandoned in map(type, events))
        assert node.steps.slots.taken == 1
        MAY_END.set()
        await until_async(lambda: not node.steps.slots.taken)
    assert outcomes(events) == ["cancelled"]


@pytest.mark.long
async def test_a_result_waits_for_what_the_body_has_sent(node_of):
    """The values need several reports."""
    async with node_of(APP, embedded=True) as node:
        run = await node.client.start(Calls.run, "speaks")
        await run.result()
        assert len([value async for value in run.stream(WORDS)]) == 5000


@pytest.mark.long
async def test_a_body_without_a_thread_waits_for_one(node_of, monkeypatch):
    """The attempt does not count, and its slot is free again."""
    begin = WorkerThreads.begin

    def refuse_once(*_: object) -> None:
        monkeypatch.setattr(WorkerThreads, "begin", begin)
        SEEN.append("refused")
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(WorkerThreads, "begin", refuse_once)
    async with node_of(APP, embedded=True) as node:
        await (await node.client.start(Calls.run, "speaks")).result(30)
        assert node.steps.slots.taken == 0
    assert SEEN == ["refused"]


@pytest.mark.long
async def test_a_bug_at_the_end_of_a_body_restarts_only_its_run(node_of, events, monkeypatch):
    """The callback is supervised like a task."""
    ended = RunActor._step_ended

    def crash_once(*_: object) -> None:
        monkeypatch.setattr(RunActor, "_step_ended", ended)
        raise KeyError("a bug")

    monkeypatch.setattr(RunActor, "_step_ended", crash_once)
    async with node_of(APP, embedded=True) as node:
        await node.client.execute(Calls.run, "returns")
    assert SEEN == ["begun", "begun"]
    assert list(map(type, events)).count(ActorFailed) == 1


@pytest.mark.long
async def test_an_ended_run_needs_no_garbage_collector(node_of, monkeypatch):
    """No reference cycle keeps its actor."""
    close, actors = RunActor.close, []

    def noted(actor: RunActor) -> None:
        actors.append(weakref.ref(actor))
        close(actor)

    monkeypatch.setattr(RunActor, "close", noted)
    async with node_of(APP, embedded=True) as node:
        gc.disable()
        try:
            for _ in range(3):
                await node.client.execute(Calls.run, "returns")
            await until_async(lambda: actors[0]() is None)
        finally:
            gc.enable()
