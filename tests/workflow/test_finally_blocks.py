"""A ``finally`` block is cleanup even if it is entered without a ``Cancelled`` exception."""

import contextlib
import logging

import pytest

import flowactor as fa
from flowactor.levels import CLEANUP_RUNS
from flowactor.workflow.guards import cleanup_blocks
from tests.workflow.cleanup_runs import Declined, do, finished, started


async def charge() -> None:
    with fa.CancelScope(shield=True):
        await do("charge")


async def swallow() -> None:
    with contextlib.suppress(fa.Cancelled):
        await fa.sleep_forever()


async def roll_back() -> None:
    async with fa.saga() as saga:
        saga.on_failure(do, "refund")
        raise Declined


class Seat:
    async def __aenter__(self) -> None: ...

    async def __aexit__(self, *_) -> None:
        await do("release")


@contextlib.asynccontextmanager
async def seat():
    try:
        yield
    finally:
        await do("release")


async def in_finally(body) -> None:
    try:
        await body()
    finally:
        await do("release")


async def in_class(body) -> None:
    async with Seat():
        await body()


async def in_generator(body) -> None:
    async with seat():
        await body()


async def in_exit_stack(body) -> None:
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(do, "release")
        await body()


async def together(*names: str) -> None:
    async with fa.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(do, name)


def cancelled(code, **options):
    driver = started(code, **options)
    driver.cancel()
    return driver


@pytest.mark.parametrize("holding", [in_finally, in_class, in_generator, in_exit_stack])
@pytest.mark.parametrize(
    ("body", "done"), [(charge, ["charge"]), (swallow, []), (roll_back, ["refund"])]
)
def test_the_block_runs_however_it_is_entered(holding, body, done):
    """The seat is released, and the code after the block stays cancelled."""

    async def code():
        with contextlib.suppress(Declined):
            await holding(body)
        await do("ship")

    driver = cancelled(code)
    assert (finished(driver), driver.status) == ([*done, "release"], "cancelled")


def test_an_except_block_is_cleanup_only_if_it_always_raises():
    """A block that can return may be a fallback."""

    async def cleans_up():
        try:
            await roll_back()
        except Declined:
            await do("release")
            raise

    async def falls_back():
        try:
            await roll_back()
        except Declined:
            if await do("second card"):
                return
            raise

    assert finished(cancelled(cleans_up)) == ["refund", "release"]
    assert finished(cancelled(falls_back)) == ["refund"]


def test_an_older_run_skips_the_block():
    """It ends as it would have in its own release."""
    driver = cancelled(lambda: in_finally(charge), level=CLEANUP_RUNS - 1)
    assert (finished(driver), driver.status) == (["charge"], "cancelled")


def test_the_block_has_the_rules_of_other_cleanup():
    """Branches and deadlines work in it, its time is limited, and its waits are cancelled."""

    async def code():
        try:
            try:
                await charge()
            finally:
                await together("a", "b")
                with fa.move_on_after(5):
                    await do("hangs")
                await do("c")
                await do("hangs")
        finally:
            await fa.sleep(5)

    driver = cancelled(code)
    assert (finished(driver), driver.seconds) == (["charge", "a", "b", "c"], 60)
    assert driver.status == "cancelled"


def test_a_scope_inside_the_block_still_cancels_its_own_code(caplog):
    """This includes the branches in that scope, and deserves no warning."""

    async def branch():
        await swallow()
        await do("skipped in a branch")

    async def code():
        try:
            pass
        finally:
            with fa.move_on_after(1):
                async with fa.open_nursery() as nursery:
                    nursery.start_soon(branch)
                    await swallow()
                    await do("skipped")
            await do("release")

    driver = started(code)
    assert (finished(driver), driver.status) == (["release"], "completed")
    assert not caplog.records


def test_a_fallback_for_an_error_of_the_block_stays_cancelled():
    """No cancellation is being handled there."""

    async def code():
        try:
            try:
                await charge()
            finally:
                await together("declined")
        except* Declined:
            await do("second card")

    assert finished(cancelled(code)) == ["charge", "declined"]


def test_a_replay_does_not_depend_on_the_source_file(monkeypatch):
    """A node that cannot read the file follows the history, and so does one that can."""
    with_source = cancelled(lambda: in_finally(charge))
    assert finished(with_source) == ["charge", "release"]
    with monkeypatch.context() as patch:
        patch.setattr(cleanup_blocks, "_BLOCKS", {})
        patch.setattr(cleanup_blocks, "versions_of", lambda *_: iter(()))
        with_source.replay().close()
        without_source = cancelled(lambda: in_finally(charge))
        assert finished(without_source) == ["charge"]
    without_source.replay().close()


def test_a_block_that_a_cancellation_interrupts_is_logged(caplog):
    """As in asyncio, the block ends at the call that is in progress."""

    async def code():
        try:
            pass
        finally:
            await do("hangs")
            await do("release")

    driver = cancelled(code)
    assert (finished(driver), driver.status) == ([], "cancelled")
    (record,) = caplog.records
    assert record.levelno == logging.WARNING
    assert "test_finally_blocks.py, line" in record.message
    assert "has interrupted this cleanup" in record.message
