"""An app's failure handler starts once for each run that fails, times out or is parked."""

from collections import Counter

import pytest
import trio

import flowactor as fa
from flowactor.testing import assert_replays
from tests.features.sealing.vaults import K1, SECRET
from tests.released.recordings import recording

ALERTS: list[tuple[fa.FailedRun, dict[str, str], float]] = []
DEPLOYED: set[str] = set()


@pytest.fixture(autouse=True)
def _forget():
    ALERTS.clear()
    DEPLOYED.clear()


@fa.step
async def post(run: fa.FailedRun) -> None:
    ALERTS.append((run, fa.current_context(), trio.current_time()))


@fa.workflow
async def job(how: str) -> None:
    if how == "fails":
        raise ValueError(SECRET)
    if how == "gathers":
        await fa.gather(fa.execute_child(job, "fails", id="gathered"), fa.sleep(5))
    if how == "parks" and DEPLOYED:
        await fa.execute_child(job, "completes")
    await fa.sleep(0 if how == "completes" else 3600)


@fa.workflow
async def launch() -> None:
    await fa.start_child(job, "fails", on_parent_close="abandon")


@fa.workflow
async def alarm(run: fa.FailedRun) -> None:
    await post(run)
    await fa.execute_child(launch)
    raise ValueError("the alert fails, and so does its grandchild")


@fa.workflow
async def retired() -> None:
    await fa.sleep_forever()


@fa.actor
class Mailbox:
    @fa.signal
    async def wait(self) -> None:
        await fa.sleep(3600)


APP = fa.App([job, launch], on_failure=alarm, searchable=["tenant"])


@pytest.mark.parametrize("ring", [None, pytest.param(K1, marks=pytest.mark.long)])
async def test_each_mishap_starts_one_alert(nodes, autojump_clock, tmp_path, ring):
    """The handler gets the error and the context. Other endings and its own failure start none."""
    context = {"tenant": "acme", "card": SECRET}
    async with nodes(1, app=APP, ring=ring) as c:
        client = c.client(1)
        with fa.context(context):
            failed = await client.start(job, "fails", id="fails", retention=fa.Retention(failed=1))
            await client.start(job, "waits", id="late", timeout=1)
            await client.start(job, "parks", id="parks")
            await client.execute(job, "completes")
            await (await client.start(job, "waits")).cancel()
            await (await client.start(job, "waits")).terminate()
        await trio.sleep(4)
        DEPLOYED.add("change")
        for _ in range(2):
            await c.stop()
            await c.start()
            await c.settle()
            await trio.sleep(2)
            await c.client(1).get_handle("parks").resume()  # it is parked again at once
            await trio.sleep(2)
        found = {run.workflow_id: run for run, _, _ in ALERTS}
        assert len(ALERTS) == 3
        assert all(run.context == seen == context for run, seen, _ in ALERTS)
        assert found["fails"] == fa.FailedRun(
            *("fails", failed.run_id, "job", 1, fa.RunStatus.FAILED, SECRET),
            *("builtins.ValueError", context),
        )
        assert (found["late"].status, found["late"].error_type) == (fa.RunStatus.TIMED_OUT, "")
        assert "timeout of 1 s" in found["late"].reason
        assert found["parks"].status is fa.RunStatus.PARKED
        assert await c.client(1).search("queue=flowactor.alerts tenant=acme").count() == 3

        alert = c.client(1).get_handle(f"alert-{failed.run_id}")
        if ring is None:
            assert_replays(APP, await alert.export())
        await (await alert.fork(before=post)).wait()
        await trio.sleep(2)
        assert [run for run, _, _ in ALERTS[3:]] == [found["fails"]]
    if ring:
        files = (path for path in tmp_path.rglob("*") if path.is_file())
        assert not any(SECRET.encode() in path.read_bytes() for path in files)


@pytest.mark.long
async def test_a_child_and_its_parent_are_both_reported(nodes, autojump_clock):
    """A step can be the handler. The parent's alert names the error inside its exception group."""
    async with nodes(3, app=fa.App([job], on_failure=post)) as c:
        await c.client(1).start(job, "gathers", id="parent")
        await c.until(lambda: len(ALERTS) == 2)
        found = {run.workflow_id: run for run, _, _ in ALERTS}
        assert (found["gathered"].parent_id, found["parent"].parent_id) == ("parent", "")
        assert SECRET in found["parent"].reason


async def test_scheduled_and_debounced_runs_have_no_parent(nodes, autojump_clock):
    """A handler that ignores children must not miss the runs that built-in actors start."""
    async with nodes(1, app=fa.App([job], on_failure=post, searchable=["tenant"])) as c:
        client = c.client(1)
        with fa.context(tenant="acme"):
            await client.schedules.put(fa.Schedule("s", fa.call(job, "fails"), every=1, runs=1))
            await client.debounce(job, "fails", id="typing", quiet=0.5)
        await c.until(lambda: len(ALERTS) == 2)
        assert [run.parent_id for run, _, _ in ALERTS] == ["", ""]
        assert await client.search("type=job tenant=acme").count() == 2


@pytest.mark.long
async def test_a_deploy_that_parks_many_runs_is_reported_at_the_pace_of_the_queue(
    nodes, autojump_clock
):
    """The deploy also adds the handler. A failure of another type does not wait for the flood."""
    async with nodes(1, app=fa.App([job, retired, Mailbox])) as c:
        for _ in range(80):
            await c.client(1).start(retired)
        with fa.context(tenant="acme"):
            await c.client(1).get_actor(Mailbox, "ann").signal(Mailbox.wait)
        await trio.sleep(1)
        await c.stop()
        await c.start(app=fa.App([job], on_failure=post))
        await c.settle()
        await c.until(lambda: ALERTS)
        await c.client(1).start(job, "fails", id="fails")
        await trio.sleep(15)
        names = [run.workflow_id for run, _, _ in ALERTS]
        assert len(set(names)) == len(names) == 82
        assert names.index("fails") < 40
        assert ALERTS[names.index("Mailbox/ann")][1] == {"tenant": "acme"}
        assert ALERTS[-1][2] - ALERTS[0][2] > 7


@pytest.mark.long
async def test_a_restart_of_the_cluster_starts_no_alert(nodes, autojump_clock):
    """Runs that begin while all nodes drain are parked only until a node is back."""
    beat = fa.Schedule("beat", fa.call(job, "completes"), every=0.1, overlap="allow_all")
    async with nodes(3, app=fa.App([job], on_failure=post, schedules=[beat])) as c:
        await c.client(1).start(job, "waits")
        await c.stop()
        await c.start()
        await c.settle()
        await trio.sleep(3)
        assert not ALERTS


@recording(APP, level=7, size=3)
async def failures_before_alerts(c):
    with fa.context(tenant="acme"):
        await (await c.client(1).start(job, "fails")).wait()
        await c.client(1).start(job, "waits", id="old", timeout=40)


@pytest.mark.long
async def test_alerts_begin_with_the_upgrade(tmp_path, autojump_clock):
    """An earlier failure is not reported, but a run that times out after the upgrade is."""
    async with failures_before_alerts.upgraded(tmp_path):
        await trio.sleep(40)
        assert Counter(run.workflow_id for run, _, _ in ALERTS) == {"old": 1}


@pytest.mark.parametrize(("handler", "after"), [(None, 5), (post, -1), (post, "5m"), (post, 1e30)])
def test_alert_after_needs_a_handler_and_a_duration(handler, after):
    """Otherwise the alert would silently never come."""
    with pytest.raises(fa.ConfigurationError, match="App: alert_after"):
        fa.App([], on_failure=handler, alert_after=after)


@pytest.mark.parametrize("handler", [job, retired, Mailbox, print, "alarm"])
def test_a_handler_must_take_a_failed_run(handler):
    """Anything else is refused when the app is created."""
    with pytest.raises(fa.ConfigurationError, match=r"App: on_failure.*(FailedRun|workflow)"):
        fa.App([], on_failure=handler)
