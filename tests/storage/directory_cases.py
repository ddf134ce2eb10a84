"""Tests of a data directory that run on both real and simulated disks."""

import pytest

from flowactor.errors import StorageCorrupt, StorageRefused
from flowactor.identity import ClusterId, NodeId
from flowactor.limits import STORAGE_VERSION
from flowactor.storage import open_identity, read_identity, remember

HERE = ClusterId("orders")


def test_identity_is_kept(disk):
    """The first use writes the identity with its facts, and later uses return it."""
    assert read_identity(disk) is None
    made = open_identity(disk, HERE, NodeId(2), 123, {"peers": "a:1,b:2", "about": "x"})
    again = open_identity(disk, HERE, NodeId(2), 456, {"peers": "other"})
    assert again == made == read_identity(disk)
    assert (again.created_ns, dict(again.facts)) == (123, {"about": "x", "peers": "a:1,b:2"})


def test_facts_can_be_replaced(disk):
    """A new value of a fact is stored durably, and other facts stay."""
    open_identity(disk, HERE, NodeId(2), 123, {"peers": "a:1", "about": "x"})
    remember(disk, {"peers": "a:1,c:3", "more": "y"})
    assert read_identity(disk).facts == {"about": "x", "more": "y", "peers": "a:1,c:3"}


@pytest.mark.parametrize(("cluster", "node"), [("orders", 3), ("payments", 2)])
def test_directory_of_another_node_is_refused(disk, cluster, node):
    """The error has the found and the expected identity, and says what to do."""
    open_identity(disk, HERE, NodeId(2), 123, {})
    with pytest.raises(StorageRefused) as caught:
        open_identity(disk, ClusterId(cluster), NodeId(node), 456, {})
    message = str(caught.value)
    assert "belongs to node 2 of cluster 'orders'" in message
    assert f"this is node {node} of cluster '{cluster}'" in message
    assert "use another directory for this one" in message


def change_identity(disk, sql):
    connection = disk.connect("identity.db")
    connection.execute(sql)
    connection.close()


def test_newer_storage_version_is_refused(disk):
    """The directory of a newer flowactor is not changed."""
    open_identity(disk, HERE, NodeId(2), 123, {})
    change_identity(
        disk, f"UPDATE identity SET value = {STORAGE_VERSION + 1} WHERE key = 'storage_version'"
    )
    with pytest.raises(StorageRefused, match=f"storage version {STORAGE_VERSION + 1}, .*newer"):
        open_identity(disk, HERE, NodeId(2), 123, {})


def test_damaged_identity_is_reported(disk):
    """An incomplete identity is damage, not a new directory."""
    open_identity(disk, HERE, NodeId(2), 123, {})
    change_identity(disk, "DELETE FROM identity WHERE key = 'node'")
    with pytest.raises(StorageCorrupt, match=r"identity\.db is damaged"):
        read_identity(disk)
