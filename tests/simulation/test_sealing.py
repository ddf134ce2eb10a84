"""Simulations with encryption and compression, and the workload that marks every kind of value."""

from itertools import count

import pytest
from attrs import evolve

import flowactor as fa
from flowactor.errors import ConfigurationError
from flowactor.simulation.as_python import script_of
from flowactor.simulation.checks.features.secrecy import marker
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.simulation.sealing import Rotation, Sealing
from simulations.mutants import MUTANTS
from simulations.mutation import judge
from simulations.queues import app_path
from simulations.secrecy import only_secrecy

OVERWRITTEN = {"step heartbeat", "worker heartbeat", "variable value"}
"""These values may be replaced before their rows are written."""
KINDS = OVERWRITTEN | {
    *("start argument", "run result", "run error", "context", "continuation argument"),
    *("step argument", "step result", "direct result", "step error", "step attempt error"),
    *("step checkpoint", "step stream value", "computed value", "run variable"),
    *("worker argument", "worker result", "worker attempt error", "worker checkpoint"),
    *("worker stream value", "run stream value", "log line"),
    *("error attribute", "error cause", "error note", "traceback", "error before a timeout"),
    *("compensation argument", "compensation result", "saga error"),
    *("child argument", "child result", "run signal", "run update", "refusal for a run"),
    *("client start argument", "client signal", "client update", "update result", "update error"),
    *("promise value", "promise error", "compared value", "directly written value"),
    *("actor message", "actor attribute", "map value", "log value", "actor error"),
    *("reminder argument", "queued argument", "debounced argument", "scheduled argument"),
    *("result kept by a fork", "inherited checkpoint", "error before a fork"),
    *("result during a pause", "declared argument"),
}


def found_in(outcome, place):
    suffix = f" in {place}"
    return {mark.removesuffix(suffix) for mark in outcome.marks if mark.endswith(suffix)}


@pytest.mark.long
def test_without_keys_every_kind_of_value_is_found_everywhere():
    """The workload stores each kind of value, and the checker sees each place. So a run with keys
    in which it finds nothing proves something.
    """
    outcome = simulate(only_secrecy(Sealing(encrypt=False), backups=True), Depth.NODE)
    assert outcome.failure is None
    assert found_in(outcome, "the log") == KINDS
    for place in ("a row", "a snapshot", "a backup"):
        assert found_in(outcome, place) | OVERWRITTEN == KINDS


@pytest.mark.long
def test_compression_hides_no_kind_of_value():
    """At core depth the checker also finds each kind, although the nodes compress the values."""
    outcome = simulate(only_secrecy(Sealing(encrypt=False, compress=True)), Depth.CORE)
    assert outcome.failure is None
    assert found_in(outcome, "the log") == KINDS
    assert found_in(outcome, "a row") | OVERWRITTEN == KINDS


@pytest.mark.long
def test_with_keys_nothing_is_found_and_nothing_is_lost():
    """All values arrive and none is stored in plain text, although a node lacks a key for a while
    and the cluster is restored from a backup.
    """
    sealing = Sealing(compress=True, rotations=(Rotation(1.1, late=2, until=2.5), Rotation(2.8)))
    outcome = simulate(only_secrecy(sealing, nodes=3, backups=True), Depth.NODE)
    assert outcome.failure is None
    assert (outcome.marks["key rotated"], outcome.marks["backup restored"]) == (2, 1)


@pytest.mark.long
@pytest.mark.parametrize(
    "mutant",
    [each for each in MUTANTS if each.rule == "values_are_sealed" and not each.test],
    ids=lambda mutant: mutant.name,
)
def test_each_missing_encryption_is_found(mutant):
    """Removing the encryption at any one place fails the checker with the first seed."""
    verdict = judge(mutant)
    assert (verdict.checker, verdict.seeds) == ("secrecy", 1)


REPLAYS = count()


@fa.workflow
class Fickle:
    """Sets another value in each replay."""

    async def run(self) -> None:
        await fa.variable("card", f"{marker('reason for parking')}{next(REPLAYS)}")
        await fa.sleep(1)


@pytest.mark.long
def test_the_reason_for_parking_has_no_values():
    """Code that does not match its history is parked, and the stored reason shows no value."""
    acts = (Start(1, "Fickle", "fickle"),)
    scenario = Scenario(
        app=fa.App([Fickle]), nodes=1, acts=acts, seconds=3, healing_seconds=2, idle_runs=0
    )
    plain = simulate(evolve(scenario, sealing=Sealing(encrypt=False)))
    assert marker("reason for parking") in plain.failure.message
    failure = simulate(evolve(scenario, sealing=Sealing())).failure
    assert failure.checker == "I36"
    assert "is parked" in failure.message


def test_a_script_repeats_the_keys():
    """The script of a failing seed has its rotations."""
    scenario = only_secrecy(Sealing(compress=True, rotations=(Rotation(1.5, late=1, until=2),)))
    names = {"__name__": "script"}
    exec(script_of(scenario, app=app_path(scenario), depth=Depth.NODE), names)
    assert names["SCENARIO"] == scenario


def test_impossible_settings_are_refused():
    """Old nodes cannot encrypt, and there is nothing to rotate without keys."""
    with pytest.raises(ConfigurationError, match="old nodes"):
        evolve(only_secrecy(Sealing()), old=(1,))
    with pytest.raises(ConfigurationError, match="encrypt=True"):
        Sealing(encrypt=False, rotations=(Rotation(1),))
