"""A step that is being stopped learns why, and whether it will run again."""

import pytest
import trio

import flowactor as fa

pytestmark = pytest.mark.long

SEEN: list[fa.StepStop | None] = []


@pytest.fixture(autouse=True)
def nothing_seen():
    SEEN.clear()


async def _work() -> None:
    SEEN.append(fa.stop_reason())
    try:
        await trio.sleep(500)
    finally:
        SEEN.append(fa.stop_reason())


STEPS = {
    "node": fa.step(name="here")(_work),
    "worker": fa.step(name="there", on="far")(_work),
}


@fa.workflow
async def job(place: str, attempts: int, limits: dict[str, float]) -> None:
    retry = fa.RetryPolicy(initial_interval=100, maximum_attempts=attempts)
    await STEPS[place].options(retry=retry, **limits)()


APP = fa.App([job])


@pytest.mark.parametrize("place", STEPS)
@pytest.mark.parametrize(
    ("event", "attempts", "reason", "runs_again"),
    [
        ("cancel", 0, "cancelled", False),
        ("terminate", 0, "cancelled", False),
        ("start_to_close", 0, "timed_out", True),
        ("start_to_close", 1, "timed_out", False),
        ("heartbeat", 0, "timed_out", True),
        ("schedule_to_close", 0, "timed_out", False),
        ("stop", 0, "stopped", True),
        ("stop", 1, "stopped", False),
    ],
)
async def test_a_step_learns_why(
    sites, autojump_clock, *, place, event, attempts, reason, runs_again
):
    """It gets the same answer on a node and on a worker, and None until it is stopped."""
    async with sites(app=APP, seconds=2000) as site:
        await site.start("w", fa.App([STEPS["worker"]]))
        limits = {} if event in ("cancel", "terminate", "stop") else {event: 5}
        run = await site.client.start(job, place, attempts, limits)
        await site.until(lambda: SEEN)
        if event == "stop":
            await (site.nodes.stop(1) if place == "node" else site.stop("w"))
        elif not limits:
            await getattr(run, event)()
        await trio.sleep(10)
        assert SEEN[:2] == [None, fa.StepStop(reason, runs_again)]


async def test_a_worker_that_is_cut_off_does_not_claim_a_cancellation(sites, autojump_clock):
    """Its lease ends, and the step runs again."""
    async with sites(app=APP, seconds=2000) as site:
        await site.start("w", fa.App([STEPS["worker"]]))
        await site.client.start(job, "worker", 0, {})
        await site.until(lambda: SEEN)
        site.cut("w")
        await trio.sleep(60)
        assert SEEN[:2] == [None, fa.StepStop("owner_lost", runs_again=True)]


async def test_a_node_that_loses_the_run_does_not_claim_a_cancellation(sites, autojump_clock):
    """It learns of the new owner when it is connected again."""
    async with sites(3, app=APP, seconds=2000) as site:
        run = await site.client.start(job, "node", 0, {})
        await site.until(lambda: SEEN)
        site.nodes.isolate(site.nodes.owner(run))
        await trio.sleep(30)
        site.nodes.heal()
        await trio.sleep(30)
        assert [each for each in SEEN if each] == [fa.StepStop("owner_lost", runs_again=True)]
