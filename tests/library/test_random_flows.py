"""Random flows have the same result, whichever of their branches are faster."""

import operator
import random
from typing import Annotated, Any, TypedDict

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import flowactor as fa
from flowactor.flows import Hold, Next, NextAll, edge, fallback, flow, join
from tests.library.shop import once
from tests.workflow.driver import Driver

NODES_MAX = 7
WORK_MAX = 60
"""A larger flow takes long and shows nothing new."""


class Context(TypedDict):
    log: Annotated[list[str], operator.add]
    total: Annotated[float, operator.add]


def node(number: int, joins: bool) -> Any:
    """A step that passes 0 to 2 values on, and fails for some values."""

    async def body(context: Context, value: Any) -> NextAll[Any] | Next[Any] | Hold:
        amount = sum(value) if joins else value
        if amount % 5 == 4 and number % 2:
            raise ValueError(amount)
        update = {"log": [f"{number}:{value}"], "total": amount / 3}
        match (amount + number) % 4:
            case 0:
                return Hold(update)
            case 1:
                return NextAll([amount + 1, amount + 2], update)
            case _:
                return Next(amount + 1, update)

    body.__name__ = f"node_{number}"
    return fa.step(retry=once)(body)


async def mend(context: Context, failed: tuple[Any, Exception]) -> Hold:
    value, error = failed
    return Hold({"log": [f"mended {value}: {error}"]})


async def sink(context: Context, value: int) -> Next[int]:
    return Next(value)


def is_small(value: int) -> bool:
    return value < 12


def is_large(value: int) -> bool:
    return not is_small(value)


def leads_to(edges: list[Any], first: Any, last: Any) -> bool:
    """True if there is a way, so that an edge back closes a cycle."""
    reached = [first]
    for source in reached:
        for each in edges:
            if each.source is source and each.kind != "back":
                reached += [target for target in each.targets if target not in reached]
    return last in reached


@st.composite
def flows(draw: st.DrawFn) -> Any:
    """Each node has one or two sources, for single values or joined ones. Some close cycles."""
    count = draw(st.integers(2, NODES_MAX))
    kinds = [False, *(draw(st.booleans()) for _ in range(count - 1))]
    nodes = [node(number, joins) for number, joins in enumerate(kinds)]
    edges = [fallback(each, mend) for each in nodes[1::2]]
    for number in range(1, count):
        for source in draw(st.sets(st.integers(0, number - 1), min_size=1, max_size=2)):
            connect = join if kinds[number] else edge
            edges.append(connect(nodes[source], nodes[number]))
    ends: dict[int, Any] = {}
    for first, last in draw(st.sets(st.tuples(*[st.integers(0, count - 1)] * 2), max_size=2)):
        if not kinds[first] and leads_to(edges, nodes[first], nodes[last]):
            edges.append(edge(nodes[last], nodes[first], when=is_small, back=True))
            ends[last] = edge(nodes[last], sink, when=is_large)
    return flow("random", nodes[0], *edges, *ends.values(), context=Context(log=[], total=0.0))


def outcome_of(workflow: Any, value: int, shuffle: random.Random | None) -> Any:
    run = Driver(workflow, value, replays=False)
    return run.run(shuffle=shuffle, until=lambda: len(run.recorded) > WORK_MAX)


@pytest.mark.long
@settings(derandomize=True, max_examples=40)
@given(flows(), st.integers(0, 9), st.randoms(use_true_random=False))
def test_the_speed_of_branches_does_not_matter(workflow, value, rng):
    """Outputs, logs and sums, to the last digit, are those of a run in the declared order."""
    expected = outcome_of(workflow, value, None)
    for _ in range(3):
        assert outcome_of(workflow, value, random.Random(rng.random())) == expected
