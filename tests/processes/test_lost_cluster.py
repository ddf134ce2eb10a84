"""A cluster whose majority is lost, or whose directories are copies, goes on after ``restore``."""

import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.processes.cluster import assert_recorded_once
from tests.processes.flows import STEPS, Gated, Journey, expected_total, step_name

pytestmark = [pytest.mark.processes, pytest.mark.timeout(200)]


def data_of(cluster, number):
    options = cluster.nodes[number].options
    return Path(options[options.index("--data") + 1])


def restore(cluster, *numbers):
    """The command, as people give it; returns what it says."""
    folders = [str(data_of(cluster, number)) for number in numbers]
    command = [sys.executable, "-m", "flowactor", "restore", *folders]
    refused = subprocess.run([*command, folders[0]], capture_output=True, text=True, check=False)
    assert (refused.returncode, refused.stderr.count("\n")) == (4, 1)
    dry = subprocess.run([*command, "--dry-run"], capture_output=True, text=True, check=True)
    assert "VOTERS HERE" in dry.stdout
    said = subprocess.run([*command, "--json"], capture_output=True, text=True, check=True)
    return json.loads(said.stdout)


@pytest.mark.long
@pytest.mark.parametrize("left", [(1, 2), (3,)])
async def test_directories_are_lost(new_cluster, left):
    """Runs are in the middle when all nodes are killed, and only some directories are left. The
    same command lines start their nodes, and the runs end, with each step recorded once.
    """
    cluster = new_cluster
    await cluster.settle()
    names = [f"order-{number}" for number in cluster.nodes]
    async with cluster.clients() as clients:
        for name, client in zip(names, clients, strict=True):
            await client.start(Journey.run, STEPS, [], id=name)
    for name in names:
        await cluster.executed(name, step_name(4))
    cluster.end(signal.SIGKILL)
    for number in set(cluster.nodes).difference(left):
        shutil.rmtree(data_of(cluster, number))
    told = restore(cluster, *left)
    assert told["nodes"] == list(left)
    assert told["missing_nodes"] == sorted(set(cluster.nodes).difference(left))
    cluster.start(*left)
    async with cluster.client(*left) as client:
        assert (await client.status()).cluster == told["cluster"]
        for name in names:
            run = client.get_handle(name, result_type=int)
            with cluster.awaiting(f"the result of {name}"):
                assert await run.result() == expected_total(STEPS)
            await assert_recorded_once(cluster, run)
        for node in told["missing_nodes"]:
            assert not await client.cluster.remove(node)


@pytest.mark.long
async def test_backups_are_put_back(new_cluster, tmp_path):
    """Each node was stopped and copied in turn, while others went on. After ``restore`` the copies
    are the cluster as the last of them knew it.
    """
    cluster = new_cluster
    await cluster.settle()
    async with cluster.client() as client:
        await client.start(Gated.run, "gate", id="from-before")
    for number in cluster.nodes:
        cluster.end(signal.SIGTERM, number)
        shutil.copytree(data_of(cluster, number), tmp_path / f"backup-{number}")
        cluster.start(number)
        await cluster.settle()
        async with cluster.client() as client:
            await client.variable("backups", int).set(number)
    cluster.end(signal.SIGKILL)
    for number in cluster.nodes:
        shutil.rmtree(data_of(cluster, number))
        (tmp_path / f"backup-{number}").rename(data_of(cluster, number))
    restore(cluster, *cluster.nodes)
    await cluster.settle()
    async with cluster.client() as client:
        assert await client.variable("backups", int).get() == 2
        assert (await client.get_handle("from-before").describe()).status.value == "running"
