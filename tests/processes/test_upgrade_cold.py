"""A cluster of any release is upgraded by stopping it, and starting today's version in its place.

Nodes, clients and workers from before the previous release are refused with advice.
"""

import signal
from contextlib import suppress

import pytest

import flowactor as fa
from flowactor.limits import LEVEL, OLDEST_LEVEL, OLDEST_RELEASE
from tests.processes.cluster import Cluster
from tests.processes.errands import Errand
from tests.processes.nodes import NodeProcess
from tests.processes.outside import FOLDER
from tests.processes.upgrading import (
    Upgrade,
    account,
    account_additions,
    upgrade_of,
)
from tests.processes.versions import versions
from tests.released.releases import RELEASES, UNSUPPORTED

pytestmark = [pytest.mark.processes, pytest.mark.long]

FACTS_BEFORE = 80
"""The old cluster is killed once it has acknowledged this much."""
RESTART_ALL = "stop all nodes, and start the new version on the same data directories"


@pytest.mark.parametrize("release", RELEASES)
async def test_two_nodes_of_a_killed_cluster_have_everything(tmp_path, starter, release):
    """Nothing acknowledged is lost or repeated. The third node agrees when it returns."""
    with (
        versions(tmp_path / "released", release) as (old, new),
        upgrade_of(tmp_path, starter, (old, new)) as upgrade,
    ):
        cluster = upgrade.cluster
        facts = await kill_under_load(upgrade, old, new)
        lost = 1 + [*RELEASES].index(release) % 3
        others = [number for number in cluster.nodes if number != lost]
        for node in cluster.nodes.values():
            node.starter = new.node
        cluster.start(*others)
        upgrade.clients[new.name].start()
        await upgrade.until("two nodes work", lambda: upgrade.has_gone_on({new.name: []}))
        assert upgrade.digests().replicas(OLDEST_LEVEL) >= {(1, number) for number in others}
        async with cluster.client(*others) as client:
            facts += await end_the_last_run(client, facts)
            await account(cluster, client, facts, len(facts))

        cluster.start(lost)
        since = await upgrade.work_at(LEVEL, new)
        upgrade.finish()
        await cluster.settle()
        later = upgrade.facts()[new.name]
        async with cluster.client(lost) as client:
            await account(cluster, client, later, len(since[new.name]))
            # The old client may have been killed in the middle of an addition.
            await account_additions(client, [*facts, "maybe", *later])
        assert upgrade.digests().differing() == []


async def kill_under_load(upgrade, old, new):
    """Run the old version with its own client, and kill it all. Returns the client's facts."""
    later_client = upgrade.clients.pop(new.name)
    upgrade.start(old)
    await upgrade.until("it has work", lambda: len(upgrade.facts()[old.name]) >= FACTS_BEFORE)
    upgrade.cluster.end(signal.SIGKILL)
    upgrade.clients[old.name].stop(signal.SIGKILL)
    facts = upgrade.facts()[old.name]
    upgrade.clients = {new.name: later_client}
    return facts


async def end_the_last_run(client, facts):
    """End the run that the killed client was working on. Returns the further facts."""
    run_id = [fact.split()[1] for fact in facts if fact.startswith("started")][-1]
    run = client.get_handle(run_id)
    if run_id.endswith("-cancelled"):
        with suppress(fa.AlreadyClosed):
            await run.cancel()
        return [f"cancelled {run_id}"]
    if run_id.endswith("-terminated"):
        with suppress(fa.AlreadyClosed):
            await run.terminate()
        return [f"terminated {run_id}"]
    with suppress(fa.AlreadyClosed):
        await run.signal(Errand.say, "last")
        return [f"told {run_id} last"]
    return []


@pytest.mark.parametrize("release", [UNSUPPORTED[1], UNSUPPORTED[-1]])
async def test_a_mistaken_rolling_restart_is_refused_and_can_be_undone(tmp_path, starter, release):
    """The upgraded node and a new client say what to do. The node can then go back."""
    with (
        versions(tmp_path / "released", release) as (old, new),
        upgrade_of(tmp_path, starter, [old]) as upgrade,
    ):
        cluster = upgrade.cluster
        upgrade.start(old)
        await upgrade.until("it has work", lambda: upgrade.has_gone_on({old.name: []}))
        code, _, errors = new.run(tmp_path, "status", "--connect", cluster.addresses[2])
        assert code != 0
        assert RESTART_ALL in " ".join(errors.split())

        upgrade.finish()  # the client would also be refused by the upgraded node
        node = cluster.nodes[1]
        node.stop(signal.SIGTERM)
        node.starter = new.node
        node.spawn()
        await upgrade.until("the node says what to do", lambda: RESTART_ALL in node.log_text())
        node.stop(signal.SIGKILL)
        node.starter = old.node
        cluster.start()
        run_id = f"{old.name}-0"
        assert old.run(tmp_path, "result", run_id, "--connect", cluster.addresses[1])[0] == 0


@pytest.mark.parametrize("release", [UNSUPPORTED[0], UNSUPPORTED[-1]])
async def test_old_clients_and_workers_are_told_to_upgrade(tmp_path, starter, release):
    """Both print the reason that the node gives them."""
    advice = f"older than {OLDEST_RELEASE}, which the node does not support: install"
    with versions(tmp_path / "released", release) as (old, new):
        cluster = Cluster(tmp_path, starter, size=1)
        upgrade = Upgrade(tmp_path, cluster, {})
        options = ["--connect", cluster.addresses[1], "--app", "tests.processes.labelled:APP"]
        worker = NodeProcess(
            options,
            tmp_path / "worker.log",
            environment={FOLDER: str(tmp_path)},
            starter=old.worker,
        )
        try:
            upgrade.start(new)
            code, _, errors = old.run(tmp_path, "status", *options[:2])
            assert code != 0
            assert advice in " ".join(errors.split())
            if release != UNSUPPORTED[0]:  # the first release has no workers
                worker.spawn()
                await upgrade.until("the worker is told", lambda: advice in worker.log_text())
        finally:
            worker.close()
            cluster.close()
