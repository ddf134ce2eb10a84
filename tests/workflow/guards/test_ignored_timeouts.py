"""A run whose code expects an error from a timeout that raises none is parked."""

# ruff: noqa: BLE001, UP041  # ported code is written like this

import asyncio
import threading
from contextlib import suppress

import pytest

import flowactor as fa
from flowactor.levels import REFUSED_MISTAKES
from flowactor.workflow.engine.interpreter import RefusedCall
from flowactor.workflow.guards import ignored_timeouts
from tests.workflow.driver import Driver

Late = fa.TooSlowError
TIMEOUTS = (KeyError, asyncio.TimeoutError)
APPROVED = False
DECISION = None


@fa.step
async def pay() -> None: ...


@fa.step(retry=fa.RetryPolicy(maximum_attempts=2))
async def book() -> None: ...


@fa.step
async def ask_bank() -> None:
    threading.Lock().acquire(timeout=5)


ask_bank_once = ask_bank.options(retry=fa.FAIL_ON_ERROR)


class OfferExpired(Exception):
    pass


def check_offer():
    if not APPROVED:
        raise OfferExpired


async def limited():
    with fa.fail_after(1):
        await fa.sleep(5)


async def asks_later():
    await sleeps()
    await ask_bank_once()


async def sleeps():
    await fa.wait_condition(lambda: APPROVED, timeout=1)


async def answer():
    return await fa.wait_condition(lambda: APPROVED, timeout=1)


class Wrong:
    async def ported():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
        except TimeoutError:
            return

    async def approved_in_time():
        try:
            await fa.wait_condition(
                lambda: True,
                timeout=1,
            )
        except (KeyError, asyncio.TimeoutError):
            pass
        else:
            await pay()

    async def skips_the_rest():
        with suppress(TimeoutError):
            await fa.wait_condition(lambda: APPROVED, timeout=1)
            await pay()

    async def in_a_helper():
        try:
            await sleeps()
        except TimeoutError:
            return

    async def discards_the_result_of_a_helper():
        try:
            await answer()
        except TIMEOUTS:
            return

    async def expects_ours():
        try:
            await fa.wait_condition(lambda: APPROVED, 1)
            await pay()
        except fa.TooSlowError:
            return

    async def expects_an_alias():
        try:
            await fa.wait_condition(lambda: APPROVED, 0)
        except* Late:
            await pay()

    async def expects_another_timeout():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
        except fa.DeadlineExceeded:
            return

    async def expects_anything():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
        except Exception:
            return

    async def calls_steps_that_raise_no_timeout():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
            await book()
            await ask_bank()  # it is retried forever
        except TimeoutError:
            return

    async def expects_an_error_beside_a_real_one():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
            await ask_bank_once()
        except (TimeoutError, fa.TooSlowError):
            return

    async def has_a_bare_except():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
        except:  # noqa: E722
            return

    async def tests_something_else():
        try:
            await fa.wait_condition(lambda: DECISION is not None, timeout=1)
            if DECISION != "rejected":
                await pay()
        except TimeoutError:
            return

    async def for_each_item():
        try:
            for _ in "ab":
                await fa.wait_condition(lambda: APPROVED, timeout=1)
                await pay()
        except TimeoutError:
            return

    async def until_idle():
        try:
            while True:
                await fa.wait_condition(lambda: APPROVED, timeout=1)
        except TimeoutError:
            return

    async def moves_on():
        try:
            with fa.move_on_after(1):
                await fa.promise(bool).wait()
        except TimeoutError:
            return


class Right:
    async def sleeps_as_in_temporal():
        with suppress(TimeoutError):
            await fa.wait_condition(lambda: APPROVED, timeout=1)
        try:
            await pay()
            await fa.wait_condition(lambda: APPROVED, timeout=1)
        except TimeoutError:
            pass

    async def uses_the_result():
        try:
            await fa.wait_condition(lambda: True)
            _ = await fa.wait_condition(lambda: APPROVED, timeout=1)
            await fa.sleep(await answer())
            if await fa.wait_condition(lambda: True, timeout=1):
                raise TimeoutError  # noqa: TRY301
        except TimeoutError:
            await fa.wait_condition(lambda: APPROVED, timeout=1)

    async def sleeps_within_a_deadline():
        try:
            with fa.fail_after(10):
                await sleeps()
        except fa.TooSlowError:
            return

    async def polls():
        try:
            for _ in range(2):
                await pay()
                await sleeps()
        except TimeoutError:
            return

    async def tests_the_condition():
        try:
            await fa.wait_condition(lambda: DECISION is not None, timeout=1)
            if DECISION is None:
                return
            await pay()
        except TimeoutError:
            return

    async def handles_the_errors_of_a_step():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
            await pay()
        except (fa.DeadlineExceeded, Exception):
            return

    async def handles_a_cancellation():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
        except fa.Cancelled:
            return
        except BaseException:
            fa.logger.info("stopped")
            raise

    async def handles_the_timeout_of_a_step():
        try:
            await asks_later()
        except TimeoutError:
            return

    async def handles_the_deadline_of_a_helper():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
            await limited()
        except fa.TooSlowError:
            return

    async def handles_the_error_of_a_plain_function():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
            check_offer()
        except OfferExpired:
            pass
        try:
            with fa.move_on_after(1):
                await fa.wait_condition(lambda: APPROVED)
            check_offer()
        except OfferExpired:
            return

    async def only_logs():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
        except TimeoutError:
            fa.logger.info("no answer")

    async def cleans_up_after_anything():
        try:
            await fa.wait_condition(lambda: APPROVED, timeout=1)
        except BaseException:
            with fa.CancelScope(shield=True):
                await pay()

    async def moves_on_from_a_step():
        try:
            with fa.move_on_after(1):
                await pay()
        except TimeoutError:
            return


def functions(cls: type) -> list[str]:
    return [name for name in vars(cls) if not name.startswith("_")]


@fa.workflow
async def claim(name: str) -> None:
    for _ in range(2):
        await (vars(Wrong) | vars(Right))[name]()


@pytest.mark.parametrize("name", functions(Wrong))
def test_a_mistake_parks_the_run_when_the_wait_begins(name):
    """The reason has the line, and the code cannot catch it."""
    with pytest.raises(RefusedCall, match=r"test_ignored_timeouts\.py:\d+ .* block that handles"):
        Driver(claim, name)


@pytest.mark.parametrize("name", functions(Right))
def test_a_right_program_completes(name):
    """An interruptible sleep is not taken for a mistake."""
    assert Driver(claim, name).run() is None


def test_a_mistake_that_is_deployed_during_the_wait(monkeypatch):
    """The history replays, and the run is parked when its time is up."""
    with monkeypatch.context() as earlier_code:
        earlier_code.setattr(Wrong, "ported", sleeps)
        driver = Driver(claim, "ported")
    driver.fail_over()
    with pytest.raises(RefusedCall, match="discards the result"):
        driver.fire()


def test_an_older_run_continues(caplog, monkeypatch):
    """It logs one warning."""
    monkeypatch.setattr(ignored_timeouts, "_REPORTED", set())
    assert Driver(claim, "ported", level=REFUSED_MISTAKES - 1).run() is None
    assert sum("discards the result" in text for text in caplog.messages) == 1
