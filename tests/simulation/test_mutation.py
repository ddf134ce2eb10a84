"""The mutation suite itself: mutants fit the code, and are caught; flowactor as it is passes."""

import ast
import inspect
from pathlib import Path

import pytest
from click.testing import CliRunner

from flowactor.raft import election, quorum
from simulations.mutants import CONTROLS, MUTANTS, RULES
from simulations.mutation import judge, main, select

ROOT = Path(__file__).parents[2]
BY_NAME = {mutant.name: mutant for mutant in (*CONTROLS, *MUTANTS)}


@pytest.mark.long
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_mutant_fits_the_code(mutant):
    """A mutant takes the arguments of the function that it replaces, and modules of flowactor use
    that function. If a test has to catch it, that test exists.
    """
    assert mutant.story
    original = getattr(mutant.original, "fget", mutant.original)
    expected = inspect.signature(original).parameters.values()
    taken = list(inspect.signature(mutant.wrong).parameters.values())[1:]
    if not any(parameter.kind is parameter.VAR_KEYWORD for parameter in taken):
        assert len(taken) == len(expected)
        assert named_only(taken) == named_only(expected)
    with mutant.applied():
        pass
    if mutant.test:
        file, _, name = mutant.test.partition("::")
        tree = ast.parse((ROOT / file).read_text())
        assert name in {getattr(statement, "name", "") for statement in tree.body}


def named_only(parameters):
    return {parameter.name for parameter in parameters if parameter.kind is parameter.KEYWORD_ONLY}


def test_names_are_unique():
    """A name on the command line means one mutant."""
    assert len(BY_NAME) == len(CONTROLS) + len(MUTANTS)


def test_every_rule_has_a_mutant():
    """Every rule has been broken once to see that a checker notices."""
    assert {mutant.rule for mutant in MUTANTS} == set(RULES)


@pytest.mark.long
def test_a_mutant_is_applied_everywhere_and_undone():
    """Modules that imported the function use the wrong one, until the context ends."""
    user, before = election.__dict__, quorum.majority
    mutant = BY_NAME["longer-log-wins"]
    original = user["_is_up_to_date"]
    with mutant.applied():
        assert user["_is_up_to_date"] is not original
    assert user["_is_up_to_date"] is original
    with BY_NAME["half-is-a-majority"].applied():
        assert (quorum.majority(4), before(4)) == (2, 3)
    assert quorum.majority is before


def test_unknown_name_is_refused():
    """The command ends with a usage error, before it simulates anything."""
    outcome = CliRunner().invoke(main, ["vote-twice"])
    assert outcome.exit_code == 2
    assert "there is no mutant 'vote-twice'" in outcome.output


def test_the_parts_cover_everything_once():
    """The soak runs them as separate stages. An empty part must not pass by doing nothing."""
    for only, expected in (("mutants", MUTANTS), ("controls", CONTROLS)):
        names = [each.name for number in range(1, 8) for each in select((), only, number, 7)]
        assert sorted(names) == sorted(each.name for each in expected)
    assert CliRunner().invoke(main, ["--part", "8", "7"]).exit_code == 2


def test_mutants_are_listed():
    """``--list`` shows the name, the rule and the story of a mutant."""
    outcome = CliRunner().invoke(main, ["--list", "longer-log-wins"])
    assert outcome.exit_code == 0
    assert "followers_converge_figure7" in outcome.output
    assert "Votes go to the longer log" in outcome.output


@pytest.mark.long
@pytest.mark.parametrize("control", CONTROLS, ids=lambda control: control.name)
def test_flowactor_passes(control):
    """The first seed of each workload that catches mutants passes without them. The command
    ``simulations.mutation`` runs all seeds.
    """
    verdict = judge(control, seeds=1)
    assert (verdict.checker, verdict.seeds, verdict.as_expected) == ("", 1, True)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "checker"),
    [
        ("acknowledged-before-sync", "I10"),
        ("result-stays-pending", "I22"),
        ("two-changes-at-once", "I13"),
        ("turn-trusted-as-a-lock", "I18"),
        ("actor-query-without-barrier", "I72"),
        pytest.param("begun-run-is-forgotten", "I96", marks=pytest.mark.long),
        pytest.param("newest-of-a-key-is-first", "I97", marks=pytest.mark.long),
        pytest.param("time-returns-in-another-zone", "I98", marks=pytest.mark.long),
        pytest.param("time-is-not-skipped", "I99", marks=pytest.mark.long),
        pytest.param("change-before-own-term", "I7", marks=pytest.mark.long),
        pytest.param("transfer-never-ends", "test_transfer_times_out", marks=pytest.mark.long),
    ],
)
def test_mutant_is_caught(name, checker):
    """The checker of its rule catches a mutant, or the test that it names."""
    verdict = judge(BY_NAME[name])
    assert (verdict.checker, verdict.as_expected) == (checker, True)


@pytest.mark.long
def test_failing_scenario_is_shrunk():
    """Hardly anything is left of the scenario that catches a mutant."""
    verdict = judge(BY_NAME["vote-before-sync"], seeds=3, shrink_runs=12)
    assert verdict.checker == "I2"
    assert verdict.shrunk.startswith("0 faults, 0 acts")
