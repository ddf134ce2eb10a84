"""Nodes of flows that are made of functions, and those that wait for time or signals."""

import datetime as dt
from itertools import pairwise
from typing import Any

import flowactor as fa
from flowactor.flows import (
    Next,
    NextAll,
    batch,
    edge,
    every,
    fallback,
    flow,
    join,
    linear,
    react,
    receive,
    retry,
    source,
    split,
    task,
    timer,
)
from tests.library.shop import Approval, Order
from tests.library.work_flow import EMPTY, Context, Work
from tests.workflow.driver import Driver


@fa.step
async def double(number: int) -> int:
    return 2 * number


async def count_to(number: int) -> list[int]:
    return list(range(number))


async def add_up(numbers: list[int]) -> int:
    return sum(numbers)


def test_functions_become_nodes():
    """``split``, ``task`` and ``batch`` use functions that know nothing of the flow."""
    parts, doubled, summed = split(count_to), task(double), task(add_up)
    apart = flow("apart", parts, edge(parts, doubled), join(doubled, summed), context={})
    assert Driver(apart, 5).run().outputs == [20]
    several = batch(double, limit=2)
    listed = flow("listed", several, context={})
    run = Driver(listed, [1, 2, 3])
    assert len(run.steps) == 2
    assert run.run().outputs == [[2, 4, 6]]


def test_flows_and_graphs_are_nodes():
    """``task(Other.call)`` runs another one as a part of this flow."""
    inner = task(Work.call)

    async def outputs(context: Context, outcome: Any) -> NextAll[str]:
        return NextAll(outcome.outputs)

    outer = flow("outer", inner, edge(inner, outputs), context=EMPTY)
    assert Driver(outer, ["a", "b"]).run().outputs == ["A B"]
    assert 'subgraph n0_graph["work"]' in outer.mermaid()


def test_a_graph_that_is_retried_keeps_its_name():
    """So it is drawn as itself, and a flow may have several."""
    again = task(retry(Work.call, linear(1), attempts=2))
    outer = flow("outer", again, context={})
    assert 'subgraph n0_graph["work"]' in outer.mermaid()
    assert [node.name for node in Driver(outer, []).query(outer.progress)] == ["work"]


def test_a_flow_receives_the_signals_of_its_graphs():
    """A graph inside a flow waits for the same signals as on its own."""
    approved = task(Approval.call)
    outer = flow("outer", approved, context={})
    run = Driver(outer, Order("7", []))
    run.signal(outer.approve, True)
    assert run.result().outputs == ["7: True"]


def test_a_source_passes_on_until_there_is_nothing():
    """Each item goes on at once, while the source gets the next one."""

    @fa.step
    async def read(number: int) -> int | None:
        return number if number < 3 else None

    items, doubled = source(read), task(double)
    run = Driver(flow("reading", items, edge(items, doubled), context={}), None)
    run.execute()
    assert {key[1] for key in run.steps} == {"read", "double"}
    assert run.run().outputs == [0, 2, 4]


def test_timers_fire_by_their_timetable():
    """The node passes the due time on. Work goes on between the ticks."""
    ticks = timer("ticks", every(60), times=3)
    ticking = flow("ticking", ticks, context={})
    run = Driver(ticking, None)
    outputs = run.run().outputs
    assert run.seconds == 180
    assert [after - before for before, after in pairwise(outputs)] == [dt.timedelta(minutes=1)] * 2


def test_a_node_receives_signals():
    """Its value is that of the signal. After the time-out, the fallback decides."""
    approve = receive("approve", bool, timeout=3600)

    async def expire(context: Any, failed: tuple[Any, Exception]) -> Next[bool]:
        return Next(False)

    waiting = flow("waiting", approve, fallback(approve, expire), context={})
    run = Driver(waiting, None)
    run.signal(waiting.approve, True)
    assert run.result().outputs == [True]
    assert Driver(waiting, None).run().outputs == [False]


def test_a_node_receives_many_signals():
    """With ``times``, each signal is passed on at once."""
    price, doubled = receive("price", int, times=2), task(double)
    prices = flow("prices", price, edge(price, doubled), context={})
    run = Driver(prices, None)
    run.signal(prices.price, 4)
    assert run.pending
    run.signal(prices.price, 5)
    assert run.run().outputs == [8, 10]


def test_a_node_reacts_to_changes():
    """Only results that differ from the last one are passed on."""
    values = iter([1, 1, 2, 2, 2, 3])

    @fa.step
    async def look(path: str) -> int:
        return next(values)

    watch = react(look, interval=10, times=3)
    run = Driver(flow("watching", watch, context={}), "a.txt")
    assert run.run().outputs == [1, 2, 3]
    assert run.seconds == 50
