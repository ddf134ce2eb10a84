"""Bugs in the actors of variables, and in the fast path for writes through ``node.client``."""

from typing import Final

from attrs import evolve

from flowactor.client.connection.request_sender import DirectChange
from flowactor.cluster.runs.variable_actors import UpdateTurns, VariableActor, _Write
from flowactor.machine.replies import Rejected, Written
from flowactor.machine.requests import CompareAndSetVariable, WriteVariable
from flowactor.protocol.requests import Answer
from flowactor.simulation.faults import KINDS
from flowactor.simulation.generate.scenarios import draw_fault_plan
from flowactor.simulation.scenario import Depth, Scenario
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.swarm import with_updates
from simulations.workflows import app
from simulations.workloads import registers

SECONDS: Final = 3.0
TESTS: Final = "tests/cluster/runs/test_variable_actors.py"


def _updates(seed: int) -> Scenario:
    faults = draw_fault_plan(seed, nodes=3, kinds=tuple(KINDS), seconds=SECONDS).faults
    acts = registers(SECONDS)
    return with_updates(
        Scenario(app=app, seed=seed, acts=acts, faults=faults, seconds=SECONDS, sockets=False)
    )


UPDATES: Final = Workload(_updates, Depth.NODE)
"""Remote and embedded clients of three whole nodes read, write and update variables."""


@mutant(VariableActor._propose, rule="updates_take_turns", workload=UPDATES, seeds=10)
def turn_trusted_as_a_lock(original: Original, actor: VariableActor, write: _Write) -> None:
    """An updater that has the turn on its node writes without comparing the version."""
    body, turns = write.operation.body, actor._turns
    if isinstance(body, CompareAndSetVariable) and turns and turns.version == body.expected:
        unconditional = evolve(write.operation, body=WriteVariable(body.name, body.value))
        write.operation = unconditional  # type: ignore[misc]
    original(actor, write)


@mutant(
    UpdateTurns.admit, rule="updates_take_turns", test=f"{TESTS}::test_each_update_takes_one_write"
)
def turns_end_at_once(
    original: Original, turns: UpdateTurns, version: int, now: float, *, is_writing: bool
) -> None:
    """The next updater does not wait for the write of the previous one. Only retries hide it."""
    turns.holders.clear()
    original(turns, version, now, is_writing=is_writing)


@mutant(DirectChange._done, rule="errors_are_values", workload=UPDATES, seeds=10)
def direct_refusal_ignored(original: Original, change: DirectChange, answer: Answer | None) -> None:
    """A client in the node's process reports a refused write as successful."""
    original(change, Written(1) if isinstance(answer, Rejected) else answer)
