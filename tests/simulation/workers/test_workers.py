"""Workers in simulations: which ones start, their faults, and how those are shown and shrunk."""

import sys
from types import SimpleNamespace

import pytest
from attrs import evolve
from hypothesis import Phase, find, settings

import flowactor as fa
from flowactor.cli.commands.simulate_plan import SimulationPlan
from flowactor.simulation.checks.features.workers import WorkersChecker
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash, WorkerCrash, WorkerPartition, WorkerPause
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.simulation.shrink import shrink
from flowactor.simulation.timeline import Timeline, render_html, render_svg, render_text
from flowactor.simulation.workers.labels import steps_for_workers, worker_names
from flowactor.testing import check, scenarios, simulate_test
from tests.simulation.workers import films

BOTH = ("gpu-1", "gpu-2")
PLAN = SimulationPlan(
    app_path=f"{films.__name__}:app", worker_app=f"{films.__name__}:gpu", input='"sea"', nodes=1
)


def scenario(*faults, **changes):
    """One film on one node. Its step runs from about 1 s to 5 s."""
    start = Start(1.0, "film", "film", ("sea",))
    plain = Scenario(app=films.app, worker_app=films.gpu, nodes=1, acts=(start,), seconds=7.0)
    return evolve(plain, faults=faults, sockets=False, **changes)


def world_of(scenario, depth=Depth.CORE):
    worlds = []
    check(evolve(scenario, invariants=(worlds.append,)), depth)
    return worlds[0]


# -- which workers start --------------------------------------------------------------------------


@fa.step(on="cpu")
async def encode() -> None:
    pass


@fa.step(on="pool")
async def pooled() -> None:
    pass


TABLE = {"encode": encode.options(start_to_close=5), "pooled": pooled}


async def helper(name: str) -> None:
    await TABLE[name]()


@fa.workflow
class Indirect:
    async def run(self) -> None:
        await fa.gather(*(helper(name) for name in ("encode", "pooled")))

    @fa.signal
    async def again(self) -> None:
        await films.render("sea")


@fa.workflow
async def hidden() -> None:
    await encode()
    await getattr(sys.modules[films.__name__], "RENDER".lower())("sea")


def test_steps_are_found_through_helpers_tables_and_modules():
    """A label that has an executor needs no worker."""
    app = fa.App([Indirect], executors={"pool": dict})
    assert list(worker_names(app)) == ["cpu-1", "cpu-2", *BOTH]
    assert steps_for_workers(app, films.gpu)["gpu"] == {"render": films.real_render}


def test_a_step_with_options_can_be_faked():
    """The workers know the variant of the step, and the node serves the label of its executor."""
    called = []

    async def fake() -> None:
        called.append(fa.step_info().step[1])

    app, start = fa.App([Indirect], executors={"pool": dict}), Start(0.5, "Indirect", "a")
    check(Scenario(app=app, nodes=1, acts=(start,), seconds=1, fakes={encode: fake, pooled: fake}))
    assert sorted(called) == ["encode", "pooled"]


def test_a_step_that_cannot_be_found_is_named():
    """The failure says how to make the step known."""
    lost = Scenario(app=fa.App([hidden]), nodes=1, acts=(Start(0.5, "hidden", "a"),))
    assert "no worker for the step render" in simulate(lost).failure.message


@pytest.mark.parametrize(
    ("make", "advice"),
    [
        (lambda: scenario(WorkerCrash("gpu-3", 1.0)), "the workers are gpu-1, gpu-2"),
        (lambda: scenario(WorkerCrash("gpu-1", 1.0), WorkerPause("gpu-1", 2.0)), "has the worker"),
        (lambda: scenario(WorkerPartition("gpu-1", 1.0, nodes=(2,))), "there is no node 2"),
        (lambda: scenario(worker_app=fa.App([])), "lists steps with a label"),
    ],
    ids=["name", "overlap", "node", "app"],
)
def test_impossible_scenarios_are_refused(make, advice):
    """The error says what is possible."""
    with pytest.raises(fa.ConfigurationError, match=advice):
        make()


# -- faults ---------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("depth", Depth, ids=lambda depth: depth.value)
@pytest.mark.parametrize("fault", [WorkerCrash, WorkerPause, WorkerPartition])
def test_a_lost_worker_costs_an_attempt(fault, depth):
    """The step is repeated when the workers are back, and its first body never ends."""
    faults = (fault(worker, at=2.0) for worker in BOTH)
    world = world_of(scenario(*faults, worker_lease_seconds=1.0), depth)
    assert world.results == {"film": "SEA"}
    assert [effect.attempt for effect in world.ledger("renders").entries] == [1, 2]
    assert world.ledger("uploads").entries[-1].attempt == 2


@pytest.mark.long
@pytest.mark.parametrize("depth", Depth, ids=lambda depth: depth.value)
def test_a_body_survives_the_crash_of_its_node(depth):
    """The restarted node adopts it, so it runs only once."""
    world = world_of(scenario(Crash(1, at=2.0, until=2.2)), depth)
    assert (world.results, world.ledger("renders").values) == ({"film": "SEA"}, ["sea"])


@pytest.mark.long
def test_a_test_controls_workers_by_name():
    """A crashed and an isolated worker leave the step waiting, until one of them is back."""

    async def body(cluster):
        assert cluster.workers == BOTH
        cluster.crash("gpu-1")
        cluster.isolate("gpu-2")
        run = await cluster.client.start(films.film, "sea")
        await cluster.sleep(5)
        assert [step.state for step in (await run.describe()).steps] == ["waiting for a worker"]
        await cluster.restart("gpu-1")
        await cluster.sleep(1)
        assert cluster.busy_workers() == {"gpu-1": ["render"]}
        cluster.replace(films.render, lambda scene: f"fake {scene}")
        cluster.pause("gpu-1")
        cluster.heal()
        return await run.result()

    assert simulate_test(body, app=films.app, worker_app=films.gpu, nodes=1) == "fake sea"


def test_a_result_must_come_from_a_worker():
    """The checker compares what the log records with what the step's bodies have returned."""
    checker, begin = WorkersChecker(), SimpleNamespace(run_id="r", scope=(), step="s", occurrence=0)
    checker.finished(SimpleNamespace(outcome=b"\x01"), begin)
    checker.recorded("r", "s", b"\x01")
    with pytest.raises(CheckFailed, match="I101"):
        checker.recorded("r", "s", b"\x02")


# -- generating, shrinking and showing ------------------------------------------------------------


def test_seeds_draw_the_permitted_faults_of_workers():
    """``--faults`` also limits what happens to workers."""

    def drawn(plan):
        return {type(fault) for seed in range(30) for fault in plan.draw(seed).faults}

    assert drawn(PLAN) >= {WorkerCrash, WorkerPause, WorkerPartition}
    assert drawn(evolve(PLAN, kinds=("crash",))) == {Crash, WorkerCrash}
    assert f"--worker-app {PLAN.worker_app}" in PLAN.command()


def test_hypothesis_draws_faults_of_workers():
    """``scenarios`` finds the workers by itself."""
    strategy = scenarios(films.app, films.film, ("sea",), kinds=["pause"], worker_app=films.gpu)
    found = find(
        strategy,
        lambda drawn: WorkerPause in map(type, drawn.faults),
        settings=settings(phases=[Phase.generate], derandomize=True),
    )
    assert found.worker_app is films.gpu


@pytest.mark.long
def test_a_failure_shrinks_to_the_fault_of_a_worker():
    """The script has only the crash that matters, and repeats the same simulation."""
    faults = (
        WorkerPause("gpu-1", 0.2, 0.3),
        *(WorkerCrash(worker, 2.345, 2.5) for worker in BOTH),
        WorkerPartition("gpu-2", 6.0, nodes=(1,)),
    )
    failing = scenario(*faults, invariants=(films.rendered_once,))
    shrunk = shrink(failing, simulate(failing).failure, simulate, budget=14)
    assert [type(fault) for fault in shrunk.scenario.faults] == [WorkerCrash]
    assert "attempt 1 on worker gpu-" in shrunk.failure.message
    script = {}
    exec(evolve(PLAN, worker_app="").script(shrunk.scenario, shrunk.failure), script)
    assert script["SCENARIO"].worker_app is films.gpu
    assert simulate(script["SCENARIO"]).digest == simulate(shrunk.scenario).digest


def test_the_timeline_has_a_lane_for_each_worker():
    """It shows the worker's bodies, its faults and its absence."""
    faults = (WorkerCrash("gpu-1", 2.0, 2.5), WorkerPause("gpu-2", 0.2, 0.4))
    lines = simulate(scenario(*faults, seconds=3.0), keep=True).lines
    timeline = Timeline.of(lines, nodes=1, title="film", faults=faults)
    lanes = {lane.title: lane.key[1] for lane in timeline.lanes}
    struck = [band.nodes for band in timeline.bands]
    assert struck == [(lanes["worker gpu-2"],), (lanes["worker gpu-1"],)]
    text = render_text(timeline)
    assert "FAULT WorkerCrash(worker='gpu-1', at=2.0, until=2.5)" in text
    assert "worker gpu-1 is down: killed" in text
    assert "worker gpu-2: step render, attempt" in text
    assert all("worker gpu-2" in render(timeline) for render in (render_svg, render_html))
