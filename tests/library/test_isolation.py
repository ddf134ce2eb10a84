"""Nodes of graphs and flows cannot change each other's values, or those of another run."""

import operator
import threading
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field
from typing import Annotated, Any, NamedTuple, TypedDict

import attrs
import pydantic
import pytest

import flowactor as fa
from flowactor.flows import (
    Hold,
    Next,
    NextAll,
    batch,
    edge,
    fallback,
    flow,
    in_log_order,
    linear,
    merge,
    react,
    retry,
)
from flowactor.library.copies import isolated
from tests.workflow.driver import Driver


@dataclass
class Data:
    notes: list[str] = field(default_factory=list)


@attrs.frozen
class Frozen:
    notes: list[str] = attrs.Factory(list)


class Model(pydantic.BaseModel):
    notes: list[str] = []
    _notes: list[str] = []


class Pair(NamedTuple):
    notes: list[str]


class Plain:
    def __init__(self):
        self.notes = []


KINDS = {
    "dataclass": (Data, lambda value: value.notes),
    "frozen attrs": (Frozen, lambda value: value.notes),
    "pydantic": (Model, lambda value: value.notes),
    "private attribute": (Model, lambda value: value._notes),
    "named tuple": (lambda: Pair([]), lambda value: value.notes),
    "plain object": (Plain, lambda value: value.notes),
    "tuple": (lambda: ([],), lambda value: value[0]),
    "deque": (deque, lambda value: value),
    "defaultdict": (lambda: defaultdict(list), lambda value: value["notes"]),
    "list": (lambda: [{"data": Data()}], lambda value: value[0]["data"].notes),
}
each_kind = pytest.mark.parametrize(("make", "notes"), KINDS.values(), ids=KINDS)


def run(workflow, value=0, **options):
    return Driver(workflow, value, **options).run()


def writer(notes):
    """Workflow code that changes its argument, and returns how many notes it found there."""

    async def write(value: Any) -> int:
        found = len(notes(value))
        notes(value).append("draft")
        await fa.sleep(1)
        return found

    return write


@each_kind
def test_each_delivery_of_a_flow_has_its_own_value(make, notes):
    """Two edges, two items of NextAll and two runs all begin with the same unchanged object."""
    write, constant = writer(notes), make()

    async def begin(context: Any, value: int) -> NextAll[Any]:
        return NextAll([constant, constant])

    async def left(context: Any, value: Any) -> Next[int]:
        return Next(await write(value))

    async def right(context: Any, value: Any) -> Next[int]:
        return Next(await write(value))

    made = flow("Edges", begin, edge(begin, left, right), context={})
    assert [run(made).outputs for _ in range(2)] == [[0, 0, 0, 0]] * 2


@each_kind
def test_a_node_changes_only_its_own_copy_of_the_context(make, notes):
    """Neither a later node nor a later run sees a change that was not returned as an update."""
    write = writer(notes)

    async def first(context: Any, value: int) -> Next[int]:
        await write(context["initial"])
        return Next(0, {"updated": context["updated"]})

    async def second(context: Any, value: int) -> Next[int]:
        return Next(await write(context["initial"]) + await write(context["updated"]))

    async def third(context: Any, value: int) -> Next[int]:
        return Next(value + await write(context["updated"]), {"initial": 0, "updated": 0})

    edges = edge(first, second), edge(second, third)
    made = flow("Context", first, *edges, context={"initial": make(), "updated": make()})
    assert [run(made).outputs for _ in range(2)] == [[0], [0]]


@each_kind
def test_each_node_of_a_graph_has_its_own_arguments(make, notes):
    """That holds for the values of nodes, for constants, and for the items of a map."""
    write = writer(notes)

    async def create(value: int) -> Any:
        return make()

    g = fa.Graph("Arguments", int)
    shared, constant = g.step(create, g.input), make()
    written = [g.step(write, each) for each in (shared, shared, constant, constant)]
    made = g.returns(*written, g.map(write, [shared, shared]))
    assert [run(made) for _ in range(2)] == [(0, 0, 0, 0, [0, 0])] * 2


def add_notes(total: Data, more: Data) -> Data:
    total.notes += more.notes
    more.notes.clear()
    return total


class Report(TypedDict):
    ordered: Annotated[Data, add_notes]
    logged: Annotated[Data, in_log_order(add_notes)]


async def fan_out(report: Report, value: int) -> NextAll[int]:
    return NextAll([3, 2, 1])


async def add_late(report: Report, seconds: int) -> Next[int]:
    await fa.sleep(seconds)
    data = Data([str(seconds)])
    return Next(seconds, {"ordered": data, "logged": data})


async def read(report: Report, value: int) -> Hold:
    return Hold()


Reporting = flow(
    "Reporting",
    fan_out,
    edge(fan_out, add_late),
    edge(add_late, read),
    context=Report(ordered=Data(), logged=Data()),
)


def test_a_rule_that_works_in_place_merges_each_update_once():
    """The branches end in reverse order, so the earlier updates are merged again."""
    context = run(Reporting).context
    assert context == {"ordered": Data(["3", "2", "1"]), "logged": Data(["1", "2", "3"])}


class Tally(TypedDict):
    calls: Annotated[Counter, operator.iadd]


async def count_down(tally: Tally, left: int) -> Next[int] | Hold:
    return Next(left - 1, {"calls": Counter(tool=1)}) if left else Hold()


Rounds = flow(
    "Rounds", count_down, edge(count_down, count_down, back=True), context={"calls": Counter()}
)


@pytest.mark.parametrize(("level", "calls"), [(6, 70), (5, 133)])
def test_a_long_cycle_counts_each_update_once_unless_the_run_is_older(level, calls):
    """An open run of an earlier release keeps its wrong count, or it could not be replayed."""
    assert run(Rounds, 70, level=level).context == {"calls": Counter(tool=calls)}


def test_merge_leaves_its_arguments_alone():
    """The helper for testing rules follows the same rules as a run."""
    context, update = Report(ordered=Data(["a"]), logged=Data()), {"ordered": Data(["b"])}
    assert merge(Report, context, update, update)["ordered"] == Data(["a", "b", "b"])
    assert (context["ordered"], update) == (Data(["a"]), {"ordered": Data(["b"])})


async def spoil(data: Data) -> int:
    data.notes.append("half done")
    raise ValueError(len(data.notes))


def test_a_fallback_and_a_retry_get_the_input_as_it_was():
    """What a failed attempt did to its argument is gone."""

    async def start(context: Any, data: Data) -> Next[int]:
        return Next(await spoil(data))

    async def rescue(context: Any, failed: tuple[Data, Exception]) -> Next[Any]:
        return Next(failed[0].notes)

    async def recover(data: Data, error: Exception) -> int:
        return len(data.notes) + 10 * error.args[0]

    assert run(flow("Rescued", start, fallback(start, rescue), context={}), Data()).outputs == [[]]
    g = fa.Graph("Recovered", Data)
    retried = g.step(retry(spoil, linear(1), attempts=3), g.input, fallback=recover)
    assert run(g.returns(g.step(spoil, g.input, fallback=recover), retried), Data()) == (10, 10)


def test_the_items_of_a_batch_are_independent():
    """They are the same object in the list."""
    each = batch(writer(lambda data: data.notes))

    async def begin(context: Any, value: int) -> Next[list[Any]]:
        return Next([Data()] * 2)

    assert run(flow("Batch", begin, edge(begin, each), context={})).outputs == [[0, 0]]


def test_react_notices_a_change_in_place():
    """Its function returns the same object each time."""

    async def look(data: Data) -> Data:
        data.notes.append("seen")
        return data

    watch = react(look, interval=1, times=2)
    driver = Driver(flow("Watch", watch, context={}), Data())
    outcome = driver.run(until=lambda: driver.seconds > 5)
    assert outcome.outputs == [Data(["seen"]), Data(["seen", "seen"])]


@dataclass
class Job:
    part: Any
    notes: list[str] = field(default_factory=list)


class Done:
    pass


@dataclass(slots=True)
class SlottedJob:
    part: Any
    notes: list[str] = field(default_factory=list)


@pytest.mark.parametrize("kind", [Job, SlottedJob])
@pytest.mark.parametrize(
    "part",
    [object(), Done(), KeyError("k"), threading.Lock(), (n for n in "ab"), len, Data],
    ids=lambda part: type(part).__name__,
)
def test_parts_whose_identity_matters_are_not_copied(kind, part):
    """The data around them still is."""
    job = kind(part)
    copy = isolated(job)
    assert isolated(part) is copy.part is part
    assert copy.notes is not job.notes


def test_cycles_and_actor_collections_are_copied():
    """A list that contains itself keeps its shape, and a Map is data like a dict."""
    cycle = []
    cycle.append(cycle)
    copy = isolated(cycle)
    assert copy[0] is copy is not cycle
    job = Job(fa.Map({"log": fa.Log([[1]])}))
    isolated(job).part["log"][0].append(2)
    assert job.part["log"][0] == [1]


def test_branches_can_share_a_lock():
    """Objects of the workflow API work in every node that gets them."""

    async def begin(context: Any, value: int) -> NextAll[Job]:
        return NextAll([Job(fa.Lock())] * 3)

    async def work(context: Any, job: Job) -> Hold:
        async with job.part:
            await fa.sleep(1)
        return Hold()

    driver = Driver(flow("Locked", begin, edge(begin, work), context={}), 0)
    driver.run()
    assert driver.seconds == pytest.approx(3, abs=0.1)
