"""What the status of a cluster says about the keys of its nodes."""

import pytest
import trio

import flowactor as fa
from flowactor.cluster.protocol.key_views import KeysView, NodeKeys
from flowactor.cluster.protocol.problems import problems_of_keys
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
    """The status lists each node's keys, and reports a lost file and a start without keys."""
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
    async with fa.local_cluster(app, data=tmp_path, size=2) as nodes:
        assert "was started without keys" in (await status(nodes))[1][0].summary
