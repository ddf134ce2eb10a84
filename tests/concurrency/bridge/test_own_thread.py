"""A context manager in a thread of its own, entered from Trio, asyncio, and no event loop."""

import asyncio
import threading
from contextlib import asynccontextmanager
from contextvars import ContextVar

import pytest
import trio

import flowactor as fa
from flowactor.concurrency.bridge import LoopPortal, OwnThread, in_own_thread

RUNNERS = {"trio": trio.run, "asyncio": lambda main, *args: asyncio.run(main(*args))}
SLEEPS = {"trio": trio.sleep, "asyncio": asyncio.sleep}
VARIABLE: ContextVar[str] = ContextVar("VARIABLE", default="unset")


class Office:
    """Something that lives in its own event loop and can fail there."""

    def __init__(self) -> None:
        self.log: list[str] = []
        self._failing = trio.Event()

    @asynccontextmanager
    async def open(self):
        try:
            async with trio.open_nursery() as nursery:
                self.portal = LoopPortal(nursery)
                nursery.start_soon(self._fail)
                yield self
                self.log.append("left")
                nursery.cancel_scope.cancel()
        finally:
            self.log.append("closed")

    async def _fail(self) -> None:
        await self._failing.wait()
        raise fa.StorageError("the disk is gone")

    async def where(self) -> str:
        await trio.lowlevel.checkpoint()
        return f"{threading.current_thread().name}, {VARIABLE.get()}"

    async def refuse(self) -> None:
        raise fa.InvalidInput("no")

    async def wait(self) -> None:
        try:
            await trio.sleep_forever()
        finally:
            self.log.append("no longer waits")

    async def fail(self) -> None:
        self._failing.set()
        await trio.sleep_forever()


@pytest.fixture
def office():
    return Office()


@pytest.fixture(params=RUNNERS)
def library(request):
    return request.param


def test_calls_run_in_the_thread(library, office):
    """They see the variables of the program, and their errors arrive."""

    async def main() -> None:
        VARIABLE.set("set")
        async with in_own_thread(office.open, "office") as entered:
            assert entered is office
            assert await office.portal.call(office.where) == "office, set"
            with pytest.raises(fa.InvalidInput, match="no"):
                await office.portal.call(office.refuse)
        with pytest.raises(fa.CallerError, match="closed"):
            await office.portal.call(office.where)

    RUNNERS[library](main)
    assert office.log == ["left", "closed"]


def test_an_error_of_the_thread_cancels_the_block(library, office):
    """The block raises the error of the thread, not that of the call that it waits for."""
    told = []

    async def main() -> None:
        async with in_own_thread(office.open, "office"):
            try:
                await office.portal.call(office.fail)
            except BaseException as error:
                told.append(type(error))
                raise

    with pytest.raises((BaseExceptionGroup, fa.StorageError)) as caught:
        RUNNERS[library](main)
    error = caught.value
    while isinstance(error, BaseExceptionGroup):
        [error] = error.exceptions
    assert str(error) == "the disk is gone"
    assert told == [{"trio": trio.Cancelled, "asyncio": asyncio.CancelledError}[library]]
    assert office.log == ["closed"]


def test_an_error_of_the_block_cancels_the_thread(library, office):
    """The block raises its own error, after the context manager was left."""

    async def main() -> None:
        async with in_own_thread(office.open, "office"):
            raise LookupError("mine")

    with pytest.raises((BaseExceptionGroup, LookupError)) as caught:
        RUNNERS[library](main)
    assert "mine" in repr(caught.value)
    assert office.log == ["closed"]


def test_a_time_out_cancels_the_call(library, office):
    """The function ends, and the block goes on."""

    async def main() -> None:
        async with in_own_thread(office.open, "office"):
            if library == "trio":
                with trio.move_on_after(0.01):
                    await office.portal.call(office.wait)
            else:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(office.portal.call(office.wait), 0.01)
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0.01):
                        await office.portal.call(office.wait)
            await SLEEPS[library](0.01)
            assert await office.portal.call(office.where) == "office, unset"

    RUNNERS[library](main)
    waited = {"trio": 1, "asyncio": 2}[library]
    assert office.log == ["no longer waits"] * waited + ["left", "closed"]


def test_other_loops_and_threads_may_call(office):
    """A loop in another thread, a thread without one, and the owning loop itself."""

    async def main() -> None:
        async with in_own_thread(office.open, "office"):
            call = office.portal.call
            assert await trio.to_thread.run_sync(lambda: asyncio.run(call(office.where)))
            assert await trio.to_thread.run_sync(office.portal.call_blocking, office.where)
            assert await call(call, office.where) == "office, unset"
            with pytest.raises(fa.InvalidInput):
                await trio.to_thread.run_sync(office.portal.call_blocking, office.refuse)
        with pytest.raises(fa.CallerError, match="closed"):
            office.portal.call_blocking(office.where)

    trio.run(main)


def test_a_program_may_close_its_loop_first(office):
    """The thread goes on, serves the next loop, and is left from there."""

    async def enter():
        opened = in_own_thread(office.open, "office")
        await opened.__aenter__()
        return opened

    with asyncio.Runner() as first:
        opened = first.run(enter())
    with asyncio.Runner() as second:
        assert second.run(office.portal.call(office.where)) == "office, unset"
        second.run(opened.__aexit__(None, None, None))
    assert office.log == ["left", "closed"]


def test_a_thread_without_a_loop_may_own_it(office):
    """Nothing is awaited: the moments are."""
    thread = OwnThread(office.open, "office")
    assert thread.opened.wait_blocking(10)
    assert thread.value.portal.call_blocking(office.where) == "office, unset"
    thread.leave()
    assert thread.ended.wait_blocking(10)
    thread.check()
    assert office.log == ["left", "closed"]


def test_calls_of_one_pass_share_a_wake_up(library, office):
    """A burst of calls is begun together, whatever the loop of the caller."""
    begun = []

    async def note() -> None:
        begun.append(1)

    async def main() -> None:
        async with in_own_thread(office.open, "office"):
            inbox, wakes = office.portal._loop.inbox, []
            wake = inbox._wake
            inbox._wake = lambda deliver: (wakes.append(deliver), wake(deliver))
            if library == "trio":
                async with trio.open_nursery() as nursery:
                    for _ in range(100):
                        nursery.start_soon(office.portal.call, note)
            else:
                await asyncio.gather(*(office.portal.call(note) for _ in range(100)))
            assert len(begun) == 100
            assert len(wakes) <= 3

    RUNNERS[library](main)
