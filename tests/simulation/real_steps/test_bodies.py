"""Real bodies of each kind take turns with the simulation: crashes, races and cluster calls."""

import asyncio
import sqlite3
import threading
import time
import uuid
from contextlib import asynccontextmanager, closing
from functools import partial

import pytest
import trio
from attrs import evolve
from hypothesis import Phase, given, settings

import flowactor as fa
from flowactor.errors import ConfigurationError, InvalidInput
from flowactor.simulation.faults import PowerCut, WorkerCrash
from flowactor.simulation.real_steps import bodies
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Start
from flowactor.simulation.strike import Strike
from flowactor.testing import (
    ScenarioFailed,
    async_crash_point,
    check,
    check_every_crash,
    crash_point,
    current_world,
    scenarios,
    simulate_test,
)
from tests.simulation.real_steps.scenarios import LOG, scenario_of

WORDS = fa.Stream("words", str)
KINDS = ("plain", "asyncio", "trio")


def log():
    return LOG


def step_of(kind, before, after, seconds=0.0, **options):
    """A step that calls ``before``, passes a crash point, and calls ``after``."""

    def plain() -> str:
        time.sleep(0.001)
        before()
        crash_point(seconds)
        after()
        return f"{uuid.uuid4()} {time.time()}"

    async def in_loop() -> str:
        await (asyncio if kind == "asyncio" else trio).sleep(0.001)
        before()
        await async_crash_point(seconds)
        after()
        return f"{uuid.uuid4()} {time.time()}"

    if kind == "plain":
        return fa.step(name="work", **options)(plain)
    return fa.step(name="work", loop=kind, **options)(in_loop)


def logging_step(kind, seconds=0.0, **options):
    return step_of(kind, partial(LOG.append, "a"), partial(LOG.append, "b"), seconds, **options)


def logs_after_strikes(scenario, kind="owner-crash", depth=Depth.CORE, seconds=0.1):
    logs = set()
    for point in range(1, simulate(scenario, depth).points + 1):
        assert simulate(scenario, depth, strike=Strike(kind, point, seconds)).failure is None
        logs.add("".join(LOG))
    return logs


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_nodes_crash_before_inside_and_after_a_body(kind):
    """A body that is killed at its crash point does not continue."""
    assert logs_after_strikes(scenario_of(logging_step(kind))) == {"ab", "aab", "abab"}


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_whole_nodes_crash_at_the_same_places(kind):
    """Node depth has the same crash points as core depth."""
    scenario = scenario_of(logging_step(kind), sockets=False)
    assert logs_after_strikes(scenario, depth=Depth.NODE) == {"ab", "aab", "abab"}


@pytest.mark.parametrize("depth", [Depth.CORE, pytest.param(Depth.NODE, marks=pytest.mark.long)])
def test_ids_and_times_in_results_do_not_change_the_schedule(depth):
    """Results of different sizes give the same digest."""
    sizes = iter((1, 300))

    @fa.step
    def work() -> str:
        return f"{uuid.uuid4()} {time.time()}" + "x" * next(sizes)

    scenario = scenario_of(work, nodes=3, sockets=False)
    assert simulate(scenario, depth).digest == simulate(scenario, depth).digest


@pytest.mark.parametrize(
    ("kind", "logged"), [("plain", "aabb"), ("asyncio", "aab"), ("trio", "aab")]
)
def test_a_timeout_cancels_async_bodies_but_not_threads(kind, logged):
    """As in production, a plain body that has timed out overlaps with the next attempt."""
    held = iter((4.0, 0.0))

    def plain() -> None:
        LOG.append("a")
        crash_point(next(held))
        LOG.append("b")

    async def in_loop() -> None:
        LOG.append("a")
        await async_crash_point(next(held))
        LOG.append("b")

    timed = partial(fa.step, start_to_close=0.5)
    step = timed()(plain) if kind == "plain" else timed(loop=kind)(in_loop)
    assert simulate(scenario_of(step)).failure is None
    assert "".join(LOG) == logged


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_a_partition_makes_attempts_overlap(kind):
    """A held body on the old owner continues after the new owner has begun its own."""
    [definition] = (app := scenario_of(logging_step(kind, 5.0)).app).definitions

    def never_overlaps(_world):
        assert "".join(LOG) != "aabb"

    options = {"real_steps": True, "setup": LOG.clear, "invariants": [never_overlaps]}
    with pytest.raises(ScenarioFailed, match="aabb"):
        check_every_crash(app, definition.name, kind="partition", **options)


@pytest.mark.long
def test_a_body_may_wait_for_a_lock_that_a_paused_body_holds(monkeypatch):
    """Virtual time continues, so that the holder can release the lock."""
    monkeypatch.setattr(bodies, "LOCKED_SECONDS", 0.05)
    lock = threading.Lock()

    @fa.step
    def work() -> None:
        with lock:
            LOG.append("a")
            crash_point(0.5)
            LOG.append("b")

    acts = (Start(0.0, "main", "1"), Start(0.0, "main", "2"))
    assert simulate(scenario_of(work, acts=acts)).failure is None
    assert "".join(LOG) == "abab"


# -- the simulated cluster ----------------------------------------------------------------------


@fa.workflow
async def nap() -> str:
    await fa.sleep(2)
    return "awake"


async def use_the_cluster() -> str:
    fa.heartbeat("begun")
    WORDS.send("one")
    LOG.append("a")
    result = await fa.step_client().execute(nap, id=fa.step_info().idempotency_key[:20])
    LOG.append("b")
    WORDS.send("two")
    return result


def use_the_cluster_blocking() -> str:
    fa.heartbeat("begun")
    WORDS.send("one")
    LOG.append("a")
    result = fa.sync.step_client().execute(nap, id=fa.step_info().idempotency_key[:20])
    LOG.append("b")
    WORDS.send("two")
    return result


@pytest.mark.parametrize("depth", [Depth.CORE, pytest.param(Depth.NODE, marks=pytest.mark.long)])
@pytest.mark.parametrize("kind", KINDS)
def test_a_body_waits_for_the_simulated_cluster(kind, depth):
    """Virtual time passes while it waits for another run, and its stream values arrive."""
    function = use_the_cluster_blocking if kind == "plain" else use_the_cluster
    step, worlds = fa.step(function), []
    loop = "asyncio" if kind == "asyncio" else "trio"
    scenario = scenario_of(step, loop=loop, others=[nap], invariants=(worlds.append,))
    assert simulate(scenario, depth).failure is None
    assert worlds[0].results["m"] == "awake"
    assert worlds[0].streams["m", "words"] == ["one", "two"]


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_reports_and_client_calls_are_crash_points(kind):
    """The node may die at each of them, without any call of ``crash_point``."""

    def report():
        LOG.append("a")
        fa.heartbeat()
        LOG.append("b")
        WORDS.send("word")
        LOG.append("c")

    def plain() -> None:
        report()
        fa.sync.step_client().variable("x", int).set(1)
        LOG.append("d")

    async def in_loop() -> None:
        report()
        await fa.step_client().variable("x", int).set(1)
        LOG.append("d")

    step = fa.step(plain) if kind == "plain" else fa.step(loop=kind)(in_loop)
    first_attempts = {log.removesuffix("abcd") for log in logs_after_strikes(scenario_of(step))}
    assert first_attempts == {"", "a", "ab", "abc", "abcd"}


@pytest.mark.long
@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_a_checkpoint_in_a_real_body_is_committed_before_it_returns(loop):
    """A crash may repeat the call that was in progress, but never an earlier one."""

    def note(letter: str) -> None:
        LOG.append(letter)

    @fa.step(loop=loop)
    async def work() -> None:
        await fa.compute("first", note, "a")
        await fa.compute("second", note, "b")

    assert logs_after_strikes(scenario_of(work)) == {"ab", "aab", "abb"}


@pytest.mark.long
def test_tasks_of_one_body_wait_for_the_cluster_together():
    """One task is held while another waits in real time, and a third gives up its wait."""

    @fa.step(loop="asyncio")
    async def work() -> list[object]:
        async def later():
            await asyncio.sleep(0.005)
            await async_crash_point()
            LOG.append("short")

        async def held():
            await async_crash_point(30)
            LOG.append("long")

        forgotten = asyncio.create_task(async_crash_point(1000))
        await asyncio.gather(held(), later())
        forgotten.cancel()
        await asyncio.sleep(0.005)
        return []

    outcome = simulate(scenario_of(work))
    assert (outcome.failure, sorted(LOG)) == (None, ["long", "short"])
    assert outcome.virtual_seconds < 100


@pytest.mark.long
def test_a_slow_body_is_awaited_while_another_waits_for_its_run(monkeypatch):
    """Virtual time must not run past the limit for recovery meanwhile."""
    monkeypatch.setattr(bodies, "LOCKED_SECONDS", 0.01)

    @fa.step
    def slow() -> None:
        time.sleep(0.7)

    @fa.step
    def work() -> None:
        fa.sync.step_client().execute(slow.run)

    assert simulate(scenario_of(work, others=[slow], healing_seconds=5)).failure is None


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_steps_on_workers_are_real_too(kind):
    """They get the lifespan of the workers' app, reach the cluster, and die with their worker."""

    @asynccontextmanager
    async def lifespan():
        yield "a"

    def begin():
        LOG.append(fa.resources(str))
        WORDS.send("word")

    async def in_loop() -> None:
        begin()
        await fa.compute("hold", async_crash_point, 3)
        await fa.step_client().variable("x", int).set(1)
        LOG.append("b")

    def plain() -> None:
        begin()
        crash_point(3)
        fa.sync.step_client().variable("x", int).set(1)
        LOG.append("b")

    step = fa.step(name="work", on="gpu")(plain if kind == "plain" else in_loop)
    workers = fa.App([step], lifespan=lifespan, loop="trio" if kind == "trio" else "asyncio")
    faults = tuple(WorkerCrash(name, at=2.5, until=3.0) for name in ("gpu-1", "gpu-2"))
    scenario = scenario_of(step, worker_app=workers, faults=faults, seconds=4.0, sockets=False)
    assert simulate(scenario, Depth.NODE).failure is None
    assert "".join(LOG) == "aab"


@pytest.mark.long
def test_a_search_for_crashes_also_kills_workers():
    """A crash of the owner alone never repeats a step that runs on a worker."""
    step = step_of("plain", partial(LOG.append, "a"), int, on="gpu")
    app, options = scenario_of(step).app, {"real_steps": True, "setup": LOG.clear, "state": log}
    with pytest.raises(ScenarioFailed, match="log has 2 rows instead of 1 after a crash in `work`"):
        check_every_crash(app, "main", worker_app=fa.App([step]), **options)
    with pytest.raises(ConfigurationError, match="needs workers"):
        check_every_crash(
            scenario_of(logging_step("plain")).app, "main", kind="worker-crash", **options
        )


@pytest.fixture
def flowactor_app():
    return scenario_of(logging_step("asyncio", 2.0)).app


def ran_again(_world):
    assert "".join(LOG) == "aab"


@pytest.mark.long
@pytest.mark.simulated(real_steps=True, setup=LOG.clear, invariants=[ran_again])
async def test_the_marker_runs_real_steps(simulated_cluster):
    """A test crashes the owner while a real body is held."""
    run = await simulated_cluster.client.start("main")
    await simulated_cluster.sleep(1)
    simulated_cluster.crash(simulated_cluster.owner(run))
    assert await run.result()


def test_fakes_with_ledgers_work_beside_real_steps():
    """A step that cannot be real is replaced, as in any other simulated test."""
    step = logging_step("plain")

    async def fake() -> str:
        return str(await current_world().ledger("mail").record("sent", seconds=1))

    async def body(cluster):
        await cluster.client.execute("main")
        cluster.replace(step, fake)
        return await cluster.client.execute("main"), cluster.world.ledger("mail").values

    app = scenario_of(step).app
    assert simulate_test(body, app=app, nodes=1, real_steps=True, setup=LOG.clear) == (
        "1",
        ["sent"],
    )
    assert LOG == ["a", "b"]


# -- setup, lifespan and checks -----------------------------------------------------------------


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_each_run_has_one_setup_and_one_lifespan(loop):
    """All async code shares one event loop, even across runs, as pools at module level need."""
    threads = set()

    def note(what):
        LOG.append(what)
        threads.add(threading.get_ident())

    async def setup():
        note("setup")

    @asynccontextmanager
    async def lifespan():
        note("open")
        yield "pool"
        note("close")

    @fa.step
    async def work() -> None:
        note(fa.resources(str))

    async def invariant(_world):
        note("check")

    LOG.clear()
    options = {"lifespan": lifespan, "loop": loop, "setup": setup, "invariants": (invariant,)}
    scenario = scenario_of(work, nodes=3, **options)
    assert [simulate(scenario).failure for _ in range(2)] == [None, None]
    assert LOG == ["setup", "open", "pool", "check", "close"] * 2
    assert len(threads) == 1


@pytest.mark.long
def test_checks_share_the_thread_of_the_setup_function():
    """A connection of sqlite3 works only in the thread that opened it."""
    with closing(sqlite3.connect(":memory:")) as db:
        read = partial(db.execute, "select 1, 'lamp'")
        options = {"setup": read, "state": read, "invariants": (lambda _: read(),)}
        assert simulate(scenario_of(logging_step("plain"), **options)).failure is None


def test_a_module_that_a_body_imports_gets_the_real_functions():
    """``from time import time`` would otherwise keep the sandbox's replacement."""
    step = step_of("plain", lambda: LOG.append(time.time), lambda: None)
    simulate(scenario_of(step))
    assert [time.time] == LOG


@pytest.mark.long
def test_a_step_that_always_fails_ends_the_run():
    """The failure shows the step's error, instead of retrying it for a year."""
    failure = simulate(scenario_of(step_of("plain", lambda: 1 / 0, None))).failure
    assert failure.checker == "real step"
    assert "work has failed 25 times, last with" in failure.message
    assert "division by zero" in failure.message


def test_a_step_that_hangs_ends_the_run(monkeypatch):
    """The failure says where the step is."""
    monkeypatch.setattr(bodies, "REAL_SECONDS_MAX", 0.2)
    released = threading.Event()
    failure = simulate(scenario_of(step_of("plain", released.wait, lambda: None))).failure
    released.set()
    assert failure.checker == "endless"
    assert "the real step work has not ended after 0.2 s of real time" in failure.message


@pytest.mark.long
def test_a_blocking_crash_point_cannot_hold_an_event_loop():
    """Without a duration it works in an async step, and with one the error says what to write."""

    def step_with(seconds):
        return step_of(
            "trio", lambda: (LOG.append("a"), crash_point(seconds), LOG.append("b")), int
        )

    assert "aab" in logs_after_strikes(scenario_of(step_with(0)))
    failure = simulate(scenario_of(step_with(5))).failure
    assert "write await async_crash_point(5)" in failure.message


def test_crash_points_do_nothing_in_production():
    """They return at once outside a real step."""
    assert crash_point(1000) is None
    assert asyncio.run(async_crash_point(1000)) is None


def test_a_negative_duration_is_refused():
    """The step fails with an error that names the value."""
    step = logging_step("plain", -1, retry=fa.FAIL_ON_ERROR)
    [error] = simulate(scenario_of(step)).failed
    assert InvalidInput.__name__ in error
    assert "-1" in error


@asynccontextmanager
async def broken_lifespan():
    raise OSError("no database")
    yield


def fixture_like():
    yield


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"setup": None}, "must be given together"),
        ({"setup": "reset"}, "setup must be a function"),
        ({"setup": fixture_like}, "contains yield"),
        ({"state": lambda world: world}, "must take no arguments"),
        ({"setup": lambda: 1 / 0}, "the setup function .* raised ZeroDivisionError"),
        ({"state": lambda: None}, "returned None"),
        ({"lifespan": broken_lifespan}, "the lifespan raised OSError: no database"),
        ({"setup": int, "state": log}, "log has . rows instead of .*must reset"),
    ],
)
def test_mistakes_in_the_test_code_are_explained(options, message):
    """None of them is reported as a bug of the app."""
    LOG.clear()
    with pytest.raises(ConfigurationError, match=message):
        simulate(scenario_of(logging_step("plain"), **options))


@pytest.mark.long
@settings(deadline=None, database=None, max_examples=1, phases=[Phase.generate])
@given(
    scenarios(
        scenario_of(logging_step("plain", 20.0)).app,
        "main",
        runs=1,
        seconds=3,
        real_steps=True,
        setup=LOG.clear,
        state=log,
    )
)
def test_generated_scenarios_have_real_steps(scenario):
    """``scenarios`` passes the options on, and ``check`` compares the state."""
    acts, cut = (Start(0.0, "main", "m"),), PowerCut((1, 2, 3), at=2.9)
    with pytest.raises(ScenarioFailed, match="log has 3 rows instead of 2 after a crash in `work`"):
        check(evolve(scenario, acts=acts, faults=(cut,)))
