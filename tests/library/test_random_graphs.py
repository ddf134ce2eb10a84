"""Random graphs, compared with a naive evaluation of their nodes one after another."""

from collections.abc import Callable
from typing import Any

import pytest
from attrs import frozen
from hypothesis import given, settings
from hypothesis import strategies as st

import flowactor as fa
from flowactor.testing import check, scenarios

MODULUS = 997
patient = fa.RetryPolicy(initial_interval=0.2, maximum_attempts=1)
eager = fa.RetryPolicy(initial_interval=0.1, backoff_coefficient=1)


@fa.step(retry=eager)
async def total(numbers: list[int]) -> int:
    return sum(numbers) % MODULUS


@fa.step(retry=eager)
def multiply(numbers: list[int]) -> int:
    product = 1
    for number in numbers:
        product = product * (number + 2) % MODULUS
    return product


@fa.step(retry=eager)
async def flaky(numbers: list[int]) -> int:
    if fa.step_info().attempt == 1:
        raise ConnectionError("the first attempt fails")
    return (sum(numbers) + 1) % MODULUS


@fa.step(retry=patient)
async def fail(numbers: list[int]) -> int:
    raise ValueError(str(len(numbers)))


@fa.step(retry=eager)
async def repair(numbers: list[int], error: Exception) -> int:
    return (sum(numbers) + 10 * int(str(error))) % MODULUS


async def pause(numbers: list[int]) -> int:
    """Workflow code: the timer takes longer for some values than for others."""
    await fa.sleep(sum(numbers) % 5 / 10)
    return max(numbers, default=0)


async def up_to(numbers: list[int]) -> list[int]:
    return list(range(sum(numbers) % 6))


@fa.step(retry=eager)
async def square(number: int) -> int:
    return number * number


def is_odd(numbers: list[int]) -> bool:
    return sum(numbers) % 2 == 1


def remainder(numbers: list[int]) -> int:
    return sum(numbers) % 3


g = fa.Graph("Inner", list[int])
Inner = g.returns(g.step(total, [g.step(pause, g.input), g.step(flaky, g.input)]))


@frozen
class Kind:
    """A kind of node: how to add it to a graph, and what its value must be."""

    build: Callable[[fa.Graph[int], Any], Any]
    evaluate: Callable[[list[int]], int]


def added(numbers: list[int]) -> int:
    return sum(numbers) % MODULUS


def multiplied(numbers: list[int]) -> int:
    product = 1
    for number in numbers:
        product = product * (number + 2) % MODULUS
    return product


def waited(numbers: list[int]) -> int:
    return max(numbers, default=0)


def late(numbers: list[int]) -> int:
    return (sum(numbers) + 1) % MODULUS


KINDS = {
    "total": Kind(lambda g, n: g.step(total, n), added),
    "multiply": Kind(lambda g, n: g.step(multiply, n), multiplied),
    "flaky": Kind(lambda g, n: g.step(flaky, n), late),
    "pause": Kind(lambda g, n: g.step(pause, n), waited),
    "fallback": Kind(
        lambda g, n: g.step(fail, n, fallback=repair),
        lambda n: (sum(n) + 10 * len(n)) % MODULUS,
    ),
    "choose": Kind(
        lambda g, n: g.choose(is_odd, n, then=total, otherwise=pause),
        lambda n: added(n) if sum(n) % 2 else waited(n),
    ),
    "match": Kind(
        lambda g, n: g.match(remainder, n, cases={0: total, 1: multiply}, otherwise=flaky),
        lambda n: (added, multiplied, late)[sum(n) % 3](n),
    ),
    "map": Kind(
        lambda g, n: g.step(total, g.map(square, g.step(up_to, n), limit=2)),
        lambda n: added([number * number for number in range(sum(n) % 6)]),
    ),
    "nested": Kind(lambda g, n: g.step(Inner.call, n), lambda n: (waited(n) + late(n)) % MODULUS),
}

Plan = list[tuple[str, list[int]]]
"""The nodes of a graph: their kinds, and the numbers of those whose values they get."""


@st.composite
def plans(draw: st.DrawFn) -> Plan:
    count = draw(st.integers(1, 12))
    plan = []
    for number in range(1, count + 1):
        sources = st.lists(st.integers(0, number - 1), max_size=3)
        plan.append((draw(st.sampled_from(list(KINDS))), draw(sources)))
    return plan


async def everything(values: list[int]) -> list[int]:
    return values


def workflow_of(plan: Plan) -> type[fa.GraphWorkflow[int, list[int]]]:
    """The graph. It returns the values of all nodes."""
    g = fa.Graph("Random", int)
    values = [g.input]
    for kind, sources in plan:
        values.append(KINDS[kind].build(g, [values[source] for source in sources]))
    return g.returns(g.step(everything, values))


def evaluated(plan: Plan, value: int) -> list[int]:
    """The same values, one after another."""
    values = [value]
    for kind, sources in plan:
        values.append(KINDS[kind].evaluate([values[source] for source in sources]))
    return values


def check_a_random_graph(data: st.DataObject) -> None:
    plan = data.draw(plans())
    workflow = workflow_of(plan)
    value = data.draw(st.integers(0, 99))

    def each_result_is_as_expected(world) -> None:
        expected = evaluated(plan, value)
        assert [result for result in world.results.values() if result != expected] == []

    drawn = scenarios(
        fa.App([workflow]),
        workflow,
        (value,),
        runs=2,
        seconds=5.0,
        invariants=[each_result_is_as_expected],
    )
    check(data.draw(drawn))


@pytest.mark.long
@settings(derandomize=True, max_examples=15)
@given(data=st.data())
def test_random_graphs_are_evaluated_like_code(data):
    """With all kinds of faults, each node gets the same value as without any."""
    check_a_random_graph(data)


@pytest.mark.long
@settings(derandomize=True, max_examples=150)
@given(data=st.data())
def test_many_random_graphs_are_evaluated_like_code(data):
    """The same for many more graphs."""
    check_a_random_graph(data)
