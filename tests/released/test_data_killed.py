"""Clusters of each format that were killed under load, and their backups: ``README.md``."""

import json
import tarfile
from contextlib import closing

import pytest
import trio

from flowactor.backups.catalog import find_backup
from flowactor.backups.restore import restore_backup
from flowactor.identity import GroupId
from flowactor.limits import LEVEL
from flowactor.storage import DirectoryDisk
from flowactor.storage.log_store import LogStore
from flowactor.stores import open_store
from flowactor.testing.replay import replay_histories
from tests.cluster.harness import Cluster, InlineDisk, SeededEntropy
from tests.released.applying import check_rows, state_of
from tests.released.opening import DATA, digests, risen
from tests.released.releases import LATEST_FORMAT
from tests.released.workflows_killed import app, close, outcome_of

pytestmark = [
    pytest.mark.long,
    pytest.mark.parametrize("number", range(1, LATEST_FORMAT + 1)),
    pytest.mark.filterwarnings(
        "ignore:coroutine .* was never awaited",  # two probes forget it
        "ignore::pytest.PytestUnraisableExceptionWarning",
    ),
]

FIXED_IN_STEPS = ("computed_field", "field_without_a_hint")
"""These probes failed inside their steps, which use today's rules when they are executed again."""
REWORDED = ("invalid_text", "array", "model_without_a_field")
"""These probes record the error for a value that cannot be stored. 0.2.0 changed that error for
runs of level 1 too, and a history does not say which release wrote it. So the runs of 0.1.0 are
parked, and an operator decides.
"""


@pytest.fixture
def facts(number, tmp_path):
    """Unpacks the archive of a format into ``tmp_path``."""
    with tarfile.open(DATA / "killed" / f"{number}.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    return json.loads((tmp_path / "facts.json").read_text())


def tail_of(directory, group) -> range:
    """The indexes of the entries that are in the log, but not in the state file."""
    disk = DirectoryDisk(directory)
    with (
        closing(disk),
        closing(state_of(disk, group)) as state,
        closing(LogStore.open(disk)) as log,
    ):
        entries = log.recover(GroupId(group), 0, 0).entries
        return range(state.applied_index + 1, entries[-1].index + 1)


@pytest.mark.usefixtures("facts")
def test_each_tail_gives_the_rows_of_the_release(number, tmp_path):
    """The replicas stopped at different entries, and all reach the state that node 1 had computed.
    So does a replica that has only the log.
    """
    directories = [tmp_path / f"node-{node}" for node in (1, 2, 3)]
    for group in (1, 2):
        tails = {tail_of(directory, group) for directory in directories}
        assert len(tails) == 3
        assert min(map(len, tails)) >= 10
        for earlier in (*directories, tmp_path / "empty"):
            check_rows(tmp_path / "settled", group, earlier)
    check_rows(tmp_path / "settled", 0, tmp_path / "empty")


def compared(name: str, outcome: list[str]) -> list[str]:
    if name == "uncaught_failure":  # the reason has listed the group's members since 0.2.0
        return [outcome[0].partition(" (")[0]]
    return outcome[:1] if name in FIXED_IN_STEPS else outcome


async def test_runs_end_as_they_did_in_the_release(number, facts, tmp_path, autojump_clock):
    """No acknowledged signal is lost or repeated, each probe sees what it saw with the code of the
    release, and the replicas agree.
    """
    await trio.sleep_until(facts["seconds"])
    with trio.fail_after(300):
        async with trio.open_nursery() as nursery:
            c = Cluster(nursery, tmp_path, app(LEVEL), 3, seed=2)
            for node, member in c.members.items():
                (tmp_path / f"node-{node}").rename(member.data)
            await c.start()
            nodes = [c.node(node) for node in c.members]
            await risen(nodes)
            run = c.client(1).get_handle
            parked = REWORDED if number == 1 else ()
            names = [name for name in facts["waiting"] if name not in parked]
            for name in names:
                now, then = await outcome_of(run(name)), facts["outcomes"][name]
                assert compared(name, now) == compared(name, then), name
            for name in parked:
                assert "does not match the run's history" in (await run(name).describe()).reason
            acknowledged = list(range(facts["acknowledged"]))
            for name in facts["restored"]:  # one more number was in flight
                assert await close(run(name)) in (acknowledged, [*acknowledged, len(acknowledged)])
            histories = [await run(name).export() for name in names]
            await c.until(lambda: all(len(same) == 1 for same in digests(nodes).values()))
            await c.stop()
    replay_histories(app(LEVEL), histories).check()


async def test_a_backup_with_entries_is_restored(number, facts, tmp_path, autojump_clock):
    """It has the signals that the release found in it, including those after the copied state."""
    store = open_store(tmp_path / "backups")
    backup = find_backup(store, None)
    assert backup.level == number
    assert all(copy.entries for copy in backup.groups if copy.group)
    await trio.sleep_until(facts["seconds"] + 60)
    with trio.fail_after(300):
        async with trio.open_nursery() as nursery:
            c = Cluster(nursery, tmp_path, app(LEVEL), 1, seed=3)
            member = c.members[1]
            settings = {"entropy": SeededEntropy(3), "now_ns": member.clock.now_ns()}
            with closing(InlineDisk(member.data)) as disk:
                restore_backup(store, backup, disk, address=member.address, **settings)
            await c.start()
            await risen([c.node(1)])
            run = c.client(1).get_handle
            assert {name: await close(run(name)) for name in facts["restored"]} == facts["restored"]
            await c.stop()
