"""A cluster of the previous release is upgraded node by node while it takes orders."""

import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

import flowactor as fa
from flowactor.limits import LEVEL, OLDEST_LEVEL, OLDEST_RELEASE, SLOTS
from tests.processes.cluster import assert_recorded_once
from tests.processes.nodes import ROOT
from tests.processes.orders import QUEUE, RETRIED, Fulfil, Ledger, order_of, retry
from tests.processes.upgrading import MISSED_ENTRIES, PATIENCE_SECONDS, upgrade_of
from tests.processes.versions import versions

pytestmark = [pytest.mark.processes, pytest.mark.long]


@pytest.fixture(scope="module")
def both(tmp_path_factory):
    """The released version, and today's."""
    folder = tmp_path_factory.mktemp("released")
    with versions(folder, load="tests.processes.orders") as pair:
        yield pair


@pytest.mark.parametrize("leader_first", [False, True])
async def test_queues_actors_children_and_forks_survive(tmp_path, starter, both, leader_first):
    """Clients of both versions keep working, replicas agree, and no order is lost or doubled."""
    with upgrade_of(tmp_path, starter, both) as upgrade:
        facts = await upgrade_node_by_node(upgrade, both, leader_first)
        async with upgrade.cluster.client() as client:
            await account(upgrade.cluster, client, facts)
        assert upgrade.digests().differing() == []


@pytest.mark.timeout(600)
@pytest.mark.parametrize("leader_first", [False, True])
async def test_the_outbox_blobs_workers_and_checkpoints_survive(tmp_path, starter, leader_first):
    """Each committed start runs once, on workers of both versions, and keeps its checkpoint."""
    pytest.importorskip("sqlalchemy")
    with (
        versions(tmp_path / "released", load="tests.processes.shipments") as both,
        upgrade_of(tmp_path, starter, both) as upgrade,
    ):
        facts = await upgrade_node_by_node(upgrade, both, leader_first)
        shipments = sorted(shipment for _, shipment in facts)
        async with upgrade.cluster.client() as client:
            labels = {await client.get_handle(each).result(PATIENCE_SECONDS) for each in shipments}
            assert sorted(await client.get_actor("Depot", "main").query("content")) == shipments
        assert labels == {*(tmp_path / "numbers").read_text().splitlines()}
        with closing(sqlite3.connect(tmp_path / "shop.db")) as shop:
            assert sorted(each for (each,) in shop.execute("SELECT * FROM charges")) == shipments
        assert upgrade.digests().differing() == []


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("options", [[], ["--at-once"]], ids=["in stages", "at once"])
def test_an_upgraded_cluster_gets_cores_and_limits_for_each_key(tmp_path, options):
    """With encryption, workers, an outbox and backups, the soak's ledger has no wrong result."""
    pytest.importorskip("sqlalchemy")
    command = [sys.executable, ROOT / "benchmarks" / "bench_soak.py"]
    command += [f"--upgrade-from={OLDEST_RELEASE}", "--minutes=0.5", "--calm=6", *options]
    with subprocess.Popen(command, env=os.environ | {"TMPDIR": str(tmp_path)}) as soak:
        try:
            assert soak.wait() == 0
        finally:
            soak.terminate()  # it then ends its servers


async def upgrade_node_by_node(upgrade, both, leader_first):
    """Upgrade a cluster with two groups. Return the facts that its clients have noted."""
    (old, new), cluster = both, upgrade.cluster
    upgrade.start(old)
    async with cluster.client() as client:
        second = await client.cluster.create(cluster.nodes)
    await upgrade.move(range(0, SLOTS, 2), second)
    leader = await cluster.leader()
    order = sorted(cluster.nodes, key=lambda number: (number == leader) != leader_first)
    for number, how in zip(order, (signal.SIGKILL, signal.SIGTERM) * 2, strict=False):
        await upgrade.restart(number, new, how, missing=MISSED_ENTRIES)
        await upgrade.lead(number if leader_first else order[-1])
    await upgrade.work_at(LEVEL, new)
    upgrade.finish()
    await cluster.settle()
    assert upgrade.digests().compared(OLDEST_LEVEL, old.name, new.name) > 20
    return [fact.split() for said in upgrade.facts().values() for fact in said]


async def account(cluster, client, facts):
    """Finish the orders that either version left open or failed, and find each in the ledger."""
    orders = {order_id: order_of(order_id) for _, order_id in facts}
    for order_id, order in orders.items():
        run = client.get_handle(order_id, workflow=Fulfil.run)
        if ["held", order_id] in facts:
            await run.signal(Fulfil.release)
        if order.is_fragile:
            with pytest.raises(fa.WorkflowFailed, match=f"{order_id} is fragile"):
                await run.result(PATIENCE_SECONDS)
            if ["retried", order_id] not in facts:
                await retry(client, order_id)
            run = client.get_handle(order_id + RETRIED, workflow=Fulfil.run)
        assert await run.result(PATIENCE_SECONDS) == (order, sum(order.prices))
        if order.is_fragile:
            executed = {each.step for each in cluster.outside.executions(run.id)}
            assert not any(step.startswith("pack") for step in executed), "a fork keeps results"
        else:
            await assert_recorded_once(cluster, run)

    total, booked = await client.get_actor(Ledger, "sales").query(Ledger.content)
    assert sorted(booked) == sorted(orders)
    assert total == sum(sum(order.prices) for order in orders.values())
    assert (await client.queues.describe(QUEUE)).waiting == 0
