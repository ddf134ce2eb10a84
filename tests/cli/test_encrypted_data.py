"""The commands and helpers that read exports and backups of nodes with keys."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

import flowactor as fa
from flowactor.cli import options
from flowactor.cli.exit_codes import Exit
from flowactor.security import Role
from flowactor.security.key_file import change_ring
from flowactor.security.keys import KeyRing, Keys
from flowactor.testing.deployment import check_deployment
from flowactor.testing.replay import assert_replays
from tests.features.sealing import vaults
from tests.processes.outside import moment

SECRET = "4111-SECRET"
RING = KeyRing(b"h" * 32).add("k1", b"1" * 32).use("k1")


@fa.step
async def repeat_card(card: str) -> str:
    await trio.lowlevel.checkpoint()
    return card * 1000


@fa.workflow
async def keep_card(card: str) -> None:
    await repeat_card(card)
    await fa.sleep(1e6)


app = fa.App([keep_card], loop="trio")


@pytest.fixture
def keys(tmp_path):
    change_ring(tmp_path / "keys", lambda _: RING)
    return tmp_path / "keys"


async def waiting_run(client):
    run = await client.start(keep_card, SECRET, id="card")
    with trio.fail_after(60):
        while not (await run.describe()).timers:
            await moment(0.02)
    return run


@pytest.mark.long
async def test_replay_and_check(tmp_path, keys, command, fixed_hash_seed):
    """An export stays encrypted. Replays work with the keys, and ask for them otherwise."""
    async with fa.local_cluster(app, data=tmp_path, size=1, keys=keys) as [node]:
        history = await (await waiting_run(node.client)).export()
        assert (await check_deployment(app, node.client, keys=keys)).is_safe
        with pytest.raises(fa.KeyMissing, match=r"k1.*--keys"):
            await check_deployment(app, node.client)
    assert SECRET not in repr(history.rows)
    assert_replays(app, history, keys=keys)
    (tmp_path / "card").write_bytes(history.to_bytes())
    replay = ("replay", str(tmp_path / "card"), "--app", f"{__name__}:app")
    assert command.json(*replay, "--keys", str(keys))["agrees"]
    [result] = command.json(*replay, code=1)["results"]
    assert (result["replay"], "--keys" in result["problem"]) == ("unreadable", True)


@pytest.mark.long
async def test_compressed_exports_need_no_keys(tmp_path):
    """A history with compressed values replays without further options."""
    async with fa.local_cluster(app, data=tmp_path, size=1, compress=True) as [node]:
        history = await (await waiting_run(node.client)).export()
    assert len(history.to_bytes()) < 1000 * len(SECRET)
    assert_replays(app, history)


@pytest.mark.long
async def test_backups_name_their_keys(tmp_path, keys, command):
    """A backup lists the keys that its values need, and is verified and restored without them."""
    store = str(tmp_path / "backups")
    async with fa.local_cluster(app, data=tmp_path, size=1, keys=keys) as [node]:
        run = await waiting_run(node.client)
        change_ring(keys, lambda ring: ring.add("k2", b"2" * 32).use("k2"))
        with trio.fail_after(60):
            while (await node.client.status()).keys.nodes[0].in_use != "k2":
                await moment(0.1)
        await node.client.variable("limit", str).set(SECRET)
        assert (await node.client.backup(store)).keys == ("k1", "k2")
        await run.terminate()
        await run.delete()
        with trio.fail_after(60):  # the run's rows are deleted in the background
            while (await node.client.backup(store)).keys != ("k2",):
                await moment(0.5)
    first, *_, last = command.json("backup", "list", store)["backups"]
    assert (first["keys"], last["keys"]) == (["k1", "k2"], ["k2"])
    assert "the key k2" in command("backup", "verify", store, "--keys", str(keys)).stdout
    change_ring(keys, lambda _: RING)
    refused = command("backup", "verify", store, "--keys", str(keys))
    assert (refused.exit_code, "key k2" in refused.stderr) == (1, True)
    change_ring(keys, lambda ring: ring.add("k2", b"3" * 32))
    refused = command("backup", "verify", store, "--keys", str(keys))
    assert (refused.exit_code, "a different key with that id" in refused.stderr) == (1, True)
    assert command("backup", "verify", store).exit_code == 0
    assert "--keys" in command("backup", "restore", store, "--data", str(tmp_path / "new")).stdout


@asynccontextmanager
async def connect_as_reader(*arguments, **keywords):
    async with fa.connect(*arguments, **keywords) as client:
        yield vaults.client_with(Role.READER, SimpleNamespace(client=client))


@pytest.mark.long
@pytest.mark.parametrize("error", ["Forbidden", "KeyMissing"])
def test_a_placeholder_is_not_printed_as_a_result(tmp_path, make_commands, monkeypatch, error):
    """Commands that print a result fail if the caller may not read it, or its key is missing."""
    keys = Keys(vaults.K1)
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([vaults.SealedChild]), config, fa.World(keys=keys)) as node:
        command = make_commands(node.address)
        start = ("start", "SealedChild", f'["{SECRET}"]', "--id", "card", "--wait")
        assert command.json(*start)["result"] == SECRET
        if error == "Forbidden":
            monkeypatch.setattr(options, "connect", connect_as_reader)
        else:
            keys.ring = vaults.ONLY_K2
        for arguments in (("result", "card"), start):
            printed = command(*arguments)
            assert (printed.exit_code, printed.stdout) == (Exit.REFUSED, "")
            assert error in str(command.json(*arguments, code=Exit.REFUSED))


@pytest.mark.long
def test_a_script_without_its_key_is_not_told_to_start_over(tmp_path, keys):
    """``fa.run`` names the missing key, instead of advising to delete the run's data."""
    config = fa.NodeConfig(data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, keys=keys)
    with fa.sync.Node(app, config) as node:
        node.client.start(keep_card, SECRET, id="card")
    change_ring(tmp_path / "other", lambda _: vaults.ONLY_K2)
    with pytest.raises(fa.KeyMissing, match=r"key k1.*keys import`$") as raised:
        fa.run(keep_card, SECRET, id="card", data=config.data, keys=tmp_path / "other")
    assert raised.value.key_id == "k1"


@fa.workflow
async def name_own_run(card: str) -> str:
    await fa.sleep(0)
    return fa.workflow_info().workflow_id


@pytest.mark.long
def test_the_default_id_of_a_script_confirms_no_guess(tmp_path, keys):
    """With keys, the id has a keyed hash, except for a run that began before there were keys."""
    plain = fa.run(name_own_run, SECRET, data=tmp_path / "old")
    assert fa.run(name_own_run, SECRET, data=tmp_path / "old", keys=keys) == plain
    keyed = fa.run(name_own_run, SECRET, data=tmp_path / "new", keys=keys)
    assert keyed != plain
    change_ring(keys, lambda ring: ring.add("k2", b"2" * 32).use("k2"))
    assert fa.run(name_own_run, SECRET, data=tmp_path / "new", keys=keys) == keyed
    with pytest.raises(fa.ConfigurationError, match="keys="):
        fa.run(name_own_run, SECRET, data=tmp_path / "new")
