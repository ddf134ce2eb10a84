"""A node that would store plain values cannot enter a cluster that encrypts by mistake."""

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.security.keys import KeyRing, Keys
from tests.cluster.harness import Cluster, Member
from tests.features.sealing.vaults import (
    APP,
    K1,
    SECRET,
    SealedChild,
    SealedWait,
    files_with_secret,
)

UNUSED = evolve(K1, active=None)
UNRELATED = KeyRing(b"x" * 32).add("k1", b"x" * 32).use("k1")
MISTAKES = [
    (None, "pass the key file with --keys"),
    (UNUSED, "flowactor keys use"),
    (UNRELATED, "created separately"),
]


async def restart(c, ring, number=1):
    """Restart a node with these keys, and return the error that stops it, if any."""
    if number in c.running:
        await c.stop(number)
    c.members[number].keys = ring and Keys(ring)
    await c.start(number)
    return c.members[number].failure


async def test_a_restart_needs_the_keys(nodes, autojump_clock):
    """The node refuses to start until it gets a key in use, or the operator deletes the marker."""
    async with nodes(app=APP, ring=K1) as c:
        marker = c.members[1].data / "encrypted"
        await c.client(1).start(SealedWait.run, SECRET, id="w")
        for ring, advice in MISTAKES[:2]:
            error = await restart(c, ring)
            assert isinstance(error, fa.ConfigurationError)
            assert advice in str(error)
            assert f"delete {marker}" in str(error)
        marker.unlink()
        assert await restart(c, UNUSED) is None
        run = c.client(1).get_handle("w")
        await run.signal(SealedWait.add, "")
        assert await run.result() == [SECRET, ""]
        assert await restart(c, None) is None
        with pytest.raises(fa.KeyMissing, match="key k1") as raised:
            await c.client(1).start(SealedWait.run, SECRET, id="w")
        assert not raised.value.outcome_unknown


@pytest.mark.long
async def test_turning_encryption_on_and_off(nodes, tmp_path, autojump_clock):
    """Both work with rolling restarts, and an open run keeps all its values."""
    async with nodes(2, app=APP) as c:
        await c.client(1).start(SealedWait.run, "before", id="w")
        for ring in (UNUSED, None, UNUSED):  # until a key is in use, the operator can go back
            for number in c.members:
                assert await restart(c, ring, number) is None
        for member in c.members.values():
            member.keys.ring = K1
        await c.client(2).get_handle("w").signal(SealedWait.add, SECRET)
        await trio.sleep(2)
        assert files_with_secret(tmp_path) == []
        for number, member in c.members.items():
            assert "--keys" in str(await restart(c, None, number))
            (member.data / "encrypted").unlink()
            assert await restart(c, UNUSED, number) is None
        run = c.client(1).get_handle("w")
        await run.signal(SealedWait.add, "")
        assert await run.result() == ["before", SECRET, ""]


@pytest.mark.long
async def test_a_joining_node_needs_the_keys(nodes, tmp_path, autojump_clock):
    """It is refused before the cluster admits it, and joins once it has the keys."""
    async with nodes(app=APP, ring=K1) as c:
        c.members[2] = Member(2, APP, tmp_path, seed=c.members[1].address)
        for ring, advice in MISTAKES:
            assert advice in str(await restart(c, ring, 2))
        assert len((await c.client(1).status()).nodes) == 1
        assert await restart(c, K1, 2) is None
        assert await c.client(2).execute(SealedChild.run, SECRET) == SECRET


@pytest.mark.long
async def test_a_founding_node_needs_the_keys(tmp_path, autojump_clock):
    """The others wait for it, however often it is started without them."""
    async with trio.open_nursery() as nursery:
        c = Cluster(nursery, tmp_path, APP, 3, ring=K1)
        await c.start(1, 3)
        for _ in range(2):
            await restart(c, None, 2)
            await c.until(lambda: c.members[2].failure)
            assert "pass the key file with --keys" in str(c.members[2].failure)
        await restart(c, K1, 2)
        await c.settle()
        await c.stop()


@pytest.mark.long
@pytest.mark.parametrize("how", ["running", "down", "cut off"])
async def test_a_member_without_the_key_stores_nothing(nodes, tmp_path, autojump_clock, how):
    """It still votes and answers reads, but gives up its runs and refuses values."""
    async with nodes(3, app=APP) as c:
        await c.client(3).start(SealedWait.run, "before", id="w")
        for number in (1, 2):
            await restart(c, UNUSED, number)
            await c.settle()
        if how == "down":
            await c.stop(3)
        elif how == "cut off":
            c.isolate(3)
        for number in (1, 2):
            c.members[number].keys.ring = K1
        await trio.sleep(3)
        if how == "down":
            await c.start(3)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(is_refused, c.client(3).variable("v", str).set, SECRET)
            nursery.start_soon(is_refused, c.client(3).get_handle("w").signal, "add", SECRET)
            await trio.sleep(1)
            c.heal()
        with pytest.raises(fa.Unavailable, match="until it has the cluster's key"):
            await c.client(3).start(SealedChild.run, SECRET)
        handles = [await c.client(1).start(SealedChild.run, SECRET) for _ in range(4)]
        await c.stop(2)
        assert [await each.result() for each in handles] == [SECRET] * 4
        run = c.client(1).get_handle("w")
        for text in (SECRET, ""):
            await run.signal(SealedWait.add, text)
        assert await run.result() == ["before", SECRET, ""]
        assert "--keys" in str(await restart(c, None, 3))
        assert await restart(c, K1, 3) is None
        assert await c.client(3).execute(SealedChild.run, SECRET) == SECRET
        assert files_with_secret(tmp_path) == []


async def is_refused(call, *args):
    with pytest.raises(fa.FlowactorError):
        await call(*args)


@pytest.mark.long
async def test_a_member_uses_the_key_of_the_others(nodes, tmp_path, autojump_clock):
    """Its file has the key, but `keys use` was not run on its machine."""
    async with nodes(2, app=APP, ring=UNUSED) as c:
        await restart(c, UNUSED, 2)
        c.members[1].keys.ring = K1
        await trio.sleep(3)
        assert await c.client(2).execute(SealedChild.run, SECRET) == SECRET
        assert files_with_secret(tmp_path) == []


@pytest.mark.long
@pytest.mark.parametrize("was_down", [False, True])
async def test_members_remember_who_encrypts(nodes, tmp_path, autojump_clock, was_down):
    """They restart while the only member with a key in use is down. One may never have met it."""
    async with nodes(3, app=APP, ring=UNUSED) as c:
        for number in (2, 3):
            await restart(c, UNUSED, number)
            await c.settle()
        if was_down:
            await c.stop(3)
        c.members[1].keys.ring = K1
        await trio.sleep(3)
        await c.stop()
        for number in (2, 3):
            await c.start(number)
        for number in (2, 3):
            assert await c.client(number).execute(SealedChild.run, SECRET) == SECRET
        assert files_with_secret(tmp_path) == []
