"""Starts and messages arrive exactly once and in order, through crashes and restores.

Each seed runs on a ``MockClock`` of its own.
"""

import pytest
from attrs import evolve

from flowactor.ext.outbox import delivery, journal, ordering, reading
from flowactor.extending import repeatable_run_id
from tests.ext.outbox.campaign import play

MANY = [pytest.param(range(at, at + 50), id=f"many-{at}") for at in range(4, 404, 50)]


@pytest.mark.parametrize("seeds", [pytest.param(range(4), id="few"), *MANY])
def test_every_committed_row_arrives_once_and_in_order(seeds):
    """Relays die and overlap, answers get lost, and any backup is restored, also days later."""
    for seed in seeds:
        play(seed)


@pytest.mark.long
def test_a_remedy_beyond_the_rows_that_were_read_keeps_its_place_in_its_line():
    """The first refusal of a start does not release the lines of the later starts of its id."""
    play(4426)


@pytest.mark.long
def test_a_backup_from_the_middle_of_a_recovery_can_be_restored():
    """The only rows in doubt are those that the restored cluster had yet to repeat."""
    play(4416)


@pytest.mark.long
def test_the_model_notices_needless_doubt():
    """If a batch with a signal reused the counter, a restore could not tell that it is missing."""
    mutation = (delivery, "is_repeatable_for", lambda *_: True)
    calm_seeds = range(400, 1200, 4)  # which of them show it changes with the relay's timing
    with pytest.raises(AssertionError, match="needless doubt"):
        [play(seed, mutation) for seed in calm_seeds]


async def start_all_and_hope(cluster, calls):
    await cluster.start_all(calls := list(calls))
    return [repeatable_run_id(target, call.start_key) for call, target in calls]


def without_lines(rows, holders, _):
    return PLAN(rows, holders, {each.line for each in rows})


def with_keys_only(rows, holders, _):
    return PLAN(rows, holders, ordering.queues_to_look_up(rows))


def starts_before_signals(rows, holders, unordered):
    return PLAN(rows, dict.fromkeys(holders), unordered)


def past_refused_starts(self, outcome):
    return outcome if outcome.error and outcome.turn.row.table == "starts" else NOTE(self, outcome)


def only_candidates(self, candidates):
    keys = {each.key for each in candidates}
    return [each for each in ADDED(self, candidates) if each.key in keys]


ROW, PLAN = journal.JournalEntry.row, ordering.plan
NOTE, ADDED = delivery._Sending._note, reading._Predecessors.added_to
MUTANTS = {
    "nothing is repeated": (journal, "newest", lambda *_: 0),
    "no doubt about a batch": (
        journal.JournalEntry,
        "row",
        lambda *x: evolve(ROW(*x), attempted=0),
    ),
    "never confirmed": (journal, "provisional_batches", lambda *_: []),
    "no wait for the recovery": (journal, "is_recovering", lambda _: False),
    "ids last for good": (delivery, "_SIGNAL_ID_SECONDS", 1e12),
    "errors of a batch are lost": (delivery, "start_all", start_all_and_hope),
    "lines have no order": (ordering, "plan", without_lines),
    "a serial queue has no order": (ordering, "plan", with_keys_only),
    "starts pass signals": (ordering, "plan", starts_before_signals),
    "rows pass a refused start": (delivery._Sending, "_note", past_refused_starts),
    "only a batch has an order": (reading._Predecessors, "added_to", only_candidates),
    "no start is a remedy": (ordering, "remedy_for", lambda *_: None),
    "no cancellation is a remedy": (ordering, "freeing_cancellation", lambda *_: None),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_the_model_notices_a_broken_rule(name):
    """So its silence means something."""
    with pytest.raises(AssertionError):
        [play(seed, MUTANTS[name]) for seed in range(300)]
