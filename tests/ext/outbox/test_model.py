"""Starts and messages arrive exactly once and in order, through crashes and restores."""

import pytest
from attrs import evolve

from flowactor.ext import system
from flowactor.ext.outbox import delivery, journal, relay
from flowactor.extending import repeatable_run_id
from tests.ext.outbox import model


@pytest.fixture(autouse=True)
def _small_and_virtual(monkeypatch):
    monkeypatch.setattr(system, "now", model.now)
    monkeypatch.setattr(delivery, "BATCH_ROWS", 3)
    monkeypatch.setattr(delivery, "start_all", model.Cluster.start_all)
    monkeypatch.setattr(journal, "PAGE_ROWS", 2)
    monkeypatch.setattr(relay, "_HOLDERS", {})


async def play(seeds):
    for seed in seeds:
        world = model.World(seed, is_calm=seed % 4 == 0)
        await world.play()
        try:
            world.check()
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


MANY = [pytest.param(range(at, at + 50), id=f"many-{at}") for at in range(4, 404, 50)]


@pytest.mark.parametrize("seeds", [pytest.param(range(4), id="few"), *MANY])
async def test_every_committed_row_arrives_once_and_in_order(seeds, autojump_clock):
    """Relays die and overlap, answers get lost, and any backup is restored, also days later."""
    await play(seeds)


async def start_all_and_hope(cluster, calls):
    await cluster.start_all(calls := list(calls))
    return [repeatable_run_id(target, call.start_key) for call, target in calls]


ROW = journal.Entry.row
MUTANTS = {
    "nothing is repeated": (journal, "newest", lambda *_: 0),
    "no doubt about a batch": (journal.Entry, "row", lambda *x: evolve(ROW(*x), attempted=0)),
    "never confirmed": (journal, "provisional_batches", lambda *_: []),
    "no wait for the recovery": (journal, "is_recovering", lambda _: False),
    "ids last for good": (delivery, "_SIGNAL_ID_SECONDS", 1e12),
    "errors of a batch are lost": (delivery, "start_all", start_all_and_hope),
    "no order": (delivery, "in_order", lambda starts, rest: [[x] for x in (*rest, *starts)]),
}


@pytest.mark.parametrize("name", MUTANTS)
async def test_the_model_notices_a_broken_rule(name, monkeypatch, autojump_clock):
    """So its silence means something."""
    monkeypatch.setattr(*MUTANTS[name])
    with pytest.raises(AssertionError):
        await play(range(300))
