"""The directories and backups of data format 12 open whole in this version: ``README.md``."""

import sqlite3
import tarfile
from collections import Counter
from contextlib import closing

import pytest
import trio

import flowactor as fa
from flowactor.limits import LEVEL, NANOSECONDS
from flowactor.testing.replay import replay_histories
from tests.released import workflows_v12 as v12
from tests.released.applying import check_rows, tables_of
from tests.released.comparing import comparable, exported
from tests.released.opening import DATA, KEYS, opened, unpack, until
from tests.released.releases import LATEST_FORMAT
from tests.released.restoring import restored
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR

pytestmark = pytest.mark.long

RESULTS = {
    **{f"sleeping-{number}": ["woken then", "woken now"] for number in range(v12.SLEEPERS)},
    **{f"task-{number}": "rendered now" for number in range(4)},
    "recovered": "Oslo now",
    "replaced-retry": "cid now",
    "mailing": "sent now",
    "travelling": "compensated now",
}


@pytest.mark.parametrize(("cluster", "lost"), [("one", "state-*"), ("three", "")])
async def test_every_run_is_unchanged(cluster, lost, tmp_path, monkeypatch, autojump_clock):
    """Each run is described as it was, also by a node that has only its log left."""
    monkeypatch.setattr(Outside, "ready", False)
    kept = unpack(f"12/{cluster}.tar.xz", tmp_path)
    histories = exported("12/")
    for path in kept.directory(1).glob(lost) if lost else ():
        path.unlink()
    async with opened(kept, v12.APP) as c:
        assert {view.workflow_id async for view in c.client.select()} == kept.runs.keys()
        for name, then in kept.runs.items():
            run = c.client.get_handle(name, then.run_id)
            if name != "travelling":  # its wait for a step ends with the process of that step
                assert comparable(await run.describe()) == comparable(then)
            if not then.status.is_open:
                assert await run.export() == histories[then.run_id]


async def check_keys(client: fa.Client) -> None:
    """Each failure has the idempotency key of its step, and each retry returns its own key."""
    assert await client.get_handle("asking-retry").decide("reuse")
    for name in ("asking", "kept", "renewed"):
        failure = (await client.get_handle(name).wait()).failure
        is_kept = await client.get_handle(f"{name}-retry").result() in failure.message
        assert is_kept == (name != "renewed")


@pytest.mark.parametrize(
    ("cluster", "source"), [("one", "backup"), ("one", "directories"), ("three", "directories")]
)
async def test_open_runs_finish(cluster, source, tmp_path, monkeypatch, autojump_clock):
    """After three hours, all runs end, in their cluster or in a restored one."""
    monkeypatch.setattr(Outside, "ready", True)
    kept = unpack(f"12/{cluster}.tar.xz", tmp_path)
    if source == "backup":
        kept = restored(kept)
    with trio.fail_after(300):
        async with opened(kept, v12.APP, kept.now_ns + 3 * HOUR * NANOSECONDS) as c:
            client = c.client
            assert {name: await client.get_handle(name).result() for name in RESULTS} == RESULTS
            await check_keys(client)
            (debounced,) = [view async for view in client.select(id_prefix="pending-")]
            assert await client.get_handle(debounced.workflow_id).result() == "new now"
            await until(lambda: all(len(same) == 1 for same in c.digests().values()), "one state")


def test_histories_replay(tmp_path):
    """The app agrees with all exported histories, encrypted or not."""
    keys = unpack("12/three.tar.xz", tmp_path).folder / KEYS
    keys.chmod(0o600)
    replay_histories(v12.APP, list(exported("12/").values()), keys=keys).check()


def test_work_that_was_under_way_ends_in_the_same_rows(tmp_path):
    """Each saved state has rows that exist only for a moment. The rest of the log is applied."""
    with tarfile.open(DATA / "12/moments.tar.xz") as archive:
        archive.extractall(tmp_path / "moments", filter="data")
    moments = sorted((tmp_path / "moments").glob("*/*"))
    assert len(moments) == 9
    for moment in moments:
        directory = unpack("12/one.tar.xz", tmp_path / moment.name).directory(1)
        check_rows(directory, int(moment.parent.name), moment)


def row_counts(paths):
    """The number of rows in each table, summed over these databases."""
    counts = Counter()
    for path in paths:
        with closing(sqlite3.connect(path)) as database:
            tables = database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")
            for (name,) in tables.fetchall():
                counts[name] += len(database.execute(f'SELECT * FROM "{name}"').fetchall())
    return counts


@pytest.mark.skipif(max(LATEST_FORMAT, 12) < LEVEL, reason="the open level has no fixtures yet")
def test_every_table_has_a_row_in_some_fixture(tmp_path):
    """Otherwise no test would notice a change of its format."""
    for number, path in enumerate(sorted(DATA.rglob("*.tar.xz"))):
        with tarfile.open(path) as archive:
            archive.extractall(tmp_path / str(number), filter="data")
    for group, files in ((0, "state-0[.-]*db"), (1, "state-[1-9]*.db")):
        counts = row_counts(tmp_path.rglob(files))
        assert [name for name in tables_of(group) if not counts[name]] == []
    counts = row_counts(tmp_path.rglob("shop.db"))  # of Django and of SQLAlchemy
    assert [name for name in counts if name.startswith("flowactor_") and not counts[name]] == []
