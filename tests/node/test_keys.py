"""What the status of a cluster says about the keys of its nodes."""

import pytest
import trio

import flowactor as fa
from flowactor.protocol.key_views import KeysView, NodeKeys
from flowactor.protocol.problems import problems_of_keys
from flowactor.security.key_file import change_ring
from flowactor.security.keys import KeyRing
from tests.processes.outside import moment

K1, K2 = ("k1", "11"), ("k2", "22")
GOOD = NodeKeys(1, "aa", (K1, K2), "k1")


@pytest.mark.parametrize(
    ("other", "kind", "summary"),
    [
        (NodeKeys(2), "keys_differ", "node 2 has no key file"),
        (NodeKeys(2, "bb", (K1, K2), "k1"), "keys_differ", "created separately"),
        (NodeKeys(2, "aa", (K1,), "k1"), "keys_differ", "the key k2 is missing on node 2"),
        (NodeKeys(2, "aa", (K1, ("k2", "99")), "k1"), "keys_differ", "different keys with the id"),
        (NodeKeys(2, "aa", (K1, K2), "k2"), "keys_differ", "k1 on node 1; k2 on node 2"),
        (NodeKeys(2, "aa", (K1, K2)), "not_encrypting", "node 2"),
        (NodeKeys(2, "aa", (K1, K2), "k1", ("k0",)), "key_missing", "the key k0"),
        (NodeKeys(2, "aa", (K1, K2), "k1", (), "gone"), "key_file", "node 2: gone"),
    ],
    ids=["none", "family", "lacks", "clash", "in use", "unused", "needed", "file"],
)
def test_problems(other, kind, summary):
    """Each way in which the keys of a node can be wrong is exactly one problem."""
    [problem] = problems_of_keys(KeysView((GOOD, other)))
    assert problem.kind == kind
    assert summary in problem.summary


@pytest.mark.long
async def test_status_follows_the_key_file(tmp_path):
    """The status lists each node's keys, and reports a lost file."""
    file, app = tmp_path / "keys", fa.App([])
    change_ring(file, lambda _: KeyRing(b"h" * 32).add("k1", b"1" * 32).use("k1"))

    async def status(nodes):
        with trio.fail_after(60):
            while not (view := await nodes[0].client.status()).keys or len(view.keys.nodes) < 2:
                await moment(0.05)
        return view.keys.nodes, [each for each in view.problems if "key" in each.kind]

    async with fa.local_cluster(app, data=tmp_path, size=2, keys=file) as nodes:
        keys, problems = await status(nodes)
        assert ([each.in_use for each in keys], problems) == (["k1", "k1"], [])
        file.unlink()
        keys, problems = await status(nodes)
        assert [each.in_use for each in keys] == ["k1", "k1"]
        assert "does not exist" in problems[0].summary


@pytest.mark.long
def test_processes_that_share_a_node_need_the_same_keys(tmp_path):
    """Whichever process holds the node, one with other key settings does not start."""
    file, other = tmp_path / "keys", tmp_path / "other"
    change_ring(file, lambda _: KeyRing(b"h" * 32).add("k1", b"1" * 32))
    change_ring(other, lambda _: KeyRing(b"x" * 32).add("k1", b"2" * 32).use("k1"))

    def process(keys):
        usual = {"listen": "127.0.0.1:0", "bootstrap": True, "shared": True}
        return fa.sync.Node(fa.App([]), fa.NodeConfig(data=tmp_path / "data", keys=keys, **usual))

    def refusal(keys):
        with pytest.raises(fa.ConfigurationError) as raised, process(keys):
            pass
        return str(raised.value)

    with process(None) as old, process(file) as new:
        assert "would be stored unencrypted" in refusal(other)
        old.stop()
        new.client.status()  # waits until it has taken over
        change_ring(file, lambda ring: ring.use("k1"))
        assert "no keys were given" in refusal(None)
        assert "created separately" in refusal(other)
        with process(file) as third:
            assert third.client.status().keys.nodes[0].in_use == "k1"
    assert "no keys were given" in refusal(None)


async def test_a_new_cluster_needs_a_key_in_use(tmp_path):
    """Somebody who forgets ``keys use`` would otherwise store plain values."""
    file = tmp_path / "keys"
    change_ring(file, lambda _: KeyRing(b"h" * 32).add("k1", b"1" * 32))
    config = fa.NodeConfig(data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, keys=file)
    with pytest.raises(fa.ConfigurationError, match=r"plain text: run `flowactor keys use"):
        async with fa.Node(fa.App([]), config):
            pass
    change_ring(file, lambda ring: ring.use("k1"))
    async with fa.Node(fa.App([]), config) as node:
        assert node.cluster_id
