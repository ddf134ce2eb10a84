"""Generated workflows that combine features have the same outcome with faults as without."""

from itertools import combinations

import pytest
from attrs import evolve

from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Depth
from flowactor.simulation.strike import Strike
from simulations import pairs, programs

pytestmark = pytest.mark.long


def part(kind, flags, *body):
    return {"kind": kind, "flags": list(flags), "body": list(body)}


def test_a_few_examples():
    """The seed is fixed."""
    assert pairs.campaign(4, 0, Depth.CORE, shrink=False)


@pytest.mark.timeout(3600)
def test_every_pair_is_reached():
    """Only the pairs in ``APART`` never meet."""
    reached = pairs.campaign(600, 1, Depth.NODE, shrink=False, enough=3)
    assert reached.keys() == set(combinations(sorted(pairs.FEATURES), 2)) - pairs.APART


def test_an_alert_is_an_effect():
    """The child of an actor fails, and is reported under encryption although its owner crashes."""
    failing = part("alerts", ["continue-as-new", "retention"], part("step", []))
    program = part("children", [], part("actors", [], failing))
    strike = Strike("owner-crash", 30, 2.0)
    assert pairs.check(pairs.Example(program, frozenset({"encryption"}), strike=strike), Depth.CORE)


def test_a_run_that_awaits_the_level_continues_after_a_late_restart():
    """The old node comes back only when the faults end, and the level rises a moment later."""
    program = part("children", [], part("step", ["queued steps"]))
    scenario = pairs._troubled(pairs.Example(program, frozenset({"upgrades"}), seed=2))
    world = pairs._play(evolve(scenario, faults=(Crash(1, 4.3, scenario.seconds),)), Depth.NODE)
    assert [*world.results] == ["job"]


def test_a_repeated_effect_is_noticed(monkeypatch):
    """Without idempotency keys, a crash repeats an effect that the calm run has had once."""

    async def without_key(value, _suffix=""):
        await programs.current_world().ledger("effects").record(value, seconds=0.05)
        return value

    monkeypatch.setattr(programs, "_record", without_key)
    program = part("children", [], part("step", []))
    examples = (
        pairs.Example(program, frozenset(), strike=Strike("owner-crash", point, 2.0))
        for point in range(4, 40, 4)
    )
    with pytest.raises(AssertionError, match=r"'effects', \[\], Counter\(\{'job.0 item 0': 1"):
        all(pairs.check(example, Depth.CORE) for example in examples)
