"""A workload in which several tenants share an actor, and each must only see its own context."""

import decimal
from contextvars import ContextVar
from random import Random
from typing import Final

from attrs import evolve

import flowactor as fa
from flowactor.levels import CONTEXTS, RUN_CONTEXTS
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World, current_world
from flowactor.workflow import has_level

PREFIX: Final = "tenant/"
Context = dict[str, str]
_OWNER: Final = ContextVar("owner", default="nobody")


@fa.step(retry=fa.RetryPolicy(initial_interval=0.05))
async def witness(caller: str, expected: Context) -> None:
    """Record the context of every attempt. The first attempt fails."""
    seen = tuple(fa.current_context().items())
    await current_world().ledger("contexts").record((caller, tuple(sorted(expected.items())), seen))
    if fa.step_info().attempt == 1:
        raise ConnectionError("try again")


@fa.actor
class Reception:
    """Serves all tenants."""

    @fa.update
    async def visit(self, expected: Context) -> None:
        await witness("actor", expected)
        fa.remind(self.follow_up, expected, after=0.2, key=expected.get("tenant", "nobody"))

    @fa.signal
    async def follow_up(self, expected: Context) -> None:
        await witness("reminder", expected)


@fa.workflow
class Lodger:
    """Continues as new, and then waits for two signals."""

    def __init__(self) -> None:
        self.handled = 0
        self.found = (_OWNER.get(), decimal.getcontext().prec)
        _OWNER.set(fa.workflow_info().workflow_id)
        decimal.getcontext().prec = 3

    async def run(self, expected: Context, is_new: bool) -> None:
        if not is_new:
            fa.continue_as_new(self.run, expected, True)
        await witness("continued child", expected)
        await fa.wait_condition(lambda: self.handled == 2)
        await witness("run after its handlers", expected)
        assert self.found == ("nobody", 28), f"its constructor has found {self.found}"
        if has_level(RUN_CONTEXTS):
            assert _OWNER.get() == fa.workflow_info().workflow_id, f"it serves {_OWNER.get()}"

    @fa.signal
    async def knock(self, expected: Context) -> None:
        await witness("signal", expected)
        self.handled += 1


@fa.workflow
async def tenant() -> str:
    """Each callee is told by an argument which context it should have."""
    if not has_level(CONTEXTS):
        return "older run"
    own = {"tenant": fa.workflow_info().workflow_id}
    with fa.context(own):
        await witness("run", own)
        lodger = await fa.start_child(Lodger.run, own, False)
        await fa.get_actor(Reception, "shared").update(Reception.visit, own)
    await fa.get_actor(Reception, "shared").update(Reception.visit, {})
    with fa.context(user="ann"):
        await lodger.signal(Lodger.knock, own | {"user": "ann"})
    await lodger.signal(Lodger.knock, own)
    await witness("run after the block", {})
    await lodger.result()
    return "done"


WORKFLOWS: Final = (tenant, Lodger, Reception)


def check_context_isolation(world: World) -> None:
    """Every attempt of every step, on any node, had exactly the context of its caller."""
    for caller, expected, seen in world.ledger("contexts").values:
        if seen != expected:
            raise CheckFailed("tenants", f"a step of the {caller} saw {seen}, not {expected}")
    for name, outcome in world.results.items():
        if name.removeprefix(PREFIX).isdigit() and outcome not in ("done", "older run"):
            raise CheckFailed("tenants", f"{name} ended with {outcome!r}")


def with_context_isolation(scenario: Scenario) -> Scenario:
    """Add a few tenants."""
    random = Random(f"tenants {scenario.seed}")
    starts = [
        Start(round(random.uniform(0, scenario.seconds / 2), 3), "tenant", f"{PREFIX}{number}")
        for number in range(random.randint(2, 3))
    ]
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, *starts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_context_isolation),
    )
