"""Cleanup on nodes: after cancellations and timeouts, and with children and messages."""

import pytest
import trio

import flowactor as fa
from flowactor.limits import NANOSECONDS
from flowactor.stores import MemoryStore
from flowactor.transport.memory import MemoryNetwork
from tests.backups.restoring import new_node, restore
from tests.cluster.harness import OUTSIDE, InlineDisk, cluster


def effects() -> list[str]:
    return [name for name, _, _ in OUTSIDE.done]


@fa.step
async def do(what: str) -> None:
    OUTSIDE.bump(what)


@fa.step
async def charge(kind: str) -> None:
    if kind == "lingers":
        with trio.CancelScope(shield=True):
            await trio.sleep(50)
    OUTSIDE.bump("charge")


@fa.step
async def refund(kind: str) -> None:
    if kind == "fails":
        raise ConnectionError
    await trio.sleep(20)
    OUTSIDE.bump("refund")


@fa.workflow
async def order(kind: str) -> str:
    try:
        async with fa.saga() as saga:
            await saga.step(charge, kind, undo=refund)
            await fa.sleep(3600 if OUTSIDE.count("refund") == 0 else 0)
    except fa.Cancelled:
        if kind != "returns":
            raise
    return "done"


@fa.workflow
async def booking(seconds: float) -> None:
    try:
        await fa.sleep_forever()
    finally:
        with fa.CancelScope(shield=True):
            await fa.sleep(seconds)
        await do("child ended")


@fa.workflow
async def trip(style: str, seconds: float) -> None:
    if style == "finally":
        try:
            await fa.execute_child(booking, seconds, cancel_timeout=30)
        finally:
            await do("parent cleaned")
    async with fa.saga() as saga:
        saga.on_failure(do, "parent cleaned")
        if style == "handle":
            saga.on_failure((await fa.start_child(booking, seconds, cancel_timeout=30)).cancel)
            await fa.sleep_forever()
        await fa.execute_child(booking, seconds, cancel_timeout=30)


@fa.workflow
class Desk:
    def __init__(self) -> None:
        self.heard: list[str] = []

    async def run(self) -> None:
        await fa.sleep_forever()

    @fa.signal
    def tell(self, what: str) -> None:
        self.heard.append(what)

    @fa.update
    def ask(self, what: str) -> None:
        self.heard.append(what)

    @fa.query
    def news(self) -> list[str]:
        return self.heard


@fa.workflow
async def guest() -> None:
    try:
        await fa.sleep_forever()
    finally:
        desk = await fa.start_child(Desk.run)
        await desk.signal(Desk.tell, "signal")
        await desk.update(Desk.ask, "update")
        await fa.execute_child(do.run, " ".join(await desk.query(Desk.news)))
        await desk.cancel()
        with pytest.raises(fa.WorkflowCancelled):
            await desk.result()
        await do("left")


def rounds_app(*, drops: bool) -> fa.App:
    @fa.workflow
    async def rounds(is_last: bool) -> None:
        if not is_last:
            async with fa.saga() as saga:
                await saga.step(charge, "", undo=refund)
                if drops:
                    saga.drop_compensations()
                fa.continue_as_new(rounds, True)

    return fa.App([rounds])


@fa.workflow
async def instalments() -> None:
    async with fa.saga() as saga:
        await saga.step(do, "first", undo=refund)
        saga.drop_compensations()
        await saga.step(do, "second", undo=refund)
        await fa.sleep(3600 if OUTSIDE.count("refund") == 0 else 0)


APP = fa.App([order, booking, trip, Desk, guest, do, instalments])


@pytest.mark.parametrize(
    ("kind", "done", "seconds"),
    [
        ("plain", ["charge", "refund"], 25),
        pytest.param("returns", ["charge", "refund"], 25, marks=pytest.mark.long),
        pytest.param("lingers", ["charge", "refund"], 70, marks=pytest.mark.long),
        pytest.param("fails", ["charge"], 65, marks=pytest.mark.long),
    ],
)
async def test_a_run_cleans_up_at_its_timeout(tmp_path, autojump_clock, kind, done, seconds):
    """The time is limited, and the run has timed out whatever its code does."""
    async with cluster(tmp_path, APP, 1) as c:
        run = await c.client(1).start(order, kind, timeout=5)
        with pytest.raises(fa.WorkflowTimedOut, match="within its timeout of 5 s") as raised:
            await run.result()
        view = await run.describe()
        assert (effects(), round((view.closed_ns - view.started_ns) / NANOSECONDS)) == (
            done,
            seconds,
        )
        assert ("did not finish" in str(raised.value)) == (kind == "fails")


@pytest.mark.long
async def test_the_cleanup_of_a_timeout_survives_a_restart(tmp_path, autojump_clock):
    """Its time counts from when the cluster notices the timeout."""
    async with cluster(tmp_path, APP) as c:
        await c.client(1).start(order, "plain", id="order", timeout=5)
        for pause in (100, 1):
            await trio.sleep(3)
            await c.stop()
            await trio.sleep(pause)
            await c.start()
            await c.settle()
        ended = await c.client(1).get_handle("order").wait()
        assert (ended.status.value, effects()) == ("timed_out", ["charge", "refund"])
        await c.converge()


@pytest.mark.long
async def test_a_restore_does_not_undo_an_expired_run(tmp_path, autojump_clock):
    """It may have completed in the lost cluster. A retry that is cancelled does undo it."""
    store = MemoryStore()
    async with cluster(tmp_path, APP, 1) as c:
        await c.client(1).start(order, "plain", id="order", timeout=30)
        await trio.sleep(3)
        backup = await c.client(1).backup(store)
    await trio.sleep(100)
    restore(store, backup, InlineDisk(tmp_path / "1"))
    async with new_node(MemoryNetwork(), tmp_path, 1, APP) as node:
        run = node.client.get_handle("order")
        with pytest.raises(fa.WorkflowTimedOut, match="may have completed in the lost cluster"):
            await run.result()
        assert effects() == ["charge"]
        retry = await run.fork()
        await retry.cancel()
        await retry.wait()
        assert effects() == ["charge", "refund"]


@pytest.mark.long
async def test_a_run_without_a_node_times_out_at_once(tmp_path, autojump_clock):
    """Its parent and its caller must not wait for code that a deploy has removed."""
    async with cluster(tmp_path, APP, 1) as c:
        await c.client(1).start(order, "plain", id="order", timeout=60)
        await trio.sleep(3)
        await c.stop()
        await c.start(app=fa.App([booking, do]))
        with trio.fail_after(60):
            assert (await c.client(1).get_handle("order").wait()).status.value == "timed_out"


@pytest.mark.long
async def test_a_paused_run_times_out_at_once(tmp_path, autojump_clock):
    """Its code must not run."""
    async with cluster(tmp_path, APP, 1) as c:
        run = await c.client(1).start(order, "plain", timeout=5)
        await trio.sleep(1)
        await run.pause()
        with trio.fail_after(5):
            assert (await run.wait()).status.value == "timed_out"


@pytest.mark.long
@pytest.mark.parametrize(
    ("workflow", "done"),
    [
        ((order, "plain"), ["charge", "refund", "charge"]),
        ((instalments,), ["first", "second", "refund", "second"]),
    ],
)
async def test_a_retry_repeats_what_the_timeout_has_undone(
    tmp_path, autojump_clock, workflow, done
):
    """It keeps the work whose compensation was dropped, and does not inherit the cancellation."""
    async with cluster(tmp_path, APP, 1) as c:
        run = await c.client(1).start(*workflow, timeout=5)
        await run.wait()
        await (await run.fork()).result()
        assert effects() == done


@pytest.mark.long
@pytest.mark.parametrize("style", ["saga", "handle", "finally"])
@pytest.mark.parametrize("seconds", [20, 40])
async def test_cleanup_waits_for_a_cancelled_child(
    tmp_path, autojump_clock, caplog, style, seconds
):
    """After the child's ``cancel_timeout``, it warns and continues."""
    async with cluster(tmp_path, APP, 1) as c:
        run = await c.client(1).start(trip, style, seconds)
        await trio.sleep(1)
        await run.cancel()
        await c.until(lambda: len(effects()) == 2)
        is_late = seconds > 30
        assert effects()[0] == ("parent cleaned" if is_late else "child ended")
        assert caplog.text.count("may still be running") == is_late


@pytest.mark.long
async def test_cleanup_sends_messages_and_starts_children(tmp_path, autojump_clock):
    """None of them needs a shield."""
    async with cluster(tmp_path, APP, 1) as c:
        run = await c.client(1).start(guest)
        await run.cancel()
        assert ((await run.wait()).status.value, effects()) == (
            "cancelled",
            ["signal update", "left"],
        )


@pytest.mark.long
async def test_continue_as_new_parks_a_run_with_compensations(tmp_path, autojump_clock):
    """Nothing is undone or repeated, and the run continues once the code drops them."""
    async with cluster(tmp_path, rounds_app(drops=False), 1) as c:
        run = await c.client(1).start("rounds", False, id="rounds")
        await trio.sleep(5)
        view = await run.describe()
        assert view.status.value == "parked"
        assert "compensations (refund)" in view.reason
        assert "saga.drop_compensations()" in view.reason
        await c.stop()
        await c.start(app=rounds_app(drops=True))
        await c.settle()
        await c.client(1).get_handle("rounds").result()
        assert effects() == ["charge"]


@fa.workflow
async def reservation() -> None:
    try:
        await fa.sleep_forever()
    finally:
        await refund("plain")
        await do("release")


@pytest.mark.long
@pytest.mark.parametrize(("timeout", "status"), [(None, "cancelled"), (5, "timed_out")])
async def test_an_outage_does_not_use_up_the_time_for_cleanup(
    tmp_path, autojump_clock, timeout, status
):
    """The only node crashes during the cleanup, and is down for longer than the limit."""
    async with cluster(tmp_path, fa.App([reservation]), 1) as c:
        run = await c.client(1).start(reservation, id="seat", timeout=timeout)
        await trio.sleep(6)
        await run.cancel()
        await trio.sleep(1)
        c.kill(1)
        await c.dead(1)
        await trio.sleep(300)
        await c.start()
        ended = await c.client(1).get_handle("seat").wait()
        assert (ended.status.value, effects()) == (status, ["refund", "release"])


@fa.step(at_most_once=True)
async def export() -> None:
    await trio.sleep(130)


@fa.workflow
async def offer() -> None:
    with fa.move_on_after(5):
        try:
            await fa.sleep_forever()
        finally:
            await do("withdraw")


@pytest.mark.long
async def test_a_drain_does_not_use_up_the_time_for_cleanup(tmp_path, autojump_clock):
    """The only node waits for a long job before it stops, and begins no steps meanwhile."""
    async with cluster(tmp_path, fa.App([reservation, offer, export]), 1) as c:
        await c.stop()
        c.members[1].drain = None
        await c.start()
        await c.client(1).start(export.run)
        await c.client(1).start(offer, id="offer")
        await c.client(1).start(reservation, id="seat", timeout=5)
        await trio.sleep(2)
        await c.stop()
        await trio.sleep(45)
        await c.start()
        await c.client(1).get_handle("offer").wait()
        ended = await c.client(1).get_handle("seat").wait()
        assert (ended.status.value, effects()) == ("timed_out", ["withdraw", "refund", "release"])


@fa.step
async def release_later() -> None:
    if fa.step_info().attempt == 1:
        raise fa.RetryAfter(10)
    OUTSIDE.bump("release")


@fa.workflow
async def hold(style: str) -> None:
    if style == "saga":
        async with fa.saga() as saga:
            saga.on_failure(release_later)
            await fa.sleep_forever()
    try:
        await fa.sleep_forever()
    finally:
        await release_later()


@pytest.mark.long
@pytest.mark.parametrize("drain", [None, 600])
@pytest.mark.parametrize(("style", "timeout"), [("finally", None), ("finally", 2), ("saga", 2)])
async def test_a_cleanup_step_that_waits_during_a_drain_still_runs(
    tmp_path, autojump_clock, style, timeout, drain
):
    """The step was called before the drain, and its next attempt needs the restarted node."""
    async with cluster(tmp_path, fa.App([hold, export]), 1) as c:
        await c.stop()
        c.members[1].drain = drain
        await c.start()
        await c.client(1).start(export.run)
        run = await c.client(1).start(hold, style, id="seat", timeout=timeout)
        await trio.sleep(3)
        await run.cancel()
        await trio.sleep(1)
        await c.stop()
        await c.start()
        await c.client(1).get_handle("seat").wait()
        assert effects() == ["release"]


@fa.workflow
class Basket:
    def __init__(self) -> None:
        self.items: list[str] = []

    async def run(self) -> list[str]:
        try:
            await fa.wait_condition(lambda: self.items)
            return self.items
        finally:
            await save_basket()

    @fa.signal
    def add(self, item: str) -> None:
        self.items.append(item)


@fa.step
async def save_basket() -> None:
    await trio.sleep(3)


async def test_a_signal_with_a_start_is_not_lost_in_a_run_that_has_timed_out(
    tmp_path, autojump_clock
):
    """It waits for the cleanup, and then starts the next run."""
    async with cluster(tmp_path, fa.App([Basket]), 1) as c:
        await c.client(1).start(Basket.run, id="basket", timeout=1)
        await trio.sleep(2)
        await c.client(1).get_handle("basket").signal(Basket.add, "tea", start=fa.call(Basket.run))
        assert await c.client(1).get_handle("basket").result() == ["tea"]
