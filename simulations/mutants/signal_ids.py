"""Mutants of signal ids, and of queries between runs."""

from collections.abc import Iterator
from typing import Any, Final

from attrs import evolve

from flowactor.cluster.attempts import builtin_steps
from flowactor.machine.failures import Failure
from flowactor.machine.interaction import signal_ids
from flowactor.machine.messages import unhandled_signals
from flowactor.machine.migration import rows as slot_rows
from flowactor.simulation.scenario import Depth, Scenario
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.signal_ids import with_signal_ids


def _draw(seed: int, depth: Depth) -> Scenario:
    return with_signal_ids(evolve(swarm.draw(seed), acts=(), old=(), invariants=()), depth)


SIGNAL_IDS: Final = Workload(lambda seed: _draw(seed, Depth.CORE))
MOVING_SIGNAL_IDS: Final = Workload(lambda seed: _draw(seed, Depth.NODE), Depth.NODE)


@mutant(signal_ids.SignalIds._expiry, rule="signal_id_delivers_once", workload=SIGNAL_IDS)
def signal_ids_expire_early(original: Original, ids: Any, now_ns: int) -> int:
    """An id expires after half a second."""
    return now_ns + 500_000_000


@mutant(slot_rows._others, rule="signal_id_delivers_once", workload=MOVING_SIGNAL_IDS)
def signal_ids_stay_behind(original: Original, rows: Any, slot: int, after: Any) -> Iterator[Any]:
    """A run moves to another group without the ids of its signals."""
    return (row for row in original(rows, slot, after) if row[1] != signal_ids.SIGNAL_IDS.name)


@mutant(builtin_steps._query, rule="query_from_a_run_is_answered", workload=MOVING_SIGNAL_IDS)
async def query_gives_up_in_an_outage(original: Original, call: Any, serve: Any) -> Any:
    """A query from a workflow fails when the other run is temporarily unreachable."""
    outcome = await original(call, serve)
    return evolve(outcome, retryable=False) if isinstance(outcome, Failure) else outcome


@mutant(
    unhandled_signals._code_of_receiver, rule="unhandled_signal_is_refused", workload=SIGNAL_IDS
)
def any_signal_is_accepted(original: Original, state: Any, send: Any) -> None:
    """A run's signal reaches a receiver that cannot handle it."""
