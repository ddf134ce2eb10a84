"""``App(backups=...)``, and the metric for the age of the newest backup."""

import pytest
import trio

import flowactor as fa
from flowactor.backups.catalog import list_backups
from flowactor.errors import Unavailable
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.stores import MemoryStore
from tests.cluster.harness import cluster
from tests.metrics.scraping import scrape

AGE = ("flowactor_backup_age_seconds", ())


class BrokenStore(MemoryStore):
    is_broken = True

    def put(self, key, data):
        if self.is_broken:
            raise Unavailable("the store is down")
        super().put(key, data)


async def ages(c):
    return [(await scrape(c.node(number))).samples.get(AGE) for number in c.running]


@pytest.mark.long
async def test_the_schedule_takes_and_prunes_backups(tmp_path, autojump_clock):
    """Each run returns the name of its backup, and `keep` applies."""
    store = MemoryStore()
    async with cluster(tmp_path, fa.App([], backups=fa.Backups(store, every=5, keep=2)), 1) as c:
        await trio.sleep(18)
        view = await c.client(1).schedules.describe("flowactor.backups")
        names = [await c.client(1).get_handle(each.detail).result() for each in view.recent]
        assert len(names) >= 3
        assert [backup.name for backup in list_backups(store).backups] == names[-2:]
        assert (await ages(c))[0] < 5
        assert not (await c.client(1).list()).runs, "housekeeping is listed only on request"
        assert (await c.client(1).list(type="flowactor.Backup")).runs


@pytest.mark.long
async def test_the_age_of_a_backup_on_demand_outlives_its_nodes(tmp_path, autojump_clock):
    """Every node reports it, also after a failover and after a restart of the whole cluster."""
    async with cluster(tmp_path, fa.App([]), 3) as c:
        assert await ages(c) == [None] * 3
        await c.client(1).backup(MemoryStore())
        taken = trio.current_time()
        c.kill(c.leader())
        await trio.sleep(10)
        assert await ages(c) == [pytest.approx(trio.current_time() - taken, abs=1)] * 2
        await c.stop()
        await trio.sleep(20)
        await c.start()
        await c.settle()
        await c.converge()
        assert await ages(c) == [pytest.approx(trio.current_time() - taken, abs=1)] * 3


@pytest.mark.long
async def test_the_age_grows_if_no_backup_ever_succeeds(tmp_path, autojump_clock):
    """It counts from the creation of the schedule, across restarts, until a backup succeeds."""
    store = BrokenStore()
    app = fa.App([], backups=fa.Backups(store, every=3600))
    async with cluster(tmp_path, app, 1, seconds=10_000) as c:
        began = trio.current_time()
        await trio.sleep(1)
        with pytest.raises(fa.WorkflowFailed, match="the store is down"):
            await (await c.client(1).schedules.trigger("flowactor.backups")).result()
        assert (await c.client(1).list()).total == 1, "a failed backup is always listed"
        await c.stop()
        await trio.sleep(4000)
        await c.start()
        await trio.sleep(5)
        assert await ages(c) == [pytest.approx(trio.current_time() - began, abs=2)]
        store.is_broken = False
        await trio.sleep(20)
        assert (await ages(c))[0] < 25


async def test_a_test_of_the_app_writes_no_backup(tmp_path, autojump_clock):
    """With virtual time, a real store is left alone."""
    app = fa.App([], backups=fa.Backups(tmp_path / "store", cron="0 0 1 1 *"))
    async with cluster(tmp_path, app, 1) as c:
        await trio.sleep(1)
        run = await c.client(1).schedules.trigger("flowactor.backups")
        assert await run.result() == "skipped in virtual time"
    assert not (tmp_path / "store").exists()


@fa.workflow
async def nap() -> None:
    await fa.sleep(12)


@pytest.mark.parametrize("depth", ["core", pytest.param("node", marks=pytest.mark.long)])
def test_an_app_with_backups_can_be_simulated(depth, tmp_path):
    """The scheduled runs do not leave the simulation."""
    app = fa.App([nap], backups=fa.Backups(tmp_path / "store", every=5))
    scenario = Scenario(app=app, nodes=1, acts=(Start(0, "nap", nap),))
    assert simulate(scenario, Depth(depth)).failure is None
    assert not (tmp_path / "store").exists()


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: fa.Backups("b"), "give either cron"),
        (lambda: fa.Backups("b", cron="0 * * * *", every=5), "give either cron"),
        (lambda: fa.Backups("b", cron="hourly"), "cron"),
        (lambda: fa.Backups("b", every=5, keep=0), "at least 1"),
        (lambda: fa.Backups("ftp://me:hunter2@host", every=5), "must begin with s3://"),
        (lambda: fa.App([], backups="s3://me:hunter2@bucket"), "write backups=fa.Backups"),
    ],
    ids=["no time", "two times", "cron", "keep", "url", "app"],
)
def test_wrong_settings_are_refused_at_once(make, message):
    """The error comes when the app is imported, and does not repeat a URL."""
    with pytest.raises(fa.ConfigurationError, match=message) as raised:
        make()
    assert "hunter2" not in str(raised.value)


@pytest.mark.long
async def test_credentials_stay_out_of_the_cluster(s3, tmp_path):
    """A backup to S3 fails and then succeeds, and no file or event has the secrets of its URL."""
    secrets = [s3.environment[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")]
    backups = fa.Backups(f"s3://{':'.join(secrets)}@late-bucket", cron="0 0 1 1 *")
    events, app = [], fa.App([], backups=backups)
    async with fa.local_cluster(app, data=tmp_path, size=1, on_event=events.append) as (node,):
        with trio.fail_after(60):
            while not await node.client.schedules.list():  # noqa: ASYNC110
                await trio.sleep(0.05)
            run = await node.client.schedules.trigger("flowactor.backups")
            with pytest.raises(fa.WorkflowFailed, match="NoSuchBucket"):
                await run.result()
            s3.new_bucket("late-bucket")
            run = await node.client.schedules.trigger("flowactor.backups")
            assert (s3.folder / "late-bucket" / await run.result() / "manifest.json").exists()
    files = [path for top in (tmp_path, s3.folder / "late-bucket") for path in top.rglob("*")]
    everything = b"".join(path.read_bytes() for path in files if path.is_file())
    everything += f"{events} {backups}".encode()
    assert b"NoSuchBucket" in everything
    assert [secret for secret in secrets if secret.encode() in everything] == []
