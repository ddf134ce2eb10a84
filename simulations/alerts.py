"""Tests the failure handler, with runs that fail, time out, retry and are parked."""

from collections import Counter
from contextlib import suppress
from random import Random
from typing import Any, Final

from attrs import evolve

import flowactor as fa
from flowactor.identity import DEBOUNCE_TYPE
from flowactor.levels import FAILING_STEPS
from flowactor.simulation.checks.features.secrecy import marker
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World, current_world
from flowactor.workflow import has_level

PREFIX: Final = "mishaps-"
ENDINGS: Final = {
    "fails": "failed",
    "is late": "timed_out",
    "parks": "parked",
    "retries": "running",
}
STUCK: Final = ("parks", "retries")
ERROR: Final = marker("error")
OLDER: Final = "older run"


@fa.workflow(name="mishap", version=2)
async def undeployed_mishap(how: str) -> None:
    """No node has this version."""


@fa.step(retry=fa.RetryPolicy(initial_interval=1, maximum_interval=1))
async def always_fails() -> None:
    raise ValueError(ERROR)


@fa.workflow
async def mishap(how: str) -> None:
    if how == "retries":
        await fa.gather(always_fails(), always_fails())  # they share an alert
    if how == "fails":
        raise ValueError(ERROR)
    if how == "parks":
        fa.continue_as_new(undeployed_mishap, how)
    if how == "is late":
        await fa.sleep_forever()


@fa.workflow
async def debounced_mishap() -> None:
    """A built-in actor starts it, which does not count as its parent."""
    raise ValueError(ERROR)


@fa.workflow
class Mishaps:
    """Has a child for each ending. It terminates the stuck ones once they have been reported."""

    def __init__(self) -> None:
        self.reported: set[tuple[str, str]] = set()

    async def run(self) -> str | None:
        if not has_level(FAILING_STEPS):  # a slow founder has kept the level down
            return OLDER
        name, brief = fa.workflow_info().workflow_id, fa.Retention(failed=1)
        with fa.context(tenant=name, secret=marker("context")):
            for how in (*ENDINGS, "completes"):
                await fa.start_child(
                    mishap,
                    how,
                    id=f"{name} {how}",
                    timeout=0.5 if how == "is late" else None,
                    retention=brief,
                    on_parent_close="terminate" if how in STUCK else "abandon",
                )
        start = fa.call(debounced_mishap).to_bytes()
        await fa.get_actor(DEBOUNCE_TYPE, f"debounced_mishap/{name}").update("call", start, 0.1, 1)
        await fa.wait_condition(
            lambda: all((f"{name} {x}", ENDINGS[x]) in self.reported for x in STUCK)
        )
        await fa.sleep(2)  # the step fails again meanwhile
        return None

    @fa.signal
    def hear(self, child: str, status: str) -> None:
        self.reported.add((child, status))


@fa.step
async def post(run: fa.FailedRun) -> None:
    value = ("alarm", (run, fa.current_context()))
    await current_world().ledger("alerts").record(value, key=fa.step_info().idempotency_key)


@fa.workflow
async def alarm(run: fa.FailedRun) -> None:
    """Both the alert and its child fail, which must start no further alerts."""
    await post(run)
    if (run.workflow_id.endswith(" parks") and run.version == 2) or run.step == "always_fails":
        with suppress(fa.AlreadyClosed):
            await fa.get_handle(run.parent_id).signal(
                Mishaps.hear, run.workflow_id, run.status.value
            )
    if run.workflow_id.endswith(" fails") and not run.workflow_id.startswith("alert-"):
        await fa.execute_child(mishap, "fails", id=f"{fa.workflow_info().workflow_id} fails")


def check_alerts(world: World) -> None:
    """Each mishap has exactly one alert, with its error and context."""
    counts = Counter[tuple[str, str]]()
    for _, (run, context) in world.ledger("alerts").values:
        if run.workflow_id.startswith("alert-"):
            raise CheckFailed("alerts", f"{run.workflow_id} belongs to an alert, and was reported")
        if run.workflow_type == "debounced_mishap" and run.parent_id:
            raise CheckFailed("alerts", f"{run.workflow_id} has the parent {run.parent_id}")
        if run.workflow_type != "mishap" or (run.status.value, run.version) == ("parked", 1):
            continue  # any run is parked while its nodes are lost
        counts[run.workflow_id, run.status.value] += 1
        expected = {"tenant": run.parent_id, "secret": marker("context")}
        if not run.context == context == expected or (run.error_type and run.reason != ERROR):
            raise CheckFailed("alerts", f"the handler got {run} in the context {context}")
    roots = [x for x in (*world.results, *world.unfinished) if x.removeprefix(PREFIX).isdigit()]
    wanted = Counter(
        (f"{root} {how}", status)
        for root in roots
        if root.startswith(PREFIX) and world.results.get(root) != OLDER
        for how, status in ENDINGS.items()
    )
    # Nothing is promised about progress if a group has lost its majority for good.
    missing = wanted - counts if world.actors else None
    if missing or (world.actors and counts - wanted) or max(counts.values(), default=1) > 1:
        raise CheckFailed("alerts", f"missing alerts: {missing}; too many: {counts - wanted}")


def with_alerts(scenario: Scenario) -> Scenario:
    """Add the workload, and a failure handler for all runs. It needs the current level."""
    if scenario.old:
        return scenario
    random, app = Random(f"alerts {scenario.seed}"), scenario.app
    starts = [
        Start(round(random.uniform(0, scenario.seconds / 2), 3), "Mishaps", f"{PREFIX}{number}")
        for number in range(random.randint(2, 3))
    ]
    workflows: list[Any] = [each.cls for each in app.definitions]
    workflows += [Mishaps, mishap, debounced_mishap]
    return evolve(
        scenario,
        app=fa.App(
            workflows, name=app.name, on_failure=alarm, alert_after=1.5, searchable=["tenant"]
        ),
        acts=tuple(sorted((*scenario.acts, *starts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_alerts),
    )
