"""Workflow code goes through a set in the same order on every node."""

import inspect
import os
import subprocess
import sys
import types
from pathlib import Path

import pytest
import trio

import flowactor as fa
from flowactor.machine.level import SETS_IN_ORDER
from flowactor.workflow.guards.program_code import Program
from tests.workflow.driver import Driver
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
