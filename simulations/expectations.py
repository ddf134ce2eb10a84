"""Expectations that several scenario tests share."""

from flowactor.simulation.failure import CheckFailed
from simulations.run_record import Asked, Record
from simulations.scenario_test import Expectation


def term_stays(since: float, until: float = float("inf")) -> Expectation:
    """Expect that the term does not change in this interval: no election disturbs the cluster."""

    def expect(record: Record) -> None:
        before, after = record.term_at(since), record.term_at(until)
        if before != after:
            raise CheckFailed("calm", f"the term was {before} at {since:g} s and grew to {after}")

    return expect


def leader_is_replaced(node: int, at: float, within: float) -> Expectation:
    """Expect that ``node`` leads at ``at``, and another node ``within`` seconds later."""

    def expect(record: Record) -> None:
        before, after = record.leader_at(at), record.leader_at(at + within)
        if before != node or after in (0, node):
            raise CheckFailed(
                "hostage", f"node {before} leads at {at:g} s, node {after} {within:g} s later"
            )

    return expect


def signals_in_order(record: Record) -> None:
    """Expect that every acknowledged ``give`` signal of a ``Collect`` run is handled once. A signal
    sent after the answer to an earlier one is handled after it.
    """
    seen = [key for _, _, key in record.effects("seen")]
    for workflow_id in record.run_ids:
        sent = [asked for asked in record.asked if asked.what == f"signal {workflow_id} give"]
        positions = [_position(seen, f"{workflow_id} {number}") for number in range(len(sent))]
        for number, asked in enumerate(sent):
            if asked.answer == "done" and positions[number] < 0:
                raise CheckFailed("signals", f"{workflow_id} lost acknowledged signal {number}")
            _check_after(asked, positions[number], sent[:number], positions, workflow_id)


def _check_after(
    asked: Asked, position: int, earlier: list[Asked], positions: list[int], workflow_id: str
) -> None:
    for number, request in enumerate(earlier):
        if request.answered_at <= asked.at and 0 <= position < positions[number]:
            raise CheckFailed("signals", f"{workflow_id} handled signal {number} after a later one")


def _position(seen: list[str], key: str) -> int:
    """Position of the key, from 0; -1 if it is missing."""
    return seen.index(key) if key in seen else -1
