"""Which calls run in a cancelled scope, for how long, and what they wait for first."""

import asyncio
import logging

import pytest

import flowactor as fa
from flowactor.levels import CLEANUP_RUNS
from flowactor.limits import CLEANUP_PERIODS_MAX, CLEANUP_RENEWALS_MAX, NANOSECONDS
from flowactor.workflow.engine.interpreter import RefusedCall
from tests.workflow.cleanup_runs import CODE, Declined, do, finished, pending, started
from tests.workflow.driver import Driver


def after_cancel(cleanup, **options) -> Driver:
    """Cancel a sleeping run that has this cleanup."""

    async def code():
        try:
            await fa.sleep_forever()
        finally:
            await cleanup()

    code.__qualname__ = cleanup.__qualname__
    driver = started(code, **options)
    driver.cancel()
    return driver


@pytest.mark.parametrize(("level", "done"), [(CLEANUP_RUNS, ["release"]), (CLEANUP_RUNS - 1, [])])
def test_the_asyncio_clause_catches_a_cancellation(level, done):
    """Code that was ported from asyncio or Temporal works. Older runs skip the clause as before."""

    async def code():
        try:
            await fa.sleep_forever()
        except asyncio.CancelledError:
            with fa.CancelScope(shield=True):
                await do("release")
            raise

    driver = started(code, level=level)
    driver.cancel()
    assert (finished(driver), driver.status) == (done, "cancelled")


def test_raising_a_new_asyncio_error_passes_the_cancellation_on():
    """Sagas, nurseries and the run treat it like the cancellation that it replaces."""

    async def ported():
        try:
            await fa.sleep_forever()
        except asyncio.CancelledError:
            raise asyncio.CancelledError from None

    async def code():
        async with fa.saga() as saga:
            saga.on_failure(do, "refund")
            async with fa.open_nursery() as nursery:
                nursery.start_soon(ported)
                with fa.move_on_after(1):
                    await ported()
                await ported()

    driver = started(code)
    driver.fire()
    assert driver.status == "running"
    driver.cancel()
    assert (finished(driver), driver.status) == (["refund"], "cancelled")


@pytest.mark.parametrize("first", ["declined", "hangs"])
def test_a_fallback_stays_cancelled(first):
    """This includes the fallback after a deadline, whose error has a cancellation as context."""

    async def code():
        try:
            with fa.fail_after(1):
                await do(first)
        except (Declined, fa.TooSlowError):
            with fa.CancelScope(shield=True):
                await do("mail")
            await do("second card")

    driver = started(code)
    driver.execute() if first == "declined" else driver.fire()
    driver.cancel()
    assert (finished(driver), driver.status) == (["mail"], "cancelled")


def test_a_hanging_call_does_not_prevent_the_enclosing_cleanup(caplog):
    """It is cancelled after 60 seconds, which is logged."""

    async def cleanup():
        try:
            await do("hangs")
        finally:
            await do("release")

    driver = after_cancel(cleanup)
    assert (finished(driver), driver.status, driver.seconds) == (["release"], "cancelled", 60)
    (record,) = caplog.records
    assert record.levelno == logging.ERROR
    assert "step do is cancelled, because the cleanup has taken 60 seconds" in record.message


def test_the_calls_of_a_block_share_its_time_and_shields_use_none():
    """A loop in the cleanup therefore ends."""

    async def cleanup():
        while True:
            with fa.move_on_after(25):
                await do("hangs")
            with fa.CancelScope(shield=True):
                await fa.sleep(1000)

    driver = after_cancel(cleanup)
    finished(driver)
    assert (driver.status, driver.seconds) == ("cancelled", 2060)


def test_catching_every_cancellation_gains_only_a_limited_time():
    """Afterwards, calls raise at once."""

    async def cleanup():
        for _ in range(20):
            try:
                await do("hangs")
            except fa.Cancelled:
                continue

    driver = after_cancel(cleanup)
    finished(driver)
    assert driver.seconds == 60 * CLEANUP_PERIODS_MAX


@pytest.mark.parametrize("is_timer_first", [True, False])
def test_an_outage_does_not_count_towards_the_time(is_timer_first):
    """All branches and later calls get the time again, whichever event arrives first."""

    async def cleanup():
        async with fa.open_nursery() as nursery:
            nursery.start_soon(do, "a")
            nursery.start_soon(do, "b")
        await do("c")
        await do("hangs")

    driver = after_cancel(cleanup)
    driver.now_ns += 300 * NANOSECONDS
    if is_timer_first:
        driver.fire()
        driver.fire()
    assert (finished(driver), driver.seconds) == (["a", "b", "c"], 360)


def test_a_cleanup_ends_although_every_timer_is_late():
    """The time is renewed only a limited number of times."""

    async def cleanup():
        await do("hangs")

    driver = after_cancel(cleanup)
    for _ in range(CLEANUP_RENEWALS_MAX + 1):
        assert driver.status == "running"
        driver.now_ns += 300 * NANOSECONDS
        driver.fire()
    assert driver.status == "cancelled"


def test_cleanup_can_use_the_whole_api():
    """Locks, limits, races, variables and sagas work. A cancelled wait stops no other branch."""

    async def cleanup():
        async with fa.Lock():
            await fa.gather(do("a"), do("b"), limit=1)
        await fa.race(do("hangs"), do("c"), fa.sleep(5))
        await fa.variable("state", "released")
        async with fa.saga() as saga:
            await saga.step(do, "d", undo=do)
        await fa.gather(fa.sleep(5), do("e"))
        await do("skipped")

    driver = after_cancel(cleanup)
    assert (finished(driver), driver.status, driver.seconds) == (list("abcde"), "cancelled", 0)
    assert driver.variables == {"state": ["released"]}


def test_a_shield_can_be_set_inside_the_block():
    """This is Trio's idiom."""

    async def cleanup():
        with fa.move_on_after(100) as scope:
            scope.shield = True
            await do("hangs")
        await do("release")

    driver = after_cancel(cleanup)
    assert (finished(driver), driver.seconds) == (["release"], 100)


@pytest.mark.parametrize("shield", [False, True])
def test_cleanup_begins_after_the_stopped_steps(shield):
    """Branches share one wait, and its time counts towards no deadline of the cleanup."""

    async def upload():
        try:
            await do("upload")
        finally:
            with fa.move_on_after(5, shield=shield):
                await do("remove")

    async def code():
        await fa.gather(upload(), upload())

    driver = started(code)
    driver.cancel()
    assert (pending(driver), driver.timers) == (["wait"], {})
    driver.now_ns += 59 * 10**9
    driver.fail_over()
    assert finished(driver) == ["wait", "remove", "remove"]


async def too_slow():
    with fa.fail_after(1):
        await do("hangs")


async def failing_branch():
    await fa.gather(do("hangs"), do("declined"))


@pytest.mark.parametrize("stop", [too_slow, failing_branch])
def test_after_an_error_only_cleanup_waits_for_the_stopped_steps(stop):
    """A fallback continues at once."""

    async def with_finally():
        try:
            await stop()
        finally:
            await do("remove")

    async def with_raise():
        try:
            await stop()
        except Exception:
            await do("remove")
            raise

    async def with_fallback():
        try:
            await stop()
        except Exception:  # noqa: BLE001
            await do("cached")

    async def with_group_fallback():
        try:
            await stop()
        except* (Declined, fa.TooSlowError):
            await do("cached")

    for code in (with_finally, with_raise):
        assert finished(started(code))[-2:] == ["wait", "remove"]
    for code in (with_fallback, with_group_fallback):
        assert "wait" not in finished(started(code))


def test_a_cancellation_during_that_wait_does_not_skip_the_call(caplog):
    """Without the wait, the call would already have begun."""

    async def code():
        try:
            await too_slow()
        finally:
            await do("remove")

    driver = started(code)
    driver.fire()
    driver.cancel()
    assert finished(driver) == ["wait", "remove"]
    assert not caplog.records


def test_a_deadline_or_a_race_without_cleanup_waits_for_nothing():
    """Neither does later cleanup wait for the steps that they have stopped."""

    async def code():
        try:
            with fa.move_on_after(1):
                await do("hangs")
            await fa.race(do("hangs"), do("quick"))
        finally:
            await do("close")

    assert finished(started(code)) == ["quick", "close"]


async def falls_back_after_anything():
    try:
        await do("hangs")
    except:  # noqa: E722
        await do("charge the other card")


async def reports_anything_in_a_loop():
    while True:
        try:
            await do("hangs")
        except BaseException:  # noqa: BLE001
            await do("alert")


@pytest.mark.parametrize("code", [falls_back_after_anything, reports_anything_in_a_loop])
def test_a_block_that_swallows_everything_parks_a_cancelled_run(code):
    """It would charge a cancelled order, or repeat its calls for minutes. Older runs just end."""
    with pytest.raises(RefusedCall, match=r"test_cleanup\.py:\d+ is in a block that catches every"):
        started(code).cancel()
    older = started(code, level=CLEANUP_RUNS - 1)
    older.cancel()
    assert finished(older) == []


def test_the_parked_run_ends_once_its_fallback_is_narrowed(monkeypatch):
    """Nothing of the refused cleanup is in the history, not even the wait for the stopped step."""

    async def narrowed():
        try:
            await do("hangs")
        except Exception:  # noqa: BLE001
            await do("charge the other card")

    driver = started(falls_back_after_anything)
    with pytest.raises(RefusedCall):
        driver.cancel()
    monkeypatch.setitem(CODE, "falls_back_after_anything", narrowed)
    driver.fail_over()
    driver.cancel()
    assert finished(driver) == []


def test_a_block_that_catches_everything_may_say_that_it_cleans_up():
    """It raises the exception again, tests its class, or has a shield."""

    async def code():
        try:
            try:
                await fa.sleep_forever()
            except BaseException:
                await do("raises")
                raise
        except BaseException as error:  # noqa: BLE001
            if isinstance(error, fa.Cancelled):
                await do("tests")
        try:
            await fa.sleep_forever()
        except BaseException:  # noqa: BLE001
            with fa.CancelScope(shield=True):
                await do("shields")

    driver = started(code)
    driver.cancel()
    assert finished(driver) == ["raises", "tests", "shields"]
