"""``flowactor node --cores``: to its operator, several processes are one node."""

import itertools
import os
import shutil
import signal
import socket
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
import trio
from prometheus_client.parser import text_string_to_metric_families

import flowactor as fa
from flowactor.codec.sealing import Sealer
from flowactor.node.key_checks import EncryptionMarker
from flowactor.transport.addresses import parse_address, shifted
from tests.processes.machines import (
    Machine,
    Sales,
    app,
    command,
    exclusive,
    free_ports,
    has_ended,
    settled,
    until,
)

pytestmark = [pytest.mark.processes, pytest.mark.long, pytest.mark.timeout(600)]


@pytest.fixture
def machine(tmp_path):
    """Makes machines with these options."""
    made = []

    def make(*options):
        made.append(Machine(tmp_path, f"machine-{len(made) + 1}", *options))
        return made[-1]

    yield make
    for each in made:
        each.close()


async def test_one_machine_survives_kills_and_changes_of_its_cores(machine, tmp_path):
    """Under load, a directory of one process gets three. Each process is killed, then the
    supervisor. Then it goes back to one process, and nothing is lost or booked twice.
    """
    node, sales = machine("--bootstrap"), Sales(tmp_path)
    await node.run(1)
    async with fa.connect(node.listen) as client:
        async with sales.running(client):
            await node.run(3)
            assert node.ready["pid"] == node.running.pid
            await settled(client, processes=3, groups=3, voters=1)
            for pid in node.processes():
                os.kill(pid, signal.SIGKILL)
                await until(lambda pid=pid: len(set(node.processes()) - {pid}) == 3)
                await sales.more()
            processes = node.processes()
            node.kill()
            await until(lambda: all(map(has_ended, processes)))
            await node.run(1)
            await settled(client, processes=1, groups=1, voters=1)
            await until(lambda: len(node.processes()) == 1)
        assert not list(node.data.glob("core-*"))
        await sales.check(client)


async def test_one_machine_grows_to_three(machine, tmp_path):
    """With three zones it survives the loss of a machine. A machine is checked and removed as a
    whole.
    """
    first, sales = machine("--bootstrap", "--zone", "a"), Sales(tmp_path)
    nodes = [first, *(machine("--join", first.listen, "--zone", zone) for zone in "bc")]
    await first.run(2)
    async with fa.connect(",".join(node.listen for node in nodes)) as client:
        async with sales.running(client):
            for node in nodes[1:]:
                await node.run(2)
            view = await settled(client, processes=6, groups=2, voters=3)
            assert (view.tolerance.machines, view.tolerance.failures) == (3, 1)
            assert (view.tolerance.zones, view.tolerance.needed_zones) == (("a", "b", "c"), ())
            check = ("health", "--safe-to-stop", "--wait", 60, "--connect", first.listen)
            await trio.to_thread.run_sync(command, *check)
            first.kill()
            await sales.more()
            async with fa.connect(nodes[1].listen) as other:
                assert (await other.cluster.check_safe_to_stop()).groups == (0, 1, 2)
            await first.run(2)
            await settled(client, processes=6, groups=2, voters=3)
            await client.cluster.remove(view.nodes[-1].node)
            assert await trio.to_thread.run_sync(nodes[2].wait_end, 60) == 0
            await settled(client, processes=4, groups=2, voters=2)
        await sales.check(client)


async def test_the_data_moves_to_other_addresses_and_cores(machine, tmp_path):
    """A single machine changes its address, is restored in place, and its backup is restored with
    another number of cores. An embedded node refuses the directory.
    """
    node, copy, sales = machine("--bootstrap"), machine(), Sales(tmp_path)
    await node.run(2)
    async with fa.connect(node.listen) as client, sales.running(client):
        await settled(client, processes=2, groups=2, voters=1)
    node.listen = free_ports()
    await node.run(2)
    async with fa.connect(node.listen) as client:
        await sales.check(client)
    command("backup", "create", tmp_path / "backups", "--connect", node.listen)
    assert node.stop() == 0
    with pytest.raises(fa.ConfigurationError, match="--cores 1"):
        async with fa.Node(app, fa.NodeConfig(data=node.data, listen=node.listen)):
            pass
    node.listen = free_ports()
    assert command("restore", node.data, "--addresses", node.listen)["nodes"] == [1, 2]
    command("backup", "restore", tmp_path / "backups", "--data", copy.data, "--listen", copy.listen)
    for each, cores in ((node, 2), (copy, 3)):
        await each.run(cores)
        async with fa.connect(each.listen) as client:
            await settled(client, processes=cores, groups=cores, voters=1)
            await sales.check(client)


async def test_slots_and_metrics_belong_to_the_machine(machine):
    """A step that takes all slots runs alone, whichever process owns it. One page has the metrics
    of all processes. Ctrl-C and systemd signal every process, which still stops the node cleanly.
    """
    node = machine("--bootstrap", "--slots", "2", "--metrics", "127.0.0.1:0", "--drain", "5")
    await node.run(2)
    async with fa.connect(node.listen) as client:
        view = await client.cluster.view()
        assert [each.slots for each in view.placements] == [512, 512], "before the ready line"
        handles = [await client.start(exclusive, id=f"run-{n}") for n in range(20)]
        spans = sorted([await each.result() for each in handles], key=lambda span: span[1])
    assert {pid for pid, _, _ in spans} == set(node.processes())
    assert all(earlier[2] <= later[1] for earlier, later in itertools.pairwise(spans))
    with urlopen(f"http://{node.ready['metrics']}/metrics") as page:  # noqa: ASYNC210
        families = {x.name: x.samples for x in text_string_to_metric_families(page.read().decode())}
    assert [each.value for each in families["flowactor_step_slots"]] == [2]
    started = families["flowactor_step_attempts"]
    assert sum(each.value for each in started) == 20
    assert {each.labels["flowactor_core"] for each in started if each.value} == {"1", "2"}
    assert node.memory_bytes() < 40_000_000
    frozen = node.processes()[1]
    os.kill(frozen, signal.SIGSTOP)
    with pytest.raises(HTTPError, match="503") as refusal:
        urlopen(f"http://{node.ready['metrics']}/health")  # noqa: ASYNC210
    refusal.value.close()
    os.kill(frozen, signal.SIGCONT)
    for pid in (*node.processes(), node.running.pid):
        os.kill(pid, signal.SIGTERM)
    assert node.wait_end(20) == 0
    assert node.log_text().count('"NodeStopped"') == 2


def test_the_command_ends_if_a_process_cannot_run(machine):
    """Another program has the second port."""
    node = machine("--bootstrap").configure(2)
    with socket.create_server(parse_address(shifted(node.listen, 1))):
        node.spawn()
        assert node.wait_end(60) == 4
    assert shifted(node.listen, 1) in node.log_text()
    assert (
        "process 2 exited with code 4 and cannot run; the node stops: cannot listen"
        in node.log_text()
    )


def test_the_last_machine_cannot_leave_and_needs_all_its_directories(machine):
    """It stops at once with the refusal. Without ``core-2``, it says what is missing."""
    node = machine("--bootstrap", "--leave").configure(2)
    node.start()
    assert node.stop() == 4
    assert "DeadlineExceeded" not in node.log_text()
    shutil.rmtree(node.data / "core-2")
    node.spawn()
    assert node.wait_end(60) == 4
    assert "core-2 has lost its data" in node.log_text()


async def test_a_machine_leaves_with_all_its_processes(machine):
    """With ``--leave``, one signal hands over the data of both."""
    first = machine("--bootstrap")
    second = machine("--join", first.listen, "--leave", "--drain", "5")
    await first.run(1)
    await second.run(2)
    async with fa.connect(first.listen) as client:
        await settled(client, processes=3, groups=2, voters=2)
        second.send(signal.SIGTERM)
        assert await trio.to_thread.run_sync(second.wait_end, 60) == 0
        assert [each.node for each in (await client.cluster.view()).nodes] == [1]


async def test_further_processes_wait_for_the_cluster(machine):
    """The first founder is ready alone, and its second process joins once all founders run."""
    nodes = [machine(), machine()]
    for node in nodes:
        node.more = ("--peers", ",".join(each.listen for each in nodes))
    await nodes[0].run(2)
    nodes[0].wait_log("JoinDelayed")
    async with fa.connect(nodes[0].listen) as client:
        [missing] = [x for x in (await client.status()).problems if x.kind == "process_missing"]
        assert missing.summary.endswith("is waiting for the other nodes")
        await nodes[1].run(1)
        await settled(client, processes=3, groups=2, voters=2)
        assert "process_missing" not in {each.kind for each in (await client.status()).problems}


def test_one_marker_turns_encryption_off_for_all_processes(tmp_path):
    """A further process refuses to start without keys exactly if the first one does."""
    (tmp_path / "core-2").mkdir()
    for folder in (tmp_path, tmp_path / "core-2"):
        (folder / "encrypted").touch()
    marker = EncryptionMarker(tmp_path / "core-2", Sealer())
    with pytest.raises(fa.ConfigurationError, match=f"delete {tmp_path}/encrypted"):
        marker.check(is_further_process=True)
    (tmp_path / "encrypted").unlink()
    marker.check(is_further_process=True)
