"""Nodes of the previous release and of today in one cluster, and what they say to each other."""

import re
import shlex
import signal

import pytest

from flowactor.limits import LEVEL, OLDEST_LEVEL, SLOTS
from tests.processes.cluster import Cluster
from tests.processes.flows import expected_total
from tests.processes.outside import FOLDER
from tests.processes.upgrading import (
    MISSED_ENTRIES,
    Upgrade,
    account,
    account_additions,
    upgrade_of,
)
from tests.processes.versions import versions
from tests.released.releases import UNSUPPORTED
from tests.waiting import until_async

pytestmark = pytest.mark.processes

HOW = (signal.SIGKILL, signal.SIGTERM, signal.SIGKILL)
"""How each node ends to be upgraded."""
THEN = (signal.SIGTERM, signal.SIGKILL, signal.SIGTERM)
"""How it ends once more."""
NOTHING = {"released": [], "today": []}
"""The facts of the clients before they start."""


@pytest.fixture(scope="module")
def both(tmp_path_factory):
    """The released version, and today's."""
    with versions(tmp_path_factory.mktemp("released")) as pair:
        yield pair


@pytest.fixture
def upgrade(tmp_path, both, starter):
    """A cluster, and a client of each version; nothing has been started."""
    with upgrade_of(tmp_path, starter, both) as upgrade:
        yield upgrade


@pytest.mark.long
async def test_an_upgrade_under_load(upgrade, both):
    """Nodes change their version one after another, one of them there and back again."""
    old, new = both
    cluster = upgrade.cluster
    upgrade.start(old)
    leader = await cluster.leader()
    first, second = (number for number in cluster.nodes if number != leader)
    await upgrade.restart(first, new, signal.SIGKILL)
    await upgrade.lead(first)
    await upgrade.restart(leader, new, signal.SIGTERM)
    await upgrade.restart(first, old, signal.SIGTERM)
    await upgrade.restart(first, new, signal.SIGKILL)
    await upgrade.restart(second, new, signal.SIGTERM)
    await risen(upgrade, both)


@pytest.mark.long
@pytest.mark.parametrize("leader_first", [False, True])
async def test_a_whole_upgrade(upgrade, both, leader_first):
    """Each node is stopped once and killed once, with two groups and slots on their way between
    them. An old node leads as long as there is one, or a new one as soon as there is.
    """
    old, new = both
    cluster = upgrade.cluster
    upgrade.start(old)
    async with cluster.client() as client:
        second = await client.cluster.create(cluster.nodes)
    leader = await cluster.leader()
    order = sorted(cluster.nodes, key=lambda number: (number == leader) != leader_first)
    for number, how, then in zip(order, HOW, THEN, strict=True):
        if number == order[-1]:
            await upgrade.restart(order[0], old, signal.SIGTERM, missing=MISSED_ENTRIES)
            await upgrade.restart(order[0], new, signal.SIGKILL)
        await upgrade.move(range(0, SLOTS, 3), second)
        await upgrade.restart(number, new, how, missing=MISSED_ENTRIES)
        await upgrade.move(range(0, SLOTS, 3), 1)
        await upgrade.restart(number, new, then)
        await upgrade.lead(number if leader_first else order[-1])
    await risen(upgrade, both)
    logs = [node.log_text() for node in cluster.nodes.values()]
    assert any("SnapshotInstalled(group=1" in log for log in logs), "states were sent, too"


@pytest.mark.long
async def test_going_back_while_the_level_is_held(upgrade, both):
    """All nodes are upgraded under load, all go back, and all are upgraded again."""
    old, new = both
    cluster = upgrade.cluster
    upgrade.start(old)
    async with cluster.client() as client:
        assert await client.cluster.hold_level()
    for version in (new, old, new):
        for number, how in zip(cluster.nodes, HOW, strict=True):
            await upgrade.restart(number, version, how)
    assert not upgrade.digests().replicas(LEVEL)
    async with cluster.client() as client:
        assert await client.cluster.release_level()
    await risen(upgrade, both)


@pytest.mark.long
async def test_a_hold_below_the_oldest_level_ends_there(upgrade, both, tmp_path):
    """The previous release is held at the level of the release before it. The first upgraded node
    raises the runs to ``OLDEST_LEVEL``, and can still go back.
    """
    old, new = both
    cluster = upgrade.cluster
    with versions(tmp_path / "older", UNSUPPORTED[-1]) as (older, _):
        for node in cluster.nodes.values():
            node.starter = older.node
        cluster.start()
        hold = ("level", "hold", "--connect", cluster.addresses[1])
        await upgrade.until("the level is held", lambda: older.run(tmp_path, *hold)[0] == 0)
        cluster.end(signal.SIGTERM)
    upgrade.start(old)
    await upgrade.until("work at the held level", lambda: upgrade.has_gone_on(NOTHING))
    assert not upgrade.digests().replicas(OLDEST_LEVEL)
    await upgrade.lead(3)
    await upgrade.restart(1, new, signal.SIGKILL)
    await upgrade.work_at(OLDEST_LEVEL, new)
    await upgrade.restart(1, old, signal.SIGTERM)
    for number, how in zip(cluster.nodes, HOW, strict=True):
        await upgrade.restart(number, new, how)
    async with cluster.client() as client:
        with cluster.awaiting("the oldest level"):  # the last node has yet to announce its own
            view = await until_async(client.cluster.view, accepts=lambda x: x.level >= OLDEST_LEVEL)
        assert (view.level, view.level_held) == (OLDEST_LEVEL, True)
        assert await client.cluster.release_level()
    await risen(upgrade, both)


async def risen(upgrade, both):
    """All groups rise, and all that was acknowledged on the way is there."""
    old, new = both
    since = await upgrade.work_at(LEVEL, new)
    upgrade.finish()
    await upgrade.cluster.settle()
    digests, facts = upgrade.digests(), upgrade.facts()
    assert digests.differing() == []
    assert digests.compared(OLDEST_LEVEL, old.name, new.name) > 20
    async with upgrade.cluster.client() as client:
        for name, said in facts.items():
            await account(upgrade.cluster, client, said, len(since[name]))
        await account_additions(client, [fact for said in facts.values() for fact in said])


# -- refusals and command lines --------------------------------------------------------------------


@pytest.fixture
async def alone(tmp_path, both, starter):
    """A node of today's version that is its whole cluster, as soon as its groups have risen."""
    cluster = Cluster(tmp_path, starter, size=1)
    upgrade = Upgrade(tmp_path, cluster, {})
    try:
        upgrade.start(both[1])
        await upgrade.until("it has risen", lambda: upgrade.digests().replicas(LEVEL))
        yield cluster.nodes[1]
    finally:
        cluster.close()


@pytest.mark.long
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
async def test_the_released_version_refuses_a_risen_directory(alone, both, refused, how):
    """It would go on with rules that hold no more. Today's version finds the directory unharmed."""
    alone.stop(how)
    refusal = refused(*alone.options, starter=both[0].warm)
    assert re.search(f"error: .*level {LEVEL}.*install|error: .*no record has", refusal.stderr)
    alone.start()


@pytest.mark.long
async def test_a_risen_cluster_lets_no_released_version_join(
    alone, both, refused, free_address, tmp_path
):
    """It says which level is wanted."""
    seed = alone.ready["address"]
    options = ("--listen", free_address, "--join", seed, "--data", str(tmp_path / "late"))
    refusal = refused(*options, starter=both[0].warm)
    assert (
        f"at feature level {LEVEL}, but this node supports only {OLDEST_LEVEL}: upgrade it first"
        in refusal.line()
    )


SESSION = {
    """start Concat '["one", "two"]' --id short --wait""": '"result": "onetwo"',
    "start Journey '[2, [1]]' --id long": '"created": true',
    "signal long permit 2": '"changed": true',
    "result long": f'"result": {expected_total(2)}',
    "start Journey '[2, [1]]' --id stuck": '"created": true',
    "cancel stuck --reason enough": '"changed": true',
    "result stuck": '"reason": "enough"',
    "start Journey '[2, [1]]' --id ended": '"created": true',
    "terminate ended": '"changed": true',
    "show ended": '"status": "terminated"',
    "list --status completed": '"total": 2',
    "events long --limit 1": '"event": "started"',
    "status": '"runs_open": 0',
    "members list": '"state": "member"',
    "groups list": '"moves": []',
}
"""Commands of a client, with something that each must say."""


@pytest.mark.long
@pytest.mark.parametrize("client", ["released", "today"])
async def test_command_lines_of_another_version(both, new_node, tmp_path, client):
    """The command line of either version works with a node of the other."""
    ours, theirs = both if client == "released" else reversed(both)
    node = new_node("--listen", "127.0.0.1:0", "--bootstrap", "--data", str(tmp_path / "data"))
    node.starter, node.environment = theirs.warm, {FOLDER: str(tmp_path)}
    node.start()
    where = ("--connect", node.address, "--json")
    for command, wanted in SESSION.items():
        code, said, errors = ours.run(tmp_path, *shlex.split(command), *where)
        assert code == (command == "result stuck"), f"{command}: {errors}"
        assert wanted in said, command
