"""Steps that use the client of their node."""

import asyncio
import traceback

import pytest
import trio

import flowactor as fa
from flowactor.simulation.faults import Crash
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.steps import inline_calls
from flowactor.testing import step_attempt

ONCE = fa.FAIL_ON_ERROR


@fa.workflow
class Gate:
    def __init__(self) -> None:
        self.key = 0

    async def run(self, number: int) -> int:
        await fa.wait_condition(lambda: self.key > 0)
        await fa.sleep(0.2)
        return number + self.key

    @fa.signal
    def unlock(self, key: int) -> None:
        self.key = key


async def pass_gate(number):
    client = fa.step_client()
    name = f"{fa.step_info().idempotency_key}/{number}"
    gate = await client.start(Gate.run, number, id=name)
    with pytest.raises(fa.NotFound):
        await client.get_handle("missing").describe()
    if (await gate.describe()).status.is_open:
        await gate.signal(Gate.unlock, 100)
    await client.variable(name, int).set(number)
    assert await client.variable(name, int).update(lambda old: old + 1) > number
    return await gate.result()


@fa.step
async def with_trio() -> int:
    return await pass_gate(1)


@fa.step(loop="asyncio")
async def with_asyncio() -> int:
    locked = await fa.step_client().start(Gate.run, 0, id="locked")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(locked.result(), 0.05)
    return sum(await asyncio.gather(pass_gate(2), pass_gate(3)))


@fa.step
def plainly() -> int:
    client = fa.sync.step_client()
    gate = client.start(Gate.run, 4)
    with pytest.raises(fa.NotFound):
        client.get_handle("missing").describe()
    gate.signal(Gate.unlock, 100)
    return gate.result()


@fa.workflow
class AllKinds:
    async def run(self) -> list[int]:
        return list(await fa.gather(with_trio(), with_asyncio(), plainly()))


RESULTS = [101, 205, 104]


@fa.step(retry=ONCE)
def plain_with_async_client() -> None:
    fa.step_client()


@fa.step(retry=ONCE)
async def async_with_blocking_client() -> None:
    fa.sync.step_client()


@fa.step(retry=ONCE, process=True)
def in_a_process() -> None:
    fa.sync.step_client()


@fa.workflow
class Mistakes:
    async def run(self) -> list[str]:
        calls = (plain_with_async_client(), async_with_blocking_client(), in_a_process())
        return [str(error) for error in await fa.gather(*calls, return_exceptions=True)]


@fa.step(retry=ONCE, start_to_close=1)
def waits_plainly() -> int:
    return fa.sync.step_client().execute(Gate.run, 0)


@fa.step(retry=ONCE, start_to_close=1, loop="asyncio")
async def waits_in_asyncio() -> int:
    try:
        return await fa.step_client().execute(Gate.run, 0)
    finally:
        await fa.step_client().variable("cleaned up", bool).set(True)


@fa.workflow
class Impatient:
    async def run(self) -> list[str]:
        ends = await fa.gather(waits_plainly(), waits_in_asyncio(), return_exceptions=True)
        return [type(end).__name__ for end in ends]


@fa.step
async def count_runs() -> int:
    return (await fa.step_client().list()).total


app = fa.App([Gate, AllKinds, Mistakes, Impatient, waits_plainly, count_runs])


@pytest.fixture
def flowactor_app():
    return app


def assert_explained(messages):
    plain, asynchronous, process = messages
    assert "call fa.sync.step_client() instead" in plain
    assert "call fa.step_client() instead" in asynchronous
    assert "in_a_process has process=True" in process


@pytest.mark.long
async def test_each_kind_of_step_has_a_client_in_a_simulation(simulated_cluster):
    """The wrong kind of client is refused, and so is a process step, as in production."""
    assert await simulated_cluster.client.execute(AllKinds.run) == RESULTS
    assert_explained(await simulated_cluster.client.execute(Mistakes.run))


@pytest.mark.long
async def test_a_step_can_time_out_while_it_waits_for_the_client(simulated_cluster):
    """An async step can still use the client to clean up."""
    client = simulated_cluster.client
    assert await client.execute(Impatient.run) == ["StepTimedOut"] * 2
    assert await client.variable("cleaned up", bool).get()


@pytest.mark.long
async def test_a_simulation_without_greenlet_says_what_to_install(simulated_cluster, monkeypatch):
    """The plain step still runs, up to its first request."""
    monkeypatch.setattr(inline_calls, "_HAS_GREENLET", False)
    with pytest.raises(fa.WorkflowFailed, match=r"install flowactor\[testing\]"):
        await simulated_cluster.client.execute(waits_plainly.run)


@pytest.mark.long
@pytest.mark.parametrize("depth", Depth, ids=lambda depth: depth.value)
def test_simulations_with_crashes_are_repeatable(depth):
    """Each node crashes in turn while the steps use its client."""

    def check_result(world):
        assert world.results["all"] == RESULTS

    scenario = Scenario(
        app=app,
        acts=(Start(1.0, "AllKinds", "all"),),
        faults=tuple(Crash(node, 0.9 + node * 0.2, 1.05 + node * 0.2) for node in (1, 2, 3)),
        seconds=3.0,
        horizon_seconds=10.0,
        invariants=(check_result,),
    )
    first, second = (simulate(scenario, depth) for _ in range(2))
    assert first.failure is None
    assert first.digest == second.digest


@fa.step(retry=fa.RetryPolicy(initial_interval=0.1, maximum_attempts=2))
def plain(case: int) -> int:
    if case == 1:
        raise ValueError(fa.step_info().attempt)
    return next(iter([])) if case == 2 else case


@fa.workflow
async def plain_steps() -> list[str]:
    results = []
    for case in range(3):
        try:
            results.append(str(await plain(case)))
        except Exception as error:  # noqa: BLE001
            results.append("".join(traceback.format_exception(error)))
    return results


def test_a_simulation_is_the_same_without_greenlet(monkeypatch):
    """Results, recorded tracebacks and the digest do not depend on whether it is installed."""
    results = []
    scenario = Scenario(
        app=fa.App([plain_steps]),
        nodes=1,
        acts=(Start(1.0, "plain_steps", "a"),),
        invariants=(lambda world: results.append(world.results["a"]),),
    )
    first = simulate(scenario)
    monkeypatch.setattr(inline_calls, "_HAS_GREENLET", False)
    assert (first.failure, first.digest) == (None, simulate(scenario).digest)
    assert results[0] == results[-1]


def test_core_depth_says_which_requests_need_node_depth():
    """It has no SQL to list runs with."""
    failure = simulate(Scenario(app=app, nodes=1, acts=(Start(1.0, "count_runs", "a"),))).failure
    assert "use --depth node" in failure.message


@pytest.mark.long
@pytest.mark.parametrize("program", ["sync", "asyncio", "trio"])
def test_each_kind_of_step_has_a_client_on_a_real_node(program, tmp_path):
    """The kind of program that embeds the node makes no difference."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)

    async def main():
        async with fa.Node(app, config) as node:
            return await node.client.execute(AllKinds.run)

    if program == "sync":
        with fa.sync.Node(app, config) as node:
            assert node.client.execute(AllKinds.run) == RESULTS
            assert_explained(node.client.execute(Mistakes.run))
    else:
        assert (asyncio.run(main()) if program == "asyncio" else trio.run(main)) == RESULTS


def test_a_unit_test_supplies_the_client():
    """Outside a step there is none, and the error says how to test the step."""
    with pytest.raises(fa.WorkflowMisuse, match=r"fa.step_client\(\) works only in the body"):
        fa.step_client()
    with step_attempt(), pytest.raises(fa.WorkflowMisuse, match=r"step_attempt\(client="):
        fa.sync.step_client()
    client = fa.sync.connect("127.0.0.1:1")  # connects at the first request
    with step_attempt(client=client):
        assert fa.sync.step_client() is client
