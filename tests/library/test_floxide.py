"""What floxide shows in its examples and tests, with the same results."""

import datetime as dt
import operator
import random
from typing import Annotated, Any, TypedDict

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

import flowactor as fa
from flowactor.flows import (
    Next,
    cron,
    daily,
    edge,
    every,
    exponential,
    fallback,
    flow,
    linear,
    merge,
    monthly,
    once,
    receive,
    retry,
    timer,
    weekly,
)
from flowactor.library import flow_nodes
from flowactor.testing import check, current_world, scenarios, simulate_test
from tests.library import floxide
from tests.library.floxide import Order
from tests.library.floxide_logs import LOGS
from tests.workflow.driver import Driver

sizes = pytest.mark.parametrize("nodes", [1, 3])


def execute(workflow, argument, nodes=3, app=floxide.app):
    """The result of a run in a simulated cluster."""

    async def body(cluster):
        return await cluster.client.execute(workflow.run, argument)

    return simulate_test(body, app=app, nodes=nodes)


# -- branches -----------------------------------------------------------------------------------


@pytest.mark.long
@sizes
def test_two_branches_and_a_counter(nodes):
    """The counter is 27, the log is in the declared order, and both outputs are there."""
    outcome = execute(floxide.Branches, 0, nodes)
    assert outcome.context["counter"] == 27
    assert outcome.context["logs"] == LOGS
    assert outcome.outputs == ["branch_a_success", "branch_b_success"]


@fa.step(on="branches", name="branch_a")
async def remote_a(context: floxide.Counted, value: str) -> Next[str]:
    await trio.sleep(2)
    return await floxide.branch_a.function(context, value)


@fa.step(on="branches", name="branch_b")
async def remote_b(context: floxide.Counted, value: str) -> Next[str]:
    await trio.sleep(2)
    return await floxide.branch_b.function(context, value)


Distributed = flow(
    "Distributed",
    floxide.initial,
    edge(floxide.initial, floxide.two_branches),
    edge(floxide.two_branches, remote_a, when=floxide.is_a),
    edge(floxide.two_branches, remote_b, when=floxide.is_b),
    context=floxide.COUNTED,
)


@pytest.mark.long
@pytest.mark.parametrize("killed", ["", "branches-1", "branches-2"])
def test_two_branches_on_two_workers(killed):
    """The counter is 27, also if a worker dies and the other one repeats its branch."""

    async def body(cluster):
        run = await cluster.client.start(Distributed.run, 0)
        await cluster.sleep(1)
        assert sorted(cluster.busy_workers().values()) == [["branch_a"], ["branch_b"]]
        if killed:
            cluster.crash(killed)
        return await run.result()

    outcome = simulate_test(body, app=fa.App([Distributed]))
    assert (outcome.context["counter"], outcome.context["logs"]) == (27, LOGS)


@pytest.mark.long
def test_a_thousand_times():
    """The log has the declared order in each of 1,000 runs, whichever branch is faster."""
    chance = random.Random(1)
    for _ in range(1000):
        outcome = Driver(floxide.Branches, 0, replays=False).run(shuffle=chance)
        assert (outcome.context["counter"], outcome.context["logs"]) == (27, LOGS)


def each_run_counts_to_27(world):
    """Every run has counted to 27, and has logged its lines in order."""
    for outcome in world.results.values():
        assert outcome.context["counter"] == 27
        assert [line for line in outcome.context["logs"] if line in LOGS] == LOGS


@pytest.mark.long
@pytest.mark.parametrize("workflow", [floxide.Branches, floxide.Retrying])
@settings(derandomize=True, max_examples=8)
@given(data=st.data())
def test_with_all_faults(workflow, data):
    """The result is the same under random faults of all kinds."""
    invariants = [each_run_counts_to_27]
    check(data.draw(scenarios(floxide.app, workflow, (0,), seconds=5.0, invariants=invariants)))


@pytest.mark.long
@sizes
def test_a_branch_fails_once(nodes):
    """With a way to try again the run ends with 27 and the failure in its log."""
    outcome = execute(floxide.Retrying, 0, nodes)
    assert outcome.context["counter"] == 27
    assert outcome.context["logs"] == [*LOGS[:3], "BranchB failed", LOGS[3]]


@pytest.mark.long
@sizes
def test_a_branch_fails(nodes):
    """Without one the run fails with the error, which is recorded. It does not hang."""

    async def body(cluster):
        run = await cluster.client.start(floxide.Failing.run, 0)
        with pytest.raises(fa.WorkflowFailed, match="branch_b_failed"):
            await run.result()
        return await run.query(floxide.Failing.errors)

    [error] = simulate_test(body, app=floxide.app, nodes=nodes)
    assert (error.node, error.error) == ("branch_b", "RuntimeError: branch_b_failed")


@pytest.mark.long
@sizes
def test_an_orchestrated_merge(nodes):
    """Results are in order, although three of ten attempts fail."""
    assert execute(floxide.Merge, 10, nodes) == [0, 10, 20, 30, 40, 50, 60, 70, 80, 90]


@pytest.mark.long
@sizes
def test_a_batch(nodes):
    """The doubled numbers in order, and their sum is large."""
    assert execute(floxide.Batch, [1, 2, 3, 4, 5], nodes) == ([2, 4, 6, 8, 10], ("Large", 30))


def test_branching():
    """Each number takes its way."""
    assert Driver(floxide.Branching, 5).run() == "SmallNode: 5 <= 10"
    assert Driver(floxide.Branching, 42).run() == "BigNode: 84"


# -- time-outs and cancellation -----------------------------------------------------------------


@fa.step(retry=floxide.once)
async def slow(seconds: float) -> float:
    await current_world().ledger("slow").record(seconds, seconds=seconds)
    return seconds


@fa.step(retry=floxide.once, start_to_close=0.5)
async def limited(seconds: float) -> float:
    await current_world().ledger("slow").record(seconds, seconds=seconds)
    return seconds


g = fa.Graph("Slow", float)
Slow = g.returns(g.step(slow, g.step(slow, g.step(slow, g.input))))
g = fa.Graph("Limited", float)
Limited = g.returns(g.step(limited, g.input))
slow_app = fa.App([Slow, Limited])


@pytest.mark.long
def test_cancellation_stops_successors():
    """Cancelled after 500 ms of a node of 2 s, no successor runs."""

    async def body(cluster):
        run = await cluster.client.start(Slow.run, 2.0)
        await cluster.sleep(0.5)
        await run.cancel()
        with pytest.raises(fa.WorkflowCancelled):
            await run.result()
        await cluster.sleep(10)
        assert cluster.world.ledger("slow").values == []
        with pytest.raises(fa.AlreadyClosed):
            await run.cancel()
        return (await run.describe()).status

    assert simulate_test(body, app=slow_app) is fa.RunStatus.CANCELLED


@pytest.mark.long
def test_time_limits():
    """A step has a limit, and so has the whole run: it ends in the third of three steps."""

    async def body(cluster):
        run = await cluster.client.start(Limited.run, 2.0)
        with pytest.raises(fa.WorkflowFailed) as caught:
            await run.result()
        assert isinstance(caught.value.__cause__, fa.StepTimedOut)
        run = await cluster.client.start(Slow.run, 0.4, timeout=1)
        with pytest.raises(fa.WorkflowTimedOut):
            await run.result()
        return [node.state for node in await run.query(Slow.progress)]

    states = simulate_test(body, app=slow_app)
    assert states == ["done", "done", "done", "stopped"]


# -- resuming -----------------------------------------------------------------------------------


@pytest.mark.long
def test_a_loop_is_resumed():
    """A loop to 5 that fails once ends with 5, also started anew. Starting a finished run again
    returns its result without executing anything, and one that never started is not found.
    """

    async def body(cluster):
        client = cluster.client
        assert (await client.execute(floxide.Loop.run, 0, id="a")).outputs == [5]
        assert (await client.execute(floxide.Loop.run, 0, id="b")).outputs == [5]
        run = client.get_handle("a")
        before = len(await run.history())
        assert (await client.execute(floxide.Loop.run, 0, id="a")).outputs == [5]
        assert len(await run.history()) == before
        with pytest.raises(fa.AlreadyClosed):
            await run.resume()
        with pytest.raises(fa.NotFound):
            await client.get_handle("c").resume()

    simulate_test(body, app=floxide.app)


def test_an_error_fallback():
    """The fallback sees the input and the error, and the run ends with its value."""

    @fa.step(retry=floxide.once)
    async def fail(context: Any, value: int) -> Next[str]:
        raise ValueError(f"no {value}")

    async def recover(context: Any, failed: tuple[int, Exception]) -> Next[str]:
        value, error = failed
        return Next(f"recovered {value}: {error}")

    recovering = flow("recovering", fail, fallback(fail, recover), context={})
    assert Driver(recovering, 7).run().outputs == ["recovered 7: no 7"]


def test_small_nodes():
    """The results of the small tests, one after another."""

    async def length(text: str) -> int:
        return len(text)

    async def multiply(left: int, right: int) -> int:
        return left * right

    async def add(left: int, right: int) -> int:
        return left + right

    def result(build, value, kind):
        g = fa.Graph("small", kind)
        return Driver(g.returns(build(g)), value).run()

    assert result(lambda g: g.step(length, g.input), "foo-42", str) == 6
    assert result(lambda g: g.step(multiply, g.input, 4), 3, int) == 12
    assert result(lambda g: g.step(multiply, g.input, 3), 7, int) == 21
    g = fa.Graph("inner", int)
    inner = g.returns(g.step(floxide.double, g.input))
    nested = result(lambda g: g.step(inner.call, g.step(inner.call, g.input)), 5, int)
    assert nested == 20
    assert result(lambda g: g.step(floxide.up_to, g.input), 10, int) == list(range(10))
    merged = result(lambda g: g.map(nearby, [g.input, g.step(add, g.input, 1)]), 10, int)
    assert merged == [[9, 10, 11], [10, 11, 12]]
    doubled = result(lambda g: g.map(floxide.double, g.step(floxide.up_to, g.input)), 10, int)
    assert doubled == [0, 2, 4, 6, 8, 10, 12, 14, 16, 18]


async def nearby(number: int) -> list[int]:
    return [number - 1, number, number + 1]


# -- retries ------------------------------------------------------------------------------------


def test_retries_wait():
    """A node that fails twice succeeds in its third attempt, after 100 and 200 ms."""

    @fa.step(retry=floxide.once)
    async def fail_twice(attempts: list[int]) -> str:
        if next(left) > 0:
            raise ConnectionError("again")
        return "success"

    patient = retry(fail_twice, exponential(0.1), attempts=3)
    left = iter([2, 1, 0])
    g = fa.Graph("patient", list[int])
    run = Driver(g.returns(g.step(patient, g.input)), [])
    assert run.run() == "success"
    assert run.seconds == pytest.approx(0.3)
    left = iter([1, 0])
    assert Driver(run.definition.cls, []).run() == "success"


def test_back_off_tables():
    """Waits in milliseconds after so many failures."""

    def table(back_off, *failed):
        return [round(1000 * back_off.wait(number)) for number in failed]

    assert table(linear(0.1, maximum=1), 1, 3, 20) == [100, 300, 1000]
    assert table(exponential(0.05, maximum=0.4), 1, 2, 3, 4, 5) == [50, 100, 200, 400, 400]
    assert table(linear(0.1, jitter=0.025), 2) == [225]
    assert linear(0.1, jitter=0.025).wait(2, chance=0) == 0.2
    assert exponential(1).wait(10_000) == 100


def test_retries_by_condition():
    """Only errors for which the condition is true are retried, and at most so often."""
    raised = []

    async def fail(kind: str) -> str:
        raised.append(kind)
        raise {"generic": RuntimeError, "other": KeyError}[kind](kind)

    def is_generic(error: Exception) -> bool:
        return isinstance(error, RuntimeError)

    picky = retry(fail, linear(0.1, jitter=0.1), attempts=3, when=is_generic)
    g = fa.Graph("picky", str)
    graph = g.returns(g.step(picky, g.input))
    for kind, error, times in (("generic", RuntimeError, 3), ("other", KeyError, 1)):
        raised.clear()
        with pytest.raises(error):
            Driver(graph, kind, replays=False).run()
        assert raised == [kind] * times


@pytest.mark.parametrize(
    "make",
    [
        lambda: linear(-1),
        lambda: exponential(1, 0.5),
        lambda: linear(1, jitter=float("nan")),
        lambda: retry(floxide.double, linear(1), attempts=0),
    ],
)
def test_retries_that_cannot_work_are_refused(make):
    """The message names the setting."""
    with pytest.raises(fa.ConfigurationError, match=r"initial|factor|jitter|attempts"):
        make()


@pytest.mark.long
@sizes
def test_orders(nodes):
    """Customers are told of success, a failed payment, and stock that did not answer in three
    tries. An order without a quantity is refused.
    """

    async def body(cluster):
        run, client = floxide.Ordering.run, cluster.client
        for order, notified in (
            (Order("Laptop", 1), "1 Laptop"),
            (Order("Laptop", 1, "payment"), "payment_failed"),
            (Order("Laptop", 1, "stock"), "stock_failed"),
        ):
            outcome = await client.execute(run, order, id=notified)
            assert outcome.context["notified"] == [notified]
        events = await client.get_handle("stock_failed").history()
        steps = [event.detail for event in events if event.kind == "step_scheduled"]
        assert sum("take_from_stock" in step for step in steps) == 3
        with pytest.raises(fa.WorkflowFailed, match="quantity is 0"):
            await client.execute(run, Order("Laptop", 0))

    simulate_test(body, app=floxide.app, nodes=nodes)


# -- merging ------------------------------------------------------------------------------------


class Merged(TypedDict):
    count: Annotated[int, operator.add]
    log: Annotated[list[str], operator.add]


def merged(*updates):
    return merge(Merged, Merged(count=0, log=[]), *updates)


def test_contexts_are_merged():
    """2 and 3 are 5, and lists are joined."""
    assert merged({"count": 2, "log": ["a", "b"]}, {"count": 3, "log": ["c"]}) == {
        "count": 5,
        "log": ["a", "b", "c"],
    }


updates = st.fixed_dictionaries({"count": st.integers(), "log": st.lists(st.text())})


@pytest.mark.long
@given(updates, updates, updates)
def test_merging_has_an_identity_and_is_associative(one, two, three):
    """An empty update changes nothing, and the grouping of updates does not matter."""
    assert merged(one, {}) == merged({}, one) == merged(one) == one
    assert merged(merged(one, two), three) == merged(one, merged(two, three))


# -- ends and pictures --------------------------------------------------------------------------


@pytest.mark.long
def test_a_node_dies_with_its_work():
    """A node is killed while it works on an item. Another one takes it over after the lease, and
    the run ends with one output.
    """

    async def body(cluster):
        run = await cluster.client.start(Slow.run, 1.0)
        await cluster.sleep(0.5)
        cluster.crash(cluster.owner(run))
        assert await run.result() == 1.0
        return cluster.world.ledger("slow").values

    assert simulate_test(body, app=slow_app) == [1.0, 1.0, 1.0]


def test_a_run_ends_with_its_last_branch():
    """A fast output does not complete the run while another branch is under way."""
    run = Driver(floxide.Branches, 0)
    run.execute()
    assert run.status == "running"
    run.execute()
    assert run.status == "completed"


DOT = """\
digraph "Ordering" {
    rankdir=LR;
    n0 [label="validate", shape=box];
    n1 [label="pay", shape=box];
    n2 [label="payment_failed", shape=box];
    n3 [label="take_from_stock", shape=box];
    n4 [label="stock_failed", shape=box];
    n5 [label="notify", shape=box];
    n0 -> n1;
    n1 -> n3;
    n1 -> n2 [style=dotted, color=red];
    n2 -> n5;
    n3 -> n5;
    n3 -> n4 [style=dotted, color=red];
    n4 -> n5;
}
"""


def test_a_picture():
    """Boxes from left to right, with dotted red arrows for errors, the same each time."""
    assert floxide.Ordering.dot() == floxide.Ordering.dot() == DOT


NOW = dt.datetime(2026, 3, 28, 12, 0, tzinfo=dt.UTC)  # the clocks change in the next night


@pytest.mark.parametrize(
    ("timetable", "expected"),
    [
        (once(NOW + dt.timedelta(hours=1)), ["03-28 13:00"]),
        (every(90), ["03-28 12:01", "03-28 12:03", "03-28 12:04"]),
        (daily("02:30", "Europe/Paris"), ["03-29 01:00", "03-30 00:30", "03-31 00:30"]),
        (weekly("mon", "09:00"), ["03-30 09:00", "04-06 09:00", "04-13 09:00"]),
        (monthly(31, "00:00"), ["03-31 00:00", "05-31 00:00", "07-31 00:00"]),
        (cron("*/20 12-13 * * sat"), ["03-28 12:20", "03-28 12:40", "03-28 13:00"]),
        (cron("0 0 1 jan,jul *"), ["07-01 00:00", "01-01 00:00", "07-01 00:00"]),
        (cron("0 0 13 * fri"), ["04-03 00:00", "04-10 00:00", "04-13 00:00"]),
        (cron("0 0 * * 7"), ["03-29 00:00", "04-05 00:00", "04-12 00:00"]),
        (cron("0 0 29 2 *"), ["02-29 00:00", "02-29 00:00", "02-29 00:00"]),
    ],
)
def test_timetables(timetable, expected):
    """The next moments of each kind of timer, in UTC."""
    found, moment = [], NOW
    while len(found) < 3 and (moment := timetable.next_after(moment)) is not None:
        found.append(f"{moment:%m-%d %H:%M}")
    assert found == expected


@pytest.mark.parametrize(
    "make",
    [
        lambda: cron("* * * *"),
        lambda: cron("60 * * * *"),
        lambda: cron("5-1 * * * *"),
        lambda: cron("*/0 * * * *"),
        lambda: cron("x * * * *"),
        lambda: cron("0 0 31 2 *"),
        lambda: daily("24:00"),
        lambda: daily("02:00", "Europe/Atlantis"),
        lambda: every(0),
        lambda: once(dt.datetime(2026, 1, 1)),  # noqa: DTZ001
    ],
)
def test_wrong_timetables(make):
    """The message says what is wrong."""
    with pytest.raises(fa.ConfigurationError):
        make()


nightly = timer("nightly", daily("02:00", "Europe/Paris"), times=3)
approve = receive("approve", str, timeout=7 * 86_400)


async def expire(context: Any, failed: tuple[Any, Exception]) -> Next[str]:
    return Next("nobody answered")


Nightly = flow("Nightly", nightly, context={})
Waiting = flow("Waiting", approve, fallback(approve, expire), context={})


@pytest.mark.long
def test_timers_survive_a_restart():
    """A timer of three nights fires three times, though the whole cluster restarts."""

    async def body(cluster):
        run = await cluster.client.start(Nightly.run, None)
        await cluster.sleep(days=1.5)
        cluster.power_cut()
        await cluster.restart()
        await cluster.sleep(days=2)
        return (await run.result()).outputs

    fired = simulate_test(body, app=fa.App([Nightly]))
    assert [moment.hour for moment in fired] == [fired[0].hour] * 3
    assert fired[2] - fired[0] == dt.timedelta(days=2)


@pytest.mark.long
def test_a_long_wait_for_an_event():
    """A suspended node goes on with the event, or after its time-out, through a restart."""

    async def body(cluster):
        first = await cluster.client.start(Waiting.run, None)
        second = await cluster.client.start(Waiting.run, None)
        await cluster.sleep(60)
        cluster.power_cut()
        await cluster.restart()
        await first.signal("approve", "yes")
        assert (await first.result()).outputs == ["yes"]
        await cluster.sleep(days=8)
        return (await second.result()).outputs

    assert simulate_test(body, app=fa.App([Waiting])) == ["nobody answered"]


@pytest.mark.long
@sizes
def test_unusual_ends(nodes):
    """A flow that only holds, ``NextAll`` at the end, and ``NextAll`` in a nested flow."""
    assert execute(floxide.Holding, 1, nodes).outputs == []
    assert execute(floxide.Ending, 1, nodes).outputs == [1, 2]
    assert execute(floxide.Composite, 1, nodes).outputs == [2, 4]


def test_a_batch_refuses_a_negative_limit():
    """It would call nothing, and pass on a list of None."""
    with pytest.raises(fa.ConfigurationError, match="limit is -1"):
        flow_nodes.batch(fa.sleep, limit=-1)
