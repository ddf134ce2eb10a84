"""Workflow code goes through a set in the same order on every node."""

import dataclasses
import enum
import inspect
import os
import subprocess
import sys
import types
from pathlib import Path
from typing import NamedTuple

import pytest
import trio

import flowactor as fa
from flowactor.levels import SETS_IN_ORDER
from flowactor.workflow.guards import ordered_sets
from flowactor.workflow.guards.element_order import in_order
from flowactor.workflow.guards.program_code import Program
from tests.workflow.driver import Driver
from tests.workflow.generated.plain_python import load
from tests.workflow.guards import set_flows

ROOT = Path(__file__).parents[3]
PROGRAM = """
import flowactor as fa
from tests.workflow.driver import Driver
from tests.workflow.guards.set_flows import GraphOfSets, ThroughSets
fa.App([GraphOfSets, ThroughSets])
print(Driver(ThroughSets).run())
print(Driver(GraphOfSets, "").run())
"""


def run_with_seed(seed: str) -> str:
    environment = {**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-c", PROGRAM]
    return subprocess.run(
        command, env=environment, capture_output=True, text=True, check=True
    ).stdout


@pytest.mark.long
def test_sets_have_one_order_in_all_processes():
    """Loops, comprehensions, unpacking, ``pop``: in the workflow, its helpers and classes."""
    told = run_with_seed("1")
    assert told.startswith("['ada', 'bob', 'cyd', 'dan', 'eve', 'fay', 'gil', 'ada', 'bob'")
    assert 'seen += [1 / (name == "") for name in TEAM]' in told.replace("\\", "")
    assert told.endswith("ada,bob,cyd,dan,eve,fay,gil\n"), "functions of a graph"
    assert run_with_seed("2") == told


def test_older_runs_keep_the_order_of_the_process():
    """Their nodes have a fixed hash seed, and their history has that order."""
    fa.App([set_flows.ThroughSets])
    before = Driver(set_flows.ThroughSets, level=SETS_IN_ORDER - 1).run()
    assert before[: len(set_flows.TEAM)] == [*set_flows.TEAM]
    assert Driver(set_flows.ThroughSets).run()[:2] == ["ada", "bob"]


def test_sets_can_be_changed():
    """What ``max``, ``reduce`` and ``fromkeys`` return is the set itself, functions of the program
    get it, too, and lists have a ``pop`` of their own. Runs of all levels see the same.
    """
    fa.App([set_flows.ChangesSets])
    long, seen, *others = Driver(set_flows.ChangesSets).run()
    assert (long, seen) == (["a", "b", "d", "e"], sorted(set_flows.TEAM))
    assert others == [[1], "long", "frozenset({'a', 'b'})", "e"]
    before = Driver(set_flows.ChangesSets, level=SETS_IN_ORDER - 1).run()
    assert [sorted(before[0]), sorted(before[1]), *before[2:4]] == [long, seen, *others[:2]]


def test_compiled_functions_are_what_they_were():
    """Source, name, line and closure."""
    function = set_flows.ThroughSets.order
    before = function.__code__.co_firstlineno, inspect.getsource(function), function.__closure__
    fa.App([set_flows.ThroughSets])
    assert "__flowactor_ordered__" in set_flows.Base.order.__code__.co_names
    after = function.__code__.co_firstlineno, inspect.getsource(function), function.__closure__
    assert after == before
    assert set_flows.ThroughSets().order({"x"}) == ["x"], "outside of a run, sets stay sets"


PRICES = {"small": lambda: 1, "large": lambda: 100}
PICKS = (lambda team: [*team][1], lambda team: [*team][-1], lambda team: len(team) + 0)


def test_lambdas_on_one_line_keep_their_own_code():
    """They share a name and a line, and may differ only in a constant."""

    @fa.workflow
    class Picks:
        async def run(self) -> list[object]:
            return [PRICES["small"](), PRICES["large"](), *(pick({*"cab"}) for pick in PICKS)]

    fa.App([Picks])
    assert Driver(Picks).run() == [1, 100, "b", "c", 3]


@types.coroutine
def first_of(team):
    yield from ()
    return next(iter(team))


def test_a_generator_based_coroutine_can_still_be_awaited():
    """``types.coroutine`` sets a flag that the source does not show."""

    @fa.workflow
    class First:
        async def run(self) -> str:
            return await first_of({*"cab"})

    fa.App([First])
    assert Driver(First).run() == "a"


def test_trio_is_never_compiled_again():
    """The codec meets its classes in the attributes of errors, and it runs the node itself."""
    assert Program(trio.Event, [trio.Event]).functions == []


def sum_by_popping(size):
    waiting, total = {(x, 0) for x in range(size)}, 0
    while waiting:
        number, depth = waiting.pop()
        total += number
        if depth < 2:
            waiting.add((number, depth + 1))
    return total


def test_popping_sorts_each_element_once(monkeypatch):
    """That holds even if the code adds elements in between, as a graph search does."""

    @fa.workflow
    async def search() -> int:
        return sum_by_popping(100)

    sizes = []
    monkeypatch.setattr(ordered_sets, "in_order", lambda x: sizes.append(len(x)) or in_order(x))
    fa.App([search])
    assert Driver(search, replays=False).run() == sum_by_popping(100)
    assert sum(sizes) == 300


def test_harmless_edits_keep_the_order_of_objects():
    """Fields are renamed, reordered and added, the class changes its kind, and members move."""
    old = dataclasses.make_dataclass("Item", ["color", "size"], frozen=True)
    new = NamedTuple("Item", [("added", int), ("size", float), ("tint", object)])  # noqa: UP014
    fa.changed(renamed={"color": "tint"})(new)
    before = [old(color, size) for color in enum.Enum("Color", "RED BLUE") for size in (30, -1)]
    after = [new(0, size, color) for color in enum.Enum("Color", "BLUE RED") for size in (-1.0, 30)]
    expected = [("BLUE", -1), ("BLUE", 30), ("RED", -1), ("RED", 30)]
    assert [(each.color.name, each.size) for each in in_order(before)] == expected
    assert [(each.tint.name, each.size) for each in in_order(after)] == expected


def test_runs_of_level_9_keep_their_order():
    """They order tuples by their stored bytes, and always pop the first element."""

    @fa.workflow
    async def pops() -> list[object]:
        numbers = {2, 3}
        numbers.pop()
        numbers.add(1)
        return [numbers.pop(), *{("aa",), ("b",)}]

    fa.App([pops])
    assert Driver(pops, level=9).run() == [1, ("b",), ("aa",)]
    assert Driver(pops).run() == [3, ("aa",), ("b",)]


def test_a_file_that_changes_under_a_node_keeps_its_code_and_its_order(tmp_path, monkeypatch):
    """The methods of a value are compiled only when the first such value is stored."""
    source = (
        "import dataclasses\n@dataclasses.dataclass\nclass Team:\n"
        "    def listed(self): return [*set([15, 16]), {}]"
    )
    module, file = types.ModuleType("changing_team"), tmp_path / "changing_team.py"
    monkeypatch.setitem(sys.modules, module.__name__, module)
    load(module, file, source.format(1))

    @fa.workflow
    async def lists(team):
        return team.listed()

    fa.App([lists])
    file.write_text(source.format(20))
    assert Driver(lists, module.Team()).run() == [15, 16, 1]
