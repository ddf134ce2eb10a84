"""``skipping_time``: real nodes and steps, with skipped time and a temporary data directory."""

import asyncio
import logging
import math
import socket
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest

import flowactor as fa
from flowactor.testing import skipping_time

pytestmark = pytest.mark.long

DAY = 86_400
MAILS: list[str] = []


@fa.step(on="mailer")
async def mail(text: str) -> None:
    await asyncio.sleep(0.01)
    MAILS.append(text)


@fa.step(retry=fa.RetryPolicy(initial_interval=3600, maximum_interval=3600))
def flaky() -> int:
    if fa.step_info().attempt < 3:
        raise ConnectionError("down")
    return fa.step_info().attempt


@fa.step
async def endless() -> None:
    await asyncio.Event().wait()


@fa.workflow
async def remind(days: int) -> int:
    begun = fa.now()
    for day in range(1, days + 1):
        await fa.sleep(DAY)
        await mail(f"day {day}")
    return (fa.now() - begun).days


APP = fa.App([remind, flaky, endless, mail], loop="asyncio")


@pytest.fixture(autouse=True)
def real(tmp_path):
    """The app's real data directory, which no test may create."""
    MAILS.clear()
    yield tmp_path / "real"
    assert not (tmp_path / "real").exists()


def config(data, **more):
    return fa.NodeConfig(data=data, listen="127.0.0.1:0", bootstrap=True, **more)


@pytest.mark.parametrize("shared", [False, True])
def test_timers_fire_in_order_across_a_restart(real, shared, capfd, monkeypatch):
    """Timers fire one by one with their steps, and a restart keeps the runs and the time."""
    monkeypatch.setattr(logging.getLogger("flowactor"), "propagate", False)

    async def main(clock):
        begun = clock.now
        async with fa.Node(APP, config(real, shared=shared)) as node:
            await node.client.start(remind, 4, id="r")
            await clock.skip(hours=23)
            assert MAILS == []
            await clock.skip(timedelta(days=1, hours=1))
            assert MAILS == ["day 1", "day 2"]
        await clock.skip(days=1)  # while the app is down
        async with fa.Node(APP, config(real, shared=shared)) as node:
            await clock.skip()
            assert MAILS == ["day 1", "day 2", "day 3"]
            await clock.skip(days=1)
            assert await node.client.get_handle("r").result(timeout=30) == 4
        assert (clock.now - begun).days == 4

    with skipping_time() as clock:
        asyncio.run(main(clock))
    assert "leapt" not in capfd.readouterr().err


@pytest.mark.parametrize("shared", [False, True])
def test_a_node_from_module_level_is_new_in_each_block(real, shared):
    """A node that was created earlier gets an empty directory in each block, and is stopped after
    it. Its client keeps working although its session expires during a skip.
    """
    node = fa.sync.Node(APP, config(real, shared=shared))
    for _ in range(2):
        with skipping_time() as clock:
            if not shared:
                node.start()
            assert node.client.list().runs == ()
            run = node.client.start(flaky.run)
            clock.skip_blocking(hours=2)
            assert run.describe().status is fa.RunStatus.COMPLETED
            clock.skip_blocking(days=1)
            assert node.client.execute(remind, 0) == 0
            node.client.variable("v", int).set(1)
        assert not node.is_holder


def test_production_settings_are_replaced(real, tmp_path):
    """The node joins no cluster, needs no certificates, and writes no audit log and no backups."""
    files = {name: real / name for name in ("tls", "tokens", "audit")}
    production = fa.NodeConfig(
        data=real, listen="127.0.0.1:1", join=("127.0.0.1:1",), leave=True, **files
    )
    daily = fa.Schedule("daily", fa.call(mail.run, "report"), every=DAY)
    backups = fa.Backups(real / "backups", every=DAY)
    app = fa.App([mail], loop="asyncio", schedules=[daily], backups=backups)
    with skipping_time() as clock, fa.sync.Node(app, production):
        clock.skip_blocking(days=3)
    assert MAILS == ["report"] * 3
    assert list(tmp_path.iterdir()) == []


def test_a_node_from_a_block_has_its_own_settings_later(tmp_path):
    """A node that was created during a test, for example by an import, is not changed for good."""
    with skipping_time():
        node = fa.sync.Node(APP, config(tmp_path / "own"))
    with node:
        assert (tmp_path / "own").is_dir()
        with pytest.raises(fa.CallerError, match="already running on"), skipping_time():
            pass


def test_time_is_not_skipped_under_a_running_step(real):
    """A step that does not end is named, and the clock stays where it was."""
    with skipping_time(busy_seconds=0.1) as clock, fa.sync.Node(APP, config(real)) as node:
        begun = clock.now
        node.client.start(endless.run, id="e")
        while not node.client.get_handle("e").describe().steps:
            pass
        with pytest.raises(fa.DeadlineExceeded, match="step endless of e"):
            clock.skip_blocking(days=1)
        assert clock.now - begun < timedelta(hours=1)


def test_paused_and_delayed_runs_do_not_block_a_skip(real):
    """A paused run stays paused, a delayed run starts, and a run's timeout expires."""
    with skipping_time() as clock, fa.sync.Node(APP, config(real)) as node:
        paused = node.client.start(remind, 1)
        paused.pause()
        node.client.start(mail.run, "late", delay=DAY)
        slow = node.client.start(remind, 1, timeout=3600)
        clock.skip_blocking(days=2)
        assert MAILS == ["late"]
        assert slow.describe().status is fa.RunStatus.TIMED_OUT
        paused.resume()
        clock.skip_blocking(days=1)
        assert MAILS == ["late", "day 1"]


def test_mistakes_are_explained(real):
    """Each wrong use raises an error that says what to do."""

    async def block():
        clock.skip_blocking(1)

    with skipping_time() as clock:
        with pytest.raises(fa.CallerError, match="does not run a lifespan"):
            clock.skip_blocking(1)
        with pytest.raises(fa.WorkflowMisuse, match=r"await clock\.skip"):
            asyncio.run(block())
        for bad in (-1, math.nan, math.inf, "3", 10**6):
            with pytest.raises(fa.InvalidInput, match="skip: "):
                clock.skip_blocking(days=bad)
        with pytest.raises(fa.CallerError, match="nested"), skipping_time():
            pass
        fa.sync.Node(APP, config(real)).start()
        with pytest.raises(fa.ConfigurationError, match="one node at a time"):
            fa.sync.Node(APP, config(real / "other")).start()
    with pytest.raises(fa.CallerError, match="has ended"):
        clock.skip_blocking(1)


@fa.step(on="gpu")
async def which_model() -> str:
    return fa.resources(str)


@asynccontextmanager
async def model():
    yield "large"


@pytest.fixture
def production():
    """An address in the role of the real cluster, to which no test may connect."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.getsockname()[1]}"
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def test_clients_and_workers_reach_the_node_of_the_test(real, production):
    """An app that connects to a cluster is tested unchanged, and its worker keeps its lifespan."""
    worker = fa.Worker(fa.App([which_model], lifespan=model, loop="asyncio"), production, token="t")

    async def main(clock):
        with pytest.raises(fa.Refused, match="no node is running: start one first"):
            async with fa.connect(production):
                pass
        async with (
            fa.Node(fa.App([remind, mail, which_model], loop="asyncio"), config(real)),
            fa.connect(production, token="t") as client,
            worker,
        ):
            handle = await client.start(remind, 2)
            await clock.skip(days=2)
            assert await handle.result() == 2
            handle = await client.start(which_model.run)
            await clock.skip()
            assert await handle.result(timeout=5) == "large"

    with skipping_time() as clock:
        asyncio.run(main(clock))


def test_a_client_from_module_level_follows_each_block(real, production):
    """A blocking client outlives a test, and connects anew to the node of the next one."""
    with fa.sync.connect(production) as client:
        for _ in range(2):
            with skipping_time() as clock, fa.sync.Node(APP, config(real)):
                handle = client.start(remind, 1, id="r")
                clock.skip_blocking(days=1)
                assert handle.result() == 1
    assert MAILS == ["day 1", "day 1"]


def test_a_client_that_was_connected_earlier_is_refused():
    """Its requests would go to the real cluster."""

    async def main():
        async with fa.connect("127.0.0.1:1", lazy=True, transport=NoNetwork()) as client:
            with skipping_time(), pytest.raises(fa.CallerError, match="before skipping_time"):
                await client.start(remind, 1)

    class NoNetwork:
        async def dial(self, address):
            raise fa.Unavailable(address)

    asyncio.run(main())
