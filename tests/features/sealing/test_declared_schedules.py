"""The schedules that an app declares are encrypted, and follow a rotation of the keys."""

import pytest
import trio

import flowactor as fa
from flowactor.cluster.controller import NodeController
from flowactor.cluster.group.findings import findings_of
from flowactor.codec import records
from flowactor.codec.sealing import key_id_of, key_ids_in
from flowactor.levels import SEALED_SCHEDULES
from flowactor.observability.events import DeclarationIgnored
from flowactor.placement.operations import ChooseSecret
from flowactor.protocol.findings import Cause
from flowactor.security.keys import Keys
from tests.features.sealing.key_rings import give
from tests.features.sealing.vaults import K1, K2, SECRET, SealedChild, files_with_secret

pytestmark = pytest.mark.long


def app_with(*names, every=10, release=0):
    call = fa.call(SealedChild.run, SECRET)
    schedules = [fa.Schedule(name, call, every=every) for name in names]
    return fa.App([SealedChild], schedules=schedules, release=release)


def declarations(c):
    return c.node(1).group.machine.declarations


def keys_in_force(c):
    return [key_id_of(each.arguments) for _, each in sorted(declarations(c).known.items())]


def ignored(c):
    """The declarations that the status reports as ignored."""
    group = c.node(1).group
    findings = findings_of(group.machine, 0, group.sealer)
    return [each.name for each in findings if each.cause is Cause.IGNORED]


async def restart(c, app):
    await c.stop()
    await c.start(app=app)
    await trio.sleep(5)


async def test_a_declared_schedule_runs_and_is_in_no_file(nodes, tmp_path, autojump_clock):
    """Each node's report has other bytes, which does not count as an edit. A real edit does."""
    async with nodes(3, app=app_with("report"), ring=K1) as c:
        await trio.sleep(25)
        assert (await c.client(1).schedules.describe("report")).started >= 2
        await restart(c, app_with("report"))
        assert not c.seen(DeclarationIgnored)
        assert not ignored(c)
        await restart(c, app_with("report", every=20))
        assert (await c.client(1).schedules.describe("report")).schedule.every == 20
    assert files_with_secret(tmp_path) == []


async def test_a_new_cluster_declares_nothing_before_its_level_has_risen(
    nodes, tmp_path, autojump_clock, monkeypatch
):
    """Its groups stay a level lower until the secret is stored, which can take a while."""
    propose, stored_at = NodeController._propose, trio.current_time() + 5

    def propose_late(controller, operation):
        if not isinstance(operation, ChooseSecret) or trio.current_time() >= stored_at:
            propose(controller, operation)

    monkeypatch.setattr(NodeController, "_propose", propose_late)
    async with nodes(1, app=app_with("report"), ring=K1) as c:
        await trio.sleep(30)
        assert (await c.client(1).schedules.describe("report")).started >= 2
    assert files_with_secret(tmp_path) == []


async def test_declarations_keep_no_old_key_needed(nodes, autojump_clock):
    """That includes a schedule which no app has any more, and needs no restart."""
    async with nodes(app=app_with("dropped", "kept", every=86_400), ring=K1) as c:
        await trio.sleep(5)  # until the group has both declarations
        await restart(c, app_with("kept", every=86_400, release=1))
        assert keys_in_force(c) == ["k1", "k1"]
        give(c, K2)
        await trio.sleep(5)
        assert keys_in_force(c) == ["k2", "k2"]
        assert key_ids_in(records.encode(declarations(c).apps[1])) == {"k2"}


async def test_an_upgrade_encrypts_a_schedule_and_keeps_an_operators_change(nodes, autojump_clock):
    """Below the level, it is declared in plain text, because older nodes read it without keys."""
    app = app_with("report")
    async with nodes(app=app, ring=K1, level=SEALED_SCHEDULES - 1) as c:
        await c.client(1).schedules.put(app_with("report", every=77).schedules[0])
        assert keys_in_force(c) == [""]
        c.members[1].level = SEALED_SCHEDULES
        await restart(c, app)
        assert keys_in_force(c) == ["k1"]
        assert (await c.client(1).schedules.describe("report")).schedule.every == 77


async def test_a_revision_confirms_no_guess_of_the_arguments(nodes, tmp_path, autojump_clock):
    """Anybody could compute the plain hash from a guessed call."""
    app = app_with("report")
    async with nodes(app=app, ring=K1):
        await trio.sleep(5)
    guess = app.declarations[0].revision.encode()
    assert not [x for x in tmp_path.rglob("*") if x.is_file() and guess in x.read_bytes()]


async def test_new_keys_also_cover_the_revision_of_a_removed_schedule(nodes, autojump_clock):
    """Neither they nor a rotation count as an edit."""
    first = app_with("dropped", "kept")
    async with nodes(app=first) as c:
        await trio.sleep(5)
        await c.client(1).schedules.put(app_with("kept", every=77).schedules[0])
        c.members[1].keys = Keys(K1)
        await restart(c, app_with("kept"))
        revisions = [each.revision for each in declarations(c).known.values()]
        assert not {each.revision for each in first.declarations}.intersection(revisions)
        give(c, K2)
        await trio.sleep(5)
        assert keys_in_force(c) == ["k2", "k2"]
        assert [each.revision for each in declarations(c).known.values()] == revisions
        assert (await c.client(1).schedules.describe("kept")).schedule.every == 77
