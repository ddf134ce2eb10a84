"""A workload of sagas that cancel a step with a slow cleanup, and wait for it.

Some are cancelled by a deadline, and others by the timeout of their run.
"""

from random import Random
from typing import Final

import trio
from attrs import evolve

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.simulation.world import World, current_world

PREFIX: Final = "lingering/"
CHILD_PREFIX: Final = "timed/"


async def _record(what: str, seconds: float = 0.01) -> None:
    info = fa.step_info()
    key = f"{info.idempotency_key} {what}"
    await (
        current_world().ledger("exports").record((info.workflow_id, what), key=key, seconds=seconds)
    )


@fa.step(cancel_timeout=3)
async def export_rows(cleanup: float) -> None:
    """Runs until it is cancelled."""
    try:
        await _record("began")
        await trio.sleep(1000)
    finally:
        with trio.CancelScope(shield=True):
            await trio.sleep(cleanup)
            await _record("cleaned")


@fa.step
async def remove_export(_cleanup: float) -> None:
    await _record("removed")


@fa.workflow
async def abort_export(after: float, cleanup: float, is_awaited: bool) -> bool:
    """Return whether the export was cancelled. Unless it ``is_awaited``, only the saga waits."""
    export = export_rows.options(on_cancel="wait" if is_awaited else "abandon")
    with fa.move_on_after(after) as scope:
        async with fa.saga() as saga:
            await saga.step(export, cleanup, undo=remove_export)
    return scope.cancelled_caught


@fa.workflow
async def endless_export(cleanup: float) -> None:
    try:
        await export_rows(cleanup)
    finally:
        await remove_export(cleanup)


@fa.workflow
async def limit_export(timeout: float, cleanup: float) -> bool:
    """Return whether the export has timed out."""
    child = f"{CHILD_PREFIX}{fa.workflow_info().workflow_id}"
    try:
        await fa.execute_child(endless_export, cleanup, id=child, timeout=timeout)
    except fa.WorkflowTimedOut:
        return True
    return False


WORKFLOWS: Final = (abort_export, endless_export, limit_export)


def check_cancelled(world: World) -> None:
    """Every wait for a cleanup has ended, with the cancellation."""
    for name, outcome in world.results.items():
        if name.startswith(PREFIX) and outcome is not True:
            raise CheckFailed("results", f"{name} ended with {outcome!r}")


def check_cleaned_first(world: World) -> None:
    """No compensation has overtaken a cleanup. Only the loss of a node would allow that."""
    done: dict[str, list[str]] = {}
    for name, what in world.ledger("exports").values:
        done.setdefault(name, []).append(what)
    for name, order in done.items():
        if order not in (["removed"], ["began", "cleaned", "removed"], ["cleaned", "removed"]):
            raise CheckFailed("cleanup", f"{name} did this, in this order: {order}")


def with_step_cleanup(scenario: Scenario, depth: Depth) -> Scenario:
    """Add a few sagas. Older nodes cannot wait for a cleanup."""
    if scenario.old:
        return scenario
    rng = Random(f"lingering {scenario.seed}")
    starts = [
        Start(
            round(rng.uniform(0, scenario.seconds / 2), 3),
            "abort_export",
            f"{PREFIX}{number}",
            (rng.choice((0.001, 0.5, 1.0)), rng.choice((0.1, 2.5, 2.5)), number < 3),
        )
        for number in range(5)
    ]
    at = round(rng.uniform(0, scenario.seconds / 2), 3)
    starts.append(Start(at, "limit_export", f"{PREFIX}timeout", (1.0, rng.choice((0.1, 2.5)))))
    is_calm = depth is Depth.CORE and not (scenario.faults or scenario.changes)
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, *starts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_cancelled, *[check_cleaned_first] * is_calm),
    )
