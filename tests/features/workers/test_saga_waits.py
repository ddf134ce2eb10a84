"""A saga waits for the functions of its stopped steps before it compensates."""

import contextlib

import pytest
import trio

import flowactor as fa
from flowactor.testing import replay_histories
from tests.cluster.harness import cluster

LOG: list[str] = []
OPTIONS: dict = {}
WARNING = "may still be running while the run cleans up after it"


async def _book(seconds: float) -> None:
    """Like a thread, the first attempt cannot be interrupted."""
    if fa.step_info().attempt == 1:
        with trio.CancelScope(shield=True):
            await trio.sleep(seconds)
            LOG.append("booked")


book = fa.step(name="book")(_book)
book_remotely = fa.step(name="book_remotely", on="gpu")(_book)


@fa.step
async def unbook(_seconds: float) -> None:
    LOG.append("undone")


@fa.step
async def decline(after: float) -> None:
    await trio.sleep(after)
    raise fa.NonRetryableError("sold out")


async def unbook_without_a_step(_seconds: float) -> None:
    await fa.execute_child(unbook.run, 0)


@fa.workflow
async def trip(how: str, seconds: float, remotely: bool = False) -> None:
    step = (book_remotely if remotely else book).options(**OPTIONS)
    once = fa.FAIL_ON_ERROR
    with fa.fail_after(2 if how == "deadline" else 1000):
        async with fa.saga() as saga:
            match how:
                case "sibling":
                    await fa.gather(saga.step(step, seconds, undo=unbook), decline(2))
                case "timeout":
                    timed = step.options(start_to_close=2, retry=once)
                    await saga.step(timed, seconds, undo=unbook)
                case "earlier attempt":
                    await saga.step(step.options(start_to_close=1), seconds, undo=unbook)
                    await decline(0)
                case "inner saga":
                    saga.on_failure(unbook_without_a_step, seconds)
                    with fa.move_on_after(2):
                        async with fa.saga():
                            await step(seconds)
                    await decline(0)
                case "success":
                    with fa.move_on_after(2):
                        await saga.step(step, seconds, undo=unbook)
                case _:
                    await saga.step(step, seconds, undo=unbook)


@fa.workflow
async def two_trips() -> None:
    async def quick() -> None:
        with contextlib.suppress(fa.TooSlowError), fa.fail_after(1):
            async with fa.saga() as saga:
                await saga.step(book, 3, undo=unbook)

    async with fa.open_nursery() as nursery:
        nursery.start_soon(quick)
        with fa.move_on_after(0.5):
            await book(30)


app = fa.App([trip, two_trips, unbook, book_remotely])


@pytest.fixture(autouse=True)
def _fresh():
    LOG.clear()
    OPTIONS.clear()


async def seconds_of(client, how, *args):
    before = trio.current_time()
    run = await client.start(trip.run, how, *args, id="trip")
    if how == "cancel":
        await trio.sleep(2)
        await run.cancel()
    await run.wait()
    return round(trio.current_time() - before)


@pytest.mark.parametrize(
    "how",
    [
        "sibling",
        *(
            pytest.param(how, marks=pytest.mark.long)
            for how in ("deadline", "cancel", "timeout", "earlier attempt", "inner saga")
        ),
    ],
)
async def test_the_compensation_follows_the_late_effect(autojump_clock, tmp_path, caplog, how):
    """Whatever has stopped the step, the saga waits just until it has ended, and still replays."""
    async with cluster(tmp_path, app, 1, seconds=1000) as c:
        assert await seconds_of(c.client(1), how, 8) == 8
        assert LOG == ["booked", "undone"]
        assert WARNING not in caplog.text
        history = await c.client(1).get_handle("trip").export()
    OPTIONS.update(cancel_timeout=1, heartbeat=100)
    assert replay_histories(app, [history]).agrees


@pytest.mark.long
@pytest.mark.parametrize("how", ["sibling", "timeout", "earlier attempt"])
async def test_a_worker_reports_the_end(autojump_clock, sites, caplog, how):
    """The saga waits neither less nor longer than for a step on its own node."""
    async with sites(app=app) as site:
        await site.start("w", app)
        assert await seconds_of(site.client, how, 8, True) == 8
        assert LOG == ["booked", "undone"]
        assert WARNING not in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("on_cancel", ["abandon", "wait"])
async def test_the_wait_ends_with_a_warning(autojump_clock, tmp_path, caplog, on_cancel):
    """The step gets its ``cancel_timeout`` once."""
    OPTIONS.update(cancel_timeout=5, on_cancel=on_cancel)
    async with cluster(tmp_path, app, 1, seconds=1000) as c:
        assert await seconds_of(c.client(1), "deadline", 30) == 7
        assert LOG == ["undone"]
        assert "step book may still be running" in caplog.text
        await trio.sleep(30)


@pytest.mark.long
async def test_a_saga_waits_only_to_undo_its_own_steps(autojump_clock, tmp_path):
    """Neither a saga that succeeds nor a saga beside the stuck step waits for it."""
    async with cluster(tmp_path, app, 1, seconds=1000) as c:
        assert await seconds_of(c.client(1), "success", 30) == 2
        await c.client(1).execute(two_trips.run)
        assert LOG == ["booked", "undone"]
        await trio.sleep(30)


@pytest.mark.long
async def test_a_new_owner_warns_and_compensates(autojump_clock, tmp_path, caplog):
    """It cannot know whether the function on the lost node has ended."""
    async with cluster(tmp_path, app, 3, seconds=1000) as c:
        run = await c.client(1).start(trip.run, "deadline", 40)
        await trio.sleep(4)
        c.kill(owner := c.owner(run))
        await c.client(owner % 3 + 1).get_handle(run.id).wait()
        assert LOG == ["undone"]
        assert WARNING in caplog.text
        await trio.sleep(40)
