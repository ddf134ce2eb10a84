"""The commands and helpers that read exports and backups of nodes with keys."""

import pytest
import trio

import flowactor as fa
from flowactor.security.key_file import change_ring
from flowactor.security.keys import KeyRing
from flowactor.testing.deployment import check_deployment
from flowactor.testing.replay import assert_replays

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
        while not (await run.describe()).timers:  # noqa: ASYNC110
            await trio.sleep(1)
    return run


@pytest.mark.long
async def test_replay_and_check(tmp_path, keys, command, fixed_hash_seed, autojump_clock):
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
async def test_compressed_exports_need_no_keys(tmp_path, autojump_clock):
    """A history with compressed values replays without further options."""
    async with fa.local_cluster(app, data=tmp_path, size=1, compress=True) as [node]:
        history = await (await waiting_run(node.client)).export()
    assert len(history.to_bytes()) < 1000 * len(SECRET)
    assert_replays(app, history)


@pytest.mark.long
async def test_backups_name_their_keys(tmp_path, keys, command, autojump_clock):
    """A backup lists the keys that its values need, and is verified and restored without them."""
    store = str(tmp_path / "backups")
    async with fa.local_cluster(app, data=tmp_path, size=1, keys=keys) as [node]:
        run = await waiting_run(node.client)
        change_ring(keys, lambda ring: ring.add("k2", b"2" * 32).use("k2"))
        await trio.sleep(5)
        await node.client.variable("limit", str).set(SECRET)
        assert (await node.client.backup(store)).keys == ("k1", "k2")
        await run.terminate()
        await run.delete()
        await trio.sleep(60)
        assert (await node.client.backup(store)).keys == ("k2",)
    listed = command.json("backup", "list", store)["backups"]
    assert [each["keys"] for each in listed] == [["k1", "k2"], ["k2"]]
    assert "the key k2" in command("backup", "verify", store, "--keys", str(keys)).stdout
    change_ring(keys, lambda _: RING)
    refused = command("backup", "verify", store, "--keys", str(keys))
    assert (refused.exit_code, "key k2" in refused.stderr) == (1, True)
    assert command("backup", "verify", store).exit_code == 0
    assert "--keys" in command("backup", "restore", store, "--data", str(tmp_path / "new")).stdout
