"""Restoring a cluster that lost its majority, or from backups."""

import json
import shutil
from contextlib import closing
from functools import partial
from itertools import count

import apsw
import pytest
import trio
from click.testing import CliRunner

import flowactor as fa
from flowactor.cli.commands.restore import restore as restore_command
from flowactor.cluster.restoring_copies import (
    add_group,
    begin_directory,
    copy_name,
    finish_directory,
)
from flowactor.cluster.stored_group import open_group, open_log
from flowactor.errors import ConfigurationError, StorageRefused
from flowactor.identity import QUEUE_TYPE, slot_of
from flowactor.limits import DIRECTORY_VERSION_SECONDS, SLOTS
from flowactor.machine import ALL_SLOTS
from flowactor.machine.migration.slots import SlotState
from flowactor.placement.operations import (
    ChangeSettings,
    CreateGroup,
    MoveSlots,
    RemoveMember,
)
from flowactor.placement.terms import MovePhase
from flowactor.storage import read_identity, state_file
from tests.cluster.harness import InlineDisk, Member, cluster
from tests.cluster.restoring import run_restore


@fa.step
async def double(number: int) -> int:
    return 2 * number


@fa.workflow(version=1)
class Waits:
    """Waits for a signal with a number, and doubles it."""

    def __init__(self) -> None:
        self.told = 0

    @fa.signal
    def go_on(self, number: int) -> None:
        self.told = number

    async def run(self) -> int:
        await fa.wait_condition(lambda: self.told)
        return await double(self.told)


APP = fa.App([Waits])


def folders(c, *numbers):
    return [c.members[number].data for number in numbers or c.members]


def voters(c, number):
    return c.node(number).group.status.configuration.voters


async def kill_all(c):
    c.kill(*c.running)
    await c.dead(*c.members)


@pytest.mark.long
@pytest.mark.parametrize("left", [(1,), (2, 3), (1, 2, 3)])
async def test_lost_cluster_is_restored(tmp_path, autojump_clock, left):
    """One, two or all directories are left. The runs continue, and new nodes can join."""
    async with cluster(tmp_path, APP, 3) as c:
        await c.settle()
        run = await c.client(1).start(Waits.run, id="a")
        await c.client(1).variable("x", int).set(7)
        await c.converge()
        await kill_all(c)
        run_restore(*folders(c, *left))
        await c.start(*left)
        assert c.running == list(left)
        client = c.client(left[0])
        assert await client.variable("x", int).get() == 7
        await client.get_handle("a", run.run_id).signal(Waits.go_on, 4)
        assert await client.get_handle("a", run.run_id).result() == 8
        await trio.sleep(30)  # long enough for missing members to count as silent
        assert [node.node for node in (await client.status()).nodes] == list(left)
        for number in {1, 2, 3}.difference(left):
            assert not await client.cluster.remove(number)
            await c.join(APP)
        await c.until(lambda: len(voters(c, left[0])) == 3, "the group is safe again")
        await c.converge()


@pytest.mark.long
async def test_backups_of_different_times(tmp_path, autojump_clock):
    """The nodes would refuse each other. After a restore all of them have the data of the latest
    backup.
    """
    async with cluster(tmp_path, APP, 3) as c:
        await c.settle()
        for number in (2, 3, 1):
            await c.client(1).variable("x", int).set(number)
            await trio.sleep(2 * DIRECTORY_VERSION_SECONDS)
            shutil.copytree(c.members[number].data, tmp_path / f"copy-{number}")
        await c.client(1).variable("x", int).set(99)
        await kill_all(c)
        for number, folder in enumerate(folders(c), start=1):
            shutil.rmtree(folder)
            (tmp_path / f"copy-{number}").rename(folder)
        await c.start(1, 2, 3)
        await trio.sleep(30)
        assert len(c.running) < 3
        await kill_all(c)
        run_restore(*folders(c))
        await c.start(1, 2, 3)
        await c.until(lambda: len(voters(c, 1)) == 3, "the group is safe again")
        assert [await c.client(n).variable("x", int).get() for n in (1, 2, 3)] == [1, 1, 1]
        assert {c.node(number).cluster_id for number in (1, 2, 3)} == {"new"}


class Killed(Exception):
    """The process of the command ends here."""


class DyingDisk(InlineDisk):
    """Ends the process when a number of files have been opened or deleted, counted over all
    disks.
    """

    left = 0

    def _count(self):
        DyingDisk.left -= 1
        if not DyingDisk.left:
            raise Killed

    def connect(self, name, *, readonly=False):
        self._count()
        return super().connect(name, readonly=readonly)

    def remove(self, name):
        self._count()
        super().remove(name)


@pytest.mark.long
async def test_interrupted_restore_can_be_repeated(tmp_path, autojump_clock):
    """The command is killed after each file operation. The next run completes the restore, with the
    cluster id that is already in a directory, if any. In between, no node starts with a directory
    that is only partly restored.
    """
    async with cluster(tmp_path, APP, 3) as c:
        await c.settle()
        await c.client(1).variable("x", int).set(7)
        await c.converge()
        await kill_all(c)
        before = tmp_path / "before"
        before.mkdir()
        for number in (1, 2):
            shutil.copytree(c.members[number].data, before / str(number))
        half_done = 0
        for moment in count(1):
            for number in (1, 2):
                shutil.rmtree(c.members[number].data)
                shutil.copytree(before / str(number), c.members[number].data)
            DyingDisk.left = moment
            try:
                run_restore(*folders(c, 1, 2), disk=DyingDisk, fresh="first")
            except Killed:
                pass
            else:
                break
            changed = any("restoring" in facts(c, number) for number in (1, 2))
            if changed and not half_done:
                half_done = moment
                await c.start(1, 2)
                assert any(isinstance(c.members[n].failure, StorageRefused) for n in (1, 2))
                await kill_all(c)
            DyingDisk.left = 0
            run_restore(*folders(c, 1, 2), fresh="second")
            assert cluster_of(c, 1) == cluster_of(c, 2)
        assert half_done
        await c.start(1, 2)
        assert await c.client(2).variable("x", int).get() == 7


def facts(c, number):
    disk = InlineDisk(c.members[number].data)
    with closing(disk):
        return read_identity(disk).facts


def cluster_of(c, number):
    disk = InlineDisk(c.members[number].data)
    with closing(disk):
        return read_identity(disk).cluster


@pytest.mark.long
async def test_invalid_sets_of_directories_are_refused(tmp_path, autojump_clock):
    """Two directories of one node, directories of two clusters, a directory in use, and an unused
    one.
    """
    async with cluster(tmp_path / "a", APP, 3) as c, cluster(tmp_path / "b", APP, 1) as other:
        await c.settle()
        await other.settle()
        with pytest.raises(StorageRefused, match="in use"):
            run_restore(*folders(c, 1))
        await kill_all(c)
        await kill_all(other)
        twin = shutil.copytree(c.members[1].data, tmp_path / "twin")
        with pytest.raises(ConfigurationError, match="both belong to node 1"):
            run_restore(*folders(c, 1, 2), twin)
        with pytest.raises(ConfigurationError, match="both belong to node 1"):
            run_restore(*folders(c, 1), *folders(other, 1))
        with pytest.raises(ConfigurationError, match="belong to different clusters"):
            run_restore(*folders(c, 2), *folders(other, 1))
        with pytest.raises(ConfigurationError, match="was never used"):
            run_restore(tmp_path / "nobody")
        await c.start(1, 2, 3)
        await c.settle()  # nothing was changed


@pytest.mark.long
async def test_each_group_is_restored_from_its_latest_log(tmp_path, autojump_clock):
    """If each group is on three of five nodes, any three directories are enough."""
    async with cluster(tmp_path, APP, 3) as c:
        await c.settle()
        for _ in range(2):
            await c.join(APP)
        client, topology = c.client(1), c.node(1).controller.topology
        await c.until(lambda: topology.nodes[5].is_available, "all are members")
        await client.manage(CreateGroup((3, 4, 5)))
        await c.until(lambda: 2 in topology.slots and not topology.moves, "it has slots")
        names = [f"name-{number}" for number in range(20)]
        for name in names:
            await client.start(Waits.run, id=name)
        await kill_all(c)
        plan = run_restore(*folders(c, 1, 2, 4))
        assert len(plan.sources) >= 3
        await c.start(1, 2, 4)
        client = c.client(1)
        for node in (3, 5):
            await client.cluster.remove(node)
        for number, name in enumerate(names, start=1):
            await client.get_handle(name).signal(Waits.go_on, number)
            assert await client.get_handle(name).result() == 2 * number


NAMES = [f"name-{number}" for number in range(12)]


async def add_second_group(c, members):
    """Create group 2 without slots, and start runs in group 1."""
    client = c.client(1)
    await c.until(lambda: all(c.node(1).controller.topology.nodes[n].is_available for n in members))
    await client.manage(ChangeSettings((("balanced", 0), ("automatic", 0))))
    await client.manage(CreateGroup(members))
    await c.until(lambda: 2 in c.node(1).controller.topology.reports)
    for name in NAMES:
        await client.start(Waits.run, id=name)


async def move_half(c):
    await c.client(1).manage(MoveSlots(ALL_SLOTS[: SLOTS // 2], 2))
    await c.until(lambda: not c.node(1).controller.topology.moves, "the move has ended")
    await trio.sleep(1)


async def finish_runs(client, names=NAMES):
    for number, name in enumerate(names, start=1):
        await client.get_handle(name).signal(Waits.go_on, number)
        assert await client.get_handle(name).result() == 2 * number


async def restore_with_command(*words):
    """Run the command, and return its exit code, its JSON document and its stderr."""
    result = CliRunner().invoke(restore_command, [*map(str, words), "--json"])
    await trio.lowlevel.checkpoint()
    return result.exit_code, json.loads(result.stdout or "null"), result.stderr


async def grow_to_three(c, first):
    await c.client(first).manage(ChangeSettings((("automatic", 1),)))
    for _ in range(2):
        await c.join(APP)
    groups = c.node(first).groups
    await c.until(lambda: all(len(g.status.configuration.voters) == 3 for g in groups.values()))


@pytest.mark.long
async def test_one_disk_with_several_groups_grows_again(tmp_path, autojump_clock):
    """Both groups survive and get three voters, and a lost node that comes back is not accepted."""
    async with cluster(tmp_path, APP, 3) as c:
        await add_second_group(c, (1, 2, 3))
        await move_half(c)
        await kill_all(c)
        code, _, warnings = await restore_with_command(*folders(c, 2))
        assert code == 0
        assert "messages between runs in different groups" in warnings
        await c.start(2)
        await grow_to_three(c, 2)
        await c.start(3)
        await trio.sleep(10)
        assert [node.node for node in (await c.client(4).status()).nodes] == [2, 4, 5]
        await c.stop(2, 3)
        assert sorted(c.node(4).groups) == [1, 2]
        await finish_runs(c.client(4))


async def split_off_node_1(c, has_group=True):
    """Leave the upper half of the slots on node 2 alone. Node 1 gets the lower half, or nothing."""
    await add_second_group(c, (1,) if has_group else (2,))
    await c.client(1).manage(RemoveMember(1, 1))
    await c.until(lambda: 1 not in c.node(1).groups)
    await c.client(1).manage(RemoveMember(1, 3))
    await c.until(lambda: 1 not in c.node(3).groups)
    await trio.sleep(1)
    await move_half(c)


@pytest.mark.long
@pytest.mark.parametrize("has_group", [True, False])
async def test_ids_of_a_lost_group_can_be_used_again(tmp_path, autojump_clock, has_group):
    """The restore needs --partial and reports the loss, also if no execution group is left."""
    async with cluster(tmp_path, APP, 3) as c:
        await split_off_node_1(c, has_group)
        await kill_all(c)
        assert (await restore_with_command(*folders(c, 1)))[0] == 4
        code, told, warnings = await restore_with_command(*folders(c, 1), "--partial")
        lost = SLOTS // 2 if has_group else SLOTS
        assert (code, told["lost_slots"]) == (0, lost)
        assert f"{lost} of the {SLOTS} hash slots" in warnings
        await c.start(1)
        client = c.client(1)
        kept = [name for name in NAMES if has_group and slot_of(name) < SLOTS // 2]
        for name in set(NAMES).difference(kept):
            with pytest.raises(fa.NotFound):
                await client.get_handle(name).describe()
        for name in sorted(set(NAMES).difference(kept)):
            await client.start(Waits.run, id=name)
        await finish_runs(client)


def name_in_half(is_lower, prefix=""):
    names = (f"queued-{number}" for number in count())
    return next(name for name in names if (slot_of(prefix + name) < SLOTS // 2) == is_lower)


@pytest.mark.long
@pytest.mark.parametrize("keeps_queue", [True, False])
async def test_a_queue_works_again_after_a_partial_restore(tmp_path, autojump_clock, keeps_queue):
    """The slot of a lost run is free again, and the manual's remedy works for a lost queue."""
    queue = fa.Queue(name_in_half(keeps_queue, prefix=f"{QUEUE_TYPE}/"), concurrency=1)
    lost, kept = name_in_half(is_lower=False), name_in_half(is_lower=True)
    async with cluster(tmp_path, fa.App([Waits], queues=[queue]), 3) as c:
        await split_off_node_1(c)
        for name in (lost, kept):
            await c.client(1).start(Waits.run, id=name, queue=queue)
            await trio.sleep(1)
        await kill_all(c)
        code, _, warnings = await restore_with_command(*folders(c, 1), "--partial")
        assert code == 0
        assert "flowactor queues list" in warnings
        await c.start(1)
        client = c.client(1)
        survivor = client.get_handle(kept)
        await survivor.signal(Waits.go_on, 1)
        if not keeps_queue:
            with trio.move_on_after(60):
                await survivor.result()
                pytest.fail("the queue has recovered by itself, so the manual needs no remedy")
            await survivor.terminate()
            survivor = await client.start(Waits.run, id=f"{kept}-again", queue=queue)
            await survivor.signal(Waits.go_on, 1)
        with trio.fail_after(60):
            assert await survivor.result() == 2


@pytest.mark.long
@pytest.mark.parametrize(
    ("old_group", "phase"),
    [(1, None), (2, MovePhase.COPY), (2, MovePhase.ACTIVATE), (1, MovePhase.COPY)],
)
async def test_groups_that_disagree_about_a_move(tmp_path, autojump_clock, old_group, phase):
    """One group is a copy from before or during a move, and the other from after it. The command
    needs ``--partial``. Each slot ends up in one group, and only slots in no copy are lost.
    """
    async with cluster(tmp_path, APP, 3) as c:
        await add_second_group(c, (2,))
        for node in (2, 3):
            await c.client(1).manage(RemoveMember(1, node))
        await c.until(lambda: 1 not in c.node(2).groups)
        await trio.sleep(1)
        moves, move = c.node(old_group).controller.topology.moves, MoveSlots(ALL_SLOTS[:512], 2)
        copy = partial(shutil.copytree, c.members[old_group].data, tmp_path / "copy")
        if phase is None:
            copy()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(c.client(1).manage, move)
            if phase is not None:
                while not any(each.phase is phase for each in moves.values()):  # noqa: ASYNC110
                    await trio.sleep(0 if moves or not c.node(1).group.status.quiet else 1e-9)
                copy()
        await trio.sleep(2 * DIRECTORY_VERSION_SECONDS)
        await kill_all(c)
        shutil.rmtree(c.members[old_group].data)
        (tmp_path / "copy").rename(c.members[old_group].data)
        assert (await restore_with_command(*folders(c, 1, 2)))[0] == 4
        _, told, warnings = await restore_with_command(*folders(c, 1, 2), "--partial")
        assert told["nodes_behind"] == [old_group]
        assert "different moments" in warnings
        is_lost = old_group == 2 and phase is not MovePhase.ACTIVATE
        assert told["lost_slots"] == 512 * is_lost
        await c.start(1, 2)
        await finish_runs(c.client(1), [n for n in NAMES if not is_lost or slot_of(n) >= 512])
        machines = {group: c.node(group).groups[group].machine for group in (1, 2)}
        for slot, owner in enumerate(c.node(1).controller.topology.slots):
            states = {group: machine.placement(slot).state for group, machine in machines.items()}
            assert states == {owner: SlotState.SERVED, 3 - owner: SlotState.AWAY}


@pytest.mark.long
async def test_new_addresses(tmp_path, autojump_clock):
    """The nodes find each other at the given addresses, and invalid lists change nothing."""
    async with cluster(tmp_path, APP, 3) as c:
        await c.client(1).variable("x", int).set(7)
        before = await c.client(1).cluster.view()
        await c.stop()
        for wrong in ("memory:7", "memory:7,memory:7,memory:8", "memory:7,memory:8,0.0.0.0:9"):
            assert (await restore_with_command(*folders(c), "--addresses", wrong))[0] == 4
        new = "memory:9,memory:8,memory:7"
        assert (await restore_with_command(*folders(c), "--addresses", new))[0] == 0
        for old, number in zip(folders(c), (9, 8, 7), strict=True):
            c.members[number] = Member(number, APP, tmp_path, seed="memory:1")
            old.rename(c.members[number].data)
        await c.start(7, 8, 9)
        await c.until(lambda: len(voters(c, 9)) == 3, "the group is safe again")
        await c.stop(9)
        assert await c.client(7).variable("x", int).get() == 7
        after = await c.client(7).cluster.view()
        assert after.origin == before.origin != ""
        assert [each.cluster for each in after.restores] == [before.cluster]


@pytest.mark.long
async def test_copies_of_all_groups_become_a_new_cluster(tmp_path, autojump_clock):
    """A new node at a new address continues the runs of both groups, and the cluster can grow."""
    async with cluster(tmp_path, APP, 3) as c:
        await add_second_group(c, (1, 2, 3))
        await move_half(c)
        await kill_all(c)
        c.members[4] = Member(4, APP, tmp_path, seed="memory:1")
        with closing(InlineDisk(c.members[4].data)) as disk:
            begin_directory(disk, 0)
            copy_groups(c.members[1].data, disk, c.members[4].data)
        await c.start(4)
        assert "backup restore" in str(c.members[4].failure)
        with closing(InlineDisk(c.members[4].data)) as disk:
            new = {"cluster": "new", "disk_id": "ab", "address": "memory:4"}
            assert finish_directory(disk, **new, source=("old", 5)) == 4
            with open_group(disk, 1) as stored:
                assert stored.machine.voters == (4,)
        await c.start(4)
        await grow_to_three(c, 4)
        await c.stop(4)
        await finish_runs(c.client(5))
        (restore,) = (await c.client(5).cluster.view()).restores
        assert (restore.cluster, restore.time_ns) == ("old", 5)


def copy_groups(source, disk, target):
    """Add each group's state file and the rest of its log, as a backup holds them."""
    with closing(InlineDisk(source)) as old, closing(open_log(old)) as log:
        for group in log.groups():
            with closing(apsw.Connection(str(source / state_file(group)))) as state:
                ((index,),) = state.execute("SELECT idx FROM applied_index").fetchall()
                state.execute("VACUUM INTO ?", (str(target / copy_name(group)),))
            entries = log.recover(group, index, cache_bytes_max=0).entries
            add_group(disk, group, log.snapshot_at(group, index), entries)
