"""What FlowRaft shows in its examples and tests, with the same results."""

import re
from itertools import pairwise

import pytest

import flowactor as fa
from flowactor.flows import Next, edge, exponential, flow
from flowactor.testing import simulate_test
from tests.library import flowraft
from tests.library.flowraft import Checked, Inventory, Notified, Order, Processed, Receipt
from tests.workflow.driver import Driver

sizes = pytest.mark.parametrize("nodes", [1, 3])
EXPRESS = Order("order_1", 99.99, express=True)


def played(workflow, argument, nodes):
    """The result of a run in a simulated cluster, its steps, and its metrics."""

    async def body(cluster):
        run = await cluster.client.start(workflow.run, argument)
        result = await run.result()
        events = [event for event in await run.history() if event.kind == "step_completed"]
        steps = [event.detail.rpartition("/")[2] for event in events]
        return result, steps, await run.query(workflow.metrics)

    return simulate_test(body, app=flowraft.app, nodes=nodes)


def t1(number: int) -> int:
    return number + 1


t2, t3 = (fa.step(name=name)(t1) for name in ("t2", "t3"))
first = fa.step(t1)


def test_tasks_become_ready():
    """Of three tasks that need each other, one is ready at a time."""
    g = fa.Graph("tasks", int)
    tasks = g.returns(g.step(t3, g.step(t2, g.step(first, g.input))))
    run = Driver(tasks, 0)
    for name in ("t1", "t2", "t3"):
        assert [re.sub(r".*/", "", pending) for pending in run.pending] == [name]
        run.execute()
    assert run.result() == 3


async def a(context: dict[str, int], value: int) -> Next[int]:
    return Next(value)


async def b(context: dict[str, int], value: int) -> Next[int]:
    return Next(value)


def test_wrong_graphs():
    """A cycle, a missing task, an unreachable one, and an empty graph are refused by name."""
    g, other = fa.Graph("g", int), fa.Graph("other", int)
    with pytest.raises(fa.ConfigurationError, match="a -> b -> a is a cycle"):
        flow("f", a, edge(a, b), edge(b, a), context={})
    with pytest.raises(fa.ConfigurationError, match="no edges lead from a to b"):
        flow("f", a, edge(b, a), context={})
    with pytest.raises(fa.ConfigurationError, match="g has no node t1: it belongs to another"):
        g.step(first, other.step(first, other.input))
    g.step(t2, g.input)
    with pytest.raises(fa.ConfigurationError, match="nothing uses t2"):
        g.returns(g.step(first, g.input))
    with pytest.raises(fa.ConfigurationError, match="empty has no nodes"):
        fa.Graph("empty", int).returns()


@pytest.mark.long
def test_a_run_never_goes_back():
    """Cancelling a run that has ended changes nothing, however it ended."""

    async def body(cluster):
        client = cluster.client
        completed = await client.start(flowraft.Conditional.run, True)
        await completed.result()
        failed = await client.start(Failing.run, 1)
        with pytest.raises(fa.WorkflowFailed):
            await failed.result()
        cancelled = await client.start(Waiting.run, 1)
        await cancelled.cancel()
        with pytest.raises(fa.WorkflowCancelled):
            await cancelled.result()
        statuses = []
        for run in (completed, failed, cancelled):
            with pytest.raises(fa.AlreadyClosed):
                await run.cancel()
            with pytest.raises(fa.AlreadyClosed):
                await run.resume()
            statuses.append((await run.describe()).status.value)
        return statuses

    app = fa.App([flowraft.Conditional, Failing, Waiting])
    assert simulate_test(body, app=app) == ["completed", "failed", "cancelled"]


async def fail(number: int) -> int:
    raise ValueError(number)


async def wait(number: int) -> int:
    await fa.sleep_forever()
    return number


g = fa.Graph("Failing", int)
Failing = g.returns(g.step(fail, g.input))
g = fa.Graph("Waiting", int)
Waiting = g.returns(g.step(wait, g.input))


def test_retry_delays():
    """The default waits, and those that begin with 500 ms and grow by half."""
    default, slower = exponential(1), exponential(0.5, 1.5)
    assert [default.wait(attempt) for attempt in range(4)] == [1, 1, 2, 4]
    assert slower.wait(2) == 0.75


@pytest.mark.long
def test_steps_wait_as_long_by_default():
    """Attempts of a step without a policy start after 1, 2 and 4 seconds."""

    @fa.step
    async def fail_thrice(number: int) -> int:
        return 1 // (fa.step_info().attempt > 3)

    g = fa.Graph("Retried", int)
    retried = g.returns(g.step(fail_thrice, g.input))

    async def body(cluster):
        run = await cluster.client.start(retried.run, 1)
        await run.result()
        events = await run.history()
        return [e.stamp_ns / 1e9 for e in events if e.kind in {"step_scheduled", "attempt_started"}]

    begun = simulate_test(body, app=fa.App([retried]))
    waits = [after - before for before, after in pairwise(begun)]
    assert waits[-3:] == pytest.approx([1, 2, 4], abs=0.2)


async def to_text(number: int) -> str:
    return str(number)


async def upper(text: str) -> str:
    return text.upper()


def test_edges_are_typed():
    """Edges whose types fit build a graph; others fail with a text that names both nodes."""
    g = fa.Graph("typed", int)
    text = g.step(to_text, g.input)
    assert Driver(g.returns(g.step(upper, text)), 5).result() == "5"
    g = fa.Graph("typed", int)
    with pytest.raises(fa.ConfigurationError, match="to_text wants number: int, but upper is str"):
        g.step(to_text, g.step(upper, g.step(to_text, g.input)))


def test_an_unknown_branch_fails():
    """If a switch returns a branch that does not exist, the run fails."""

    def branch(text: str) -> str:
        return text

    g = fa.Graph("switch", str)
    switch = g.returns(g.match(branch, g.input, cases={"a": upper}))
    assert Driver(switch, "a").result() == "A"
    with pytest.raises(fa.InvalidInput, match="branch returned 'b', but the cases are: 'a'"):
        Driver(switch, "b").result()


@pytest.mark.long
@sizes
def test_an_order(nodes):
    """The receipt is the result of the run, after two tasks."""
    receipt, steps, metrics = played(flowraft.Ordering, Order("order_123", 99.99), nodes)
    assert receipt == Receipt("order_123", "pay_order_123", 99.99)
    assert steps == ["take_payment", "make_receipt"]
    assert metrics == {"started": 2, "done": 2, "failed": 0}


@pytest.mark.long
@sizes
def test_parallel_items(nodes):
    """Three items are processed at the same time, and merged into one result."""
    order = Order("order_1", 1.0, items=["item1", "item2", "item3"])
    processed, steps, _ = played(flowraft.Parallel, order, nodes)
    assert processed == Processed("order_1", 3)
    assert len(steps) == 3


@pytest.mark.long
@sizes
@pytest.mark.parametrize(
    ("valid", "result", "step"),
    [(True, "processed", "process"), (False, "validation failed", "refuse")],
)
def test_a_condition(nodes, valid, result, step):
    """Only the chosen branch runs."""
    found, steps, _ = played(flowraft.Conditional, valid, nodes)
    assert (found, steps) == (result, [step])


@pytest.mark.long
@sizes
@pytest.mark.parametrize("express", [True, False])
def test_a_shop(nodes, express):
    """Two inventories are merged, only express orders are announced, and two messages are sent."""
    sale, steps, _ = played(flowraft.Shop, Order("order_1", 99.99, express), nodes)
    assert sale.inventory == Inventory(True, [Checked("north", True), Checked("south", True)])
    assert sale.shipping == f"{'express' if express else 'standard'} shipping of order_1"
    assert steps.count("notify_express") == express
    assert sale.notified == Notified(["email", "sms"], True)
