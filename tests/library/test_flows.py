"""``fa.flows``: transitions, edges, joins, the shared context, and what is refused at import."""

import operator
import random
from typing import Annotated, Any, NotRequired, TypedDict

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowactor as fa
from flowactor.codec.changes.envelope import only_value
from flowactor.flows import (
    Hold,
    Next,
    NextAll,
    edge,
    fallback,
    flow,
    in_log_order,
    join,
    merge,
)
from flowactor.library.flow_context import Positions
from tests.library.work_flow import EMPTY, Context, Work, begin, collect, noted, work
from tests.workflow.driver import Driver


async def begin_any(context: Any, names: list[str]) -> NextAll[str]:
    return NextAll(names)


@fa.step
async def work_any(context: Any, name: str) -> Next[str]:
    return Next(name)


def step_named(run: Driver, value: str) -> Any:
    """The pending step that works on this value."""
    return next(
        key
        for key in run.steps
        if only_value(run.interpreter.call_of(key).arguments).endswith(value.encode())
    )


# -- joins and the context ----------------------------------------------------------------------


def test_values_are_joined_in_order():
    """A join gets all values in the order in which they were passed on, not that of their ends."""
    run = Driver(Work, ["a", "b", "c"])
    for name in ("c", "a", "b"):
        assert run.ended is None
        run.execute(step_named(run, name))
    outcome = run.result()
    assert outcome.outputs == ["A B C"]
    assert outcome.context["log"] == ["a", "b", "c", "collected"]
    assert outcome.context["total"] == 3
    assert outcome.context["arrived"] == ["c", "a", "b"]
    assert outcome.context["last"] == "b"


def test_a_node_sees_all_updates_before_it():
    """The context of a node has the updates of everything that ended before it started."""
    seen = []

    async def look(context: Context, name: str) -> Next[str]:
        seen.append((name, context["log"], context["total"]))
        return Next(name)

    looking = flow("looking", begin, edge(begin, work), edge(work, look), context=EMPTY)
    run = Driver(looking, ["a", "b"], replays=False)
    run.execute(step_named(run, "b"))
    run.execute()
    assert seen == [("B", ["b"], 1), ("A", ["a", "b"], 2)]


@pytest.mark.long
@pytest.mark.parametrize("count", [300])
def test_many_branches_in_any_order(count):
    """The order of the log does not matter, also after early updates were settled."""
    names = [f"n{number}" for number in range(count)]
    run = Driver(Work, names, replays=False)
    outcome = run.run(shuffle=random.Random(3))
    assert outcome.context["log"] == [*names, "collected"]
    assert sorted(outcome.context["arrived"]) == sorted(names)


class Sparse(TypedDict):
    log: NotRequired[Annotated[list[str], operator.add]]
    arrived: NotRequired[Annotated[list[str], in_log_order(operator.add)]]


def test_a_field_that_is_not_required_has_its_rule():
    """Its first update is the first in order, too, not the first that comes."""

    async def note(context: Sparse, name: str) -> Hold:
        return Hold({"log": [name], "arrived": [name]})

    optional = flow(
        "optional", begin_any, edge(begin_any, work_any), edge(work_any, note), context=Sparse()
    )
    run = Driver(optional, ["a", "b", "c"])
    for name in ("c", "a", "b"):
        run.execute(step_named(run, name))
    assert run.result().context == {"log": ["a", "b", "c"], "arrived": ["c", "a", "b"]}


def test_a_context_cannot_be_changed_in_place():
    """A node gets a copy: only its update counts."""

    async def cheat(context: Context, value: int) -> Next[int]:
        context["log"].append("cheated")
        context["last"] = "cheated"
        return Next(value)

    cheating = flow("cheating", cheat, context=EMPTY)
    assert Driver(cheating, 1).result().context == EMPTY


def extend_each(found: dict[str, list[str]], more: dict[str, list[str]]) -> dict[str, list[str]]:
    for key, values in more.items():
        if key in found:
            found[key].extend(values)
        else:
            found[key] = values
    return found


class Found(TypedDict):
    found: Annotated[dict[str, list[str]], extend_each]


@pytest.mark.parametrize("first", [{}, {"x": ["0"]}])
def test_a_rule_may_change_what_is_inside_its_arguments(first):
    """Each update counts once, whichever branch is faster."""

    async def note(context: Found, name: str) -> Hold:
        context["found"].setdefault("x", []).append("not an update")
        return Hold({"found": {"x": [name]}})

    finding = flow(
        "finding",
        begin_any,
        edge(begin_any, work_any),
        edge(work_any, note),
        context=Found(found=first),
    )
    for seed in range(10):
        outcome = Driver(finding, ["a", "b", "c"]).run(shuffle=random.Random(seed))
        assert outcome.context == {"found": {"x": [*first.get("x", []), "a", "b", "c"]}}


def test_nodes_do_not_share_a_value():
    """A node that changes the list it gets does not change that of another one."""

    async def left(context: Context, names: list[str]) -> Next[list[str]]:
        names.append("left")
        return Next(names)

    async def right(context: Context, names: list[str]) -> Next[list[str]]:
        names.append("right")
        return Next(names)

    async def pass_on(context: Context, names: list[str]) -> Next[list[str]]:
        return Next(names)

    both = flow("both", pass_on, edge(pass_on, left, right), context=EMPTY)
    assert Driver(both, ["a"]).result().outputs == [["a", "left"], ["a", "right"]]


def test_runs_do_not_share_what_is_in_their_contexts():
    """A node that changes a list inside a list changes its own copy."""

    class Nested(TypedDict):
        rows: list[list[str]]

    async def change(context: Nested, name: str) -> Hold:
        context["rows"][0].append(name)
        return Hold()

    nested = flow("nested", change, context=Nested(rows=[[]]))
    assert Driver(nested, "a").result().context == {"rows": [[]]}
    assert Driver(nested, "b").result().context == {"rows": [[]]}


def test_an_unknown_field_fails_the_run():
    """The message names the node, the field, and those that exist."""

    async def misspell(context: Context, value: int) -> Next[int]:
        return Next(value, {"totl": 1})

    with pytest.raises(fa.InvalidInput, match="misspell updates 'totl'; the context has: total"):
        Driver(flow("misspelt", misspell, context=EMPTY), 1).result()


def test_an_update_that_cannot_be_merged_names_its_node():
    """The flow fails, and no fallback of another node takes the error."""

    async def confuse(context: Context, name: str) -> Next[str]:
        return Next(name, {"log": name})

    async def excuse(context: Context, failed: tuple[str, Exception]) -> Next[str]:
        return Next("excused")

    confusing = flow(
        "confusing",
        begin,
        edge(begin, confuse),
        edge(confuse, work),
        fallback(work, excuse),
        context=EMPTY,
    )
    with pytest.raises(
        fa.InvalidInput, match="confuse: its update 'a' cannot be merged: TypeError"
    ):
        Driver(confusing, ["a"]).run()


def test_merge_applies_the_rules():
    """``merge`` is for tests of rules."""
    merged = merge(Context, EMPTY, noted("a"), {"total": 5, "last": "z"})
    assert merged == Context(total=6, log=["a"], arrived=["a"], last="z")


def extend(old: dict[str, int], new: dict[str, int]) -> dict[str, int]:
    """A rule that changes its first argument."""
    for name, count in new.items():
        old[name] = old.get(name, 0) + count
    return old


class Totals(TypedDict):
    counts: Annotated[dict[str, int], extend]


@fa.step
async def tally(context: Totals, name: str) -> Next[str]:
    return Next(name, {"counts": {name: 1, "all": 1}})


async def names_of(context: Totals, names: list[str]) -> NextAll[str]:
    return NextAll(names)


def test_a_rule_may_change_its_argument():
    """Merging again after an early update counts nothing twice, and no run sees another one."""
    tallies = flow("tallies", names_of, edge(names_of, tally), context=Totals(counts={}))
    for _ in range(2):
        outcome = Driver(tallies, ["a", "b", "c"]).run(shuffle=random.Random(5))
        assert outcome.context == {"counts": {"a": 1, "b": 1, "c": 1, "all": 3}}


# -- several joins ------------------------------------------------------------------------------


async def two(context: Context, value: int) -> NextAll[int]:
    return NextAll([value, value + 1])


@fa.step
async def left(context: Context, value: int) -> Next[int]:
    return Next(10 * value)


@fa.step
async def right(context: Context, value: int) -> Next[int]:
    return Next(100 * value)


async def total(context: Context, values: list[int]) -> Next[int]:
    return Next(sum(values))


async def both(context: Context, values: list[int]) -> Next[list[int]]:
    return Next(values)


@pytest.mark.parametrize("seed", range(10))
def test_a_join_waits_for_several_nodes_and_for_other_joins(seed):
    """It gets the values of all its sources, when nothing before it is left to do."""
    joined = flow(
        "joined",
        two,
        edge(two, left, right),
        join(left, total),
        join(total, both),
        join(right, both),
        context=EMPTY,
    )
    outcome = Driver(joined, 1).run(shuffle=random.Random(seed))
    assert outcome.outputs == [[100, 200, 30]]


@pytest.mark.parametrize("seed", range(5))
def test_a_join_in_a_cycle_starts_again(seed):
    """Each round joins its own values."""

    def is_small(value: int) -> bool:
        return value < 100

    def is_large(value: int) -> bool:
        return not is_small(value)

    async def end(context: Context, value: int) -> Next[int]:
        return Next(value)

    rounds = flow(
        "rounds",
        two,
        edge(two, left),
        join(left, total),
        edge(total, two, when=is_small, back=True),
        edge(total, end, when=is_large),
        context=EMPTY,
    )
    run = Driver(rounds, 1)  # 1, 2 -> 30; 30, 31 -> 610
    assert run.run(shuffle=random.Random(seed)).outputs == [610]
    assert run.query(rounds.metrics) == {"started": 9, "done": 9, "failed": 0}


# -- ends ---------------------------------------------------------------------------------------


def test_errors_abort_the_flow():
    """Without a fallback, the run fails with the error of the node, and others are cancelled."""
    run = Driver(Work, ["a", "bad"])
    run.execute(step_named(run, "bad"))
    with pytest.raises(ValueError, match="bad work"):
        run.result()
    assert not run.steps
    [error] = run.query(Work.errors)
    assert (error.node, error.error, error.recovered) == ("work", "ValueError: bad work", False)


def test_a_fallback_gets_input_and_error():
    """It may be a step, and its result goes on like any other."""

    @fa.step
    async def repair(context: Context, failed: tuple[str, Exception]) -> Next[str]:
        value, error = failed
        return Next(f"{value}: {type(error).__name__}: {error}")

    repaired = flow(
        "repaired",
        begin,
        edge(begin, work),
        fallback(work, repair),
        join(work, collect),
        join(repair, collect),
        context=EMPTY,
    )
    run = Driver(repaired, ["a", "bad", "c"])
    assert run.run().outputs == ["A bad: ValueError: bad work C"]
    assert [error.recovered for error in run.query(repaired.errors)] == [True]


def test_a_stalled_flow_fails():
    """A value that no edge takes is an error that names the node and the value."""

    def is_tea(name: str) -> bool:
        return name == "TEA"

    picky = flow("picky", begin, edge(begin, work), join(work, collect), context=EMPTY)
    stalled = flow("stalled", begin, edge(begin, work, when=is_tea), context=EMPTY)
    assert Driver(picky, ["a"]).run().outputs == ["A"]
    with pytest.raises(fa.FlowStalled, match="no edge of begin takes 'milk'; they lead to: work"):
        Driver(stalled, ["milk"]).run()


def test_a_flow_ends_when_nothing_is_left():
    """``Hold`` passes nothing on, and a join without values does not run."""

    async def swallow(context: Context, name: str) -> Hold:
        return Hold({"total": 1})

    silent = flow("silent", begin, edge(begin, swallow), context=EMPTY)
    outcome = Driver(silent, ["a", "b"]).result()
    assert (outcome.outputs, outcome.context["total"]) == ([], 2)
    assert Driver(Work, []).result().outputs == []


def test_a_step_may_hold_some_values():
    """A node can pass some values on and hold others."""

    @fa.step
    async def keep_long(context: Context, name: str) -> Next[str] | Hold:
        return Next(name) if len(name) > 1 else Hold({"log": [name]})

    kept = flow("kept", begin, edge(begin, keep_long), join(keep_long, collect), context=EMPTY)
    outcome = Driver(kept, ["tea", "x", "milk"]).run()
    assert (outcome.outputs, outcome.context["log"]) == (["tea milk"], ["x", "collected"])


def test_all_branches_end_before_the_flow():
    """A fast output does not end the run while others are under way."""
    outputs = flow("outputs", begin, edge(begin, work), context=EMPTY)
    run = Driver(outputs, ["slow", "fast"])
    run.execute(step_named(run, "fast"))
    assert run.status == "running"
    run.execute()
    assert run.result().outputs == ["SLOW", "FAST"]


def test_cancelling_a_flow_stops_its_nodes():
    """No successor runs after a cancellation."""
    run = Driver(Work, ["a", "b"])
    run.cancel()
    assert run.status == "cancelled"
    assert not run.steps


def test_a_flow_survives_failovers():
    """New owners continue with the same context and the same joins."""
    run = Driver(Work, ["a", "b", "c"])
    while run.ended is None:
        run.fail_over()
        run.execute(list(run.steps)[-1])
    assert run.result().outputs == ["A B C"]


# -- building -----------------------------------------------------------------------------------


async def text(context: Context, value: str) -> Next[str]:
    return Next(value)


async def again(context: Context, value: str) -> Next[str]:
    return Next(value)


async def number(context: Context, value: int) -> Next[int]:
    return Next(value)


class Other(TypedDict):
    n: int


async def foreign(context: Other, value: str) -> Next[str]:
    return Next(value)


def plain(context: Context, value: str) -> Next[str]:
    return Next(value)


def renamed():
    async def text(context: Context, value: str) -> Next[str]:
        return Next(value)

    return text


REFUSALS = {
    "f: text -> again -> text is a cycle": lambda: (text, edge(text, again), edge(again, text)),
    "f: text -> text is a cycle": lambda: (text, edge(text, text)),
    "f: text -> again does not close a cycle": lambda: (text, edge(text, again, back=True)),
    "f: no edges lead from text to again": lambda: (text, edge(again, text, back=True)),
    "f has two nodes named 'text'": lambda: (text, edge(text, renamed())),
    "f: text has two fallbacks": lambda: (
        number,
        *[fallback(text, f) for f in (mend, mend)],
    ),
    "f: text -> number: number wants value: int, but from text is str": lambda: (
        text,
        edge(text, number),
    ),
    "f: text -> total: total wants values: list[int], but from text is list[str]": lambda: (
        text,
        join(text, total),
    ),
    "f: text has the context Context, but foreign has Other": lambda: (text, edge(text, foreign)),
    "f: plain is not async": lambda: (plain,),
    "f: is_long must not be async: write 'def is_long'": lambda: (
        text,
        edge(text, again, when=is_long),
    ),
    "f: an edge of text: is_odd wants value: int, but from text is str": lambda: (
        text,
        edge(text, again, when=is_odd),
    ),
    "f: pass the function text, not a call of it": lambda: (text(EMPTY, ""),),
    "is not an edge: create one with edge": lambda: (text, again),
    "f has the same edge from text to again twice": lambda: (text, edge(text, again, again)),
    "has no target": lambda: (text, edge(text)),
}


async def is_long(value: str) -> bool:
    return len(value) > 10


def is_odd(value: int) -> bool:
    return value % 2 == 1


async def mend(context: Context, failed: tuple[str, Exception]) -> Next[str]:
    return Next("")


@pytest.mark.parametrize("message", REFUSALS)
def test_a_flow_that_cannot_work_is_refused(message):
    """The error comes at import, and names the nodes."""
    with pytest.raises(fa.ConfigurationError) as caught:
        flow("f", *REFUSALS[message](), context=EMPTY)
    assert message in str(caught.value)


def test_a_context_must_be_complete():
    """Each required field of the context needs a value at the start."""
    with pytest.raises(fa.ConfigurationError, match="f: the context has no arrived, last, log"):
        flow("f", text, context={"total": 0})


# -- places -------------------------------------------------------------------------------------


@given(st.integers(2, 5), st.integers(0, 4), st.integers(1, 4))
def test_places_are_in_the_order_of_a_sequential_run(count, depth, steps):
    """What follows from a piece of work is after it, and before the next branch and the join."""
    positions = Positions(2)
    child, after_all = positions.child, positions.after_all
    parent = (0,)
    for _ in range(depth):
        parent = child(child(parent, 1, 3), 0, 1)
    branches = []
    for number in range(count):
        place = child(parent, number, count)
        branches.append(place)
        for _ in range(steps):
            place = child(place, 0, 1)
            branches.append(place)
    joined = after_all([branches[steps], branches[-1]])
    assert [parent, *branches, joined] == sorted([parent, *branches, joined])
    assert joined == child(parent, 0, 1)
    following = [after_all(branches, 1), after_all(branches, 2), child(joined, 0, 1)]
    assert following == sorted(set(following))
    assert after_all([branches[steps]]) == joined
