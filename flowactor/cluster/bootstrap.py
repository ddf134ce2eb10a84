"""Founds a cluster: lets its first nodes agree on their ids and on the id of the cluster.

All founders of a cluster are given the same list of addresses. The node ids and the cluster id are
derived from the sorted list, so the founders agree without any messages. A single founder also
derives the cluster id from its data directory. So the same command with an empty directory founds a
new cluster, not a duplicate of the old one. Nodes that join later get their id from the management
group.

The identity is decided once and stored in the data directory.

**A voter is its data directory.** A founder's node id follows from the list of addresses. With an
empty directory, the same command would start the same voter without its votes and entries, which
could lose an acknowledged write. So each directory has a random id. A founder takes part in
elections only after it has met all other founders and stored their directory ids, and afterwards a
founder with a different directory is refused. Announcing directories through the log would not
help, because a lagging node would not know them.

A late founder may be unable to meet all the others. It also takes part once more than half of the
*other* founders send it the same list, containing its own directory. This is safe: if another
directory of this founder had helped to decide anything, at least ⌊n/2⌋ of the others would know
that directory instead. With 3 founders this rule never applies, and the late founder must be
removed and join as a new node.

**Costs.** Several founders must all be up together once. To avoid that, let one node found the
cluster and the others join. A node that loses its disk must be replaced by a new node.

**Reconsider if** a majority of the founders should be enough to start. They would have to know all
directory ids in advance, for example from a formatting command.

A single founder with a lost or unmounted directory silently founds a second cluster, which serves
new clients. Its different id lets nodes log ``ForeignCluster`` when they meet, and lets existing
clients refuse it.
"""

import hashlib
import json
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from attrs import Factory

from flowactor._support.lazy_classes import frozen
from flowactor.concurrency import Promise
from flowactor.errors import ConfigurationError, Refused, StorageRefused
from flowactor.identity import ClusterId, NodeId
from flowactor.storage import OUTDATED, RESTORING, Identity
from flowactor.transport.addresses import reachable
from flowactor.transport.hello import Hello

_SEPARATOR: Final = ","
FROM_BACKUP: Final = "backup"
"""The value of the entry ``RESTORING`` while a directory is being built from a backup."""


@frozen
class NodeIdentity:
    """A node and the nodes that it knows.

    Attributes:
        disk: the id of its data directory, by which the others recognize it.
        founders: the founders of the cluster; empty on a node that joined later.
        addresses: ``HOST:PORT`` of all known nodes, including this one.
        disks: the ids of their data directories; empty until the cluster is founded.
        cores: if its machine has several processes, the position of each.
        greetings: the level and the zone that each founder had when they met; empty if this node
            did not meet all of them.
        is_inspection: the directory is a copy of a backup in which nothing may change.
    """

    cluster: ClusterId
    node: NodeId
    disk: str
    addresses: Mapping[NodeId, str]
    founders: tuple[NodeId, ...] = ()
    disks: Mapping[NodeId, str] = Factory(dict)
    cores: Mapping[NodeId, int] = Factory(dict)
    greetings: tuple[tuple[int, str], ...] = ()
    is_inspection: bool = False


def new_cluster_identity(own_address: str, peers: tuple[str, ...], disk: str) -> NodeIdentity:
    """Return this node's identity in a new cluster.

    Args:
        own_address: ``HOST:PORT`` of this node.
        peers: the addresses of all founders; empty if this node is the only one.
        disk: the random id of this node's data directory.

    Raises:
        ConfigurationError: ``peers`` lacks this node's address, or has one twice.
    """
    members = sorted(peers or (own_address,))
    for address in members:
        reachable(address)
    if len(set(members)) != len(members):
        raise ConfigurationError(f"the peers {', '.join(members)} contain an address twice")
    if own_address not in members:
        raise ConfigurationError(
            f"this node's address {own_address} is not among the peers {', '.join(members)}: "
            "give every node the same list, with its own --listen (or --advertise) address in it"
        )
    cluster = ClusterId(_digest(members if len(members) > 1 else [*members, disk]))
    addresses = {NodeId(number): address for number, address in enumerate(members, start=1)}
    own = next(node for node, address in addresses.items() if address == own_address)
    return NodeIdentity(cluster, own, disk, addresses, tuple(addresses))


def _digest(texts: Iterable[str]) -> str:
    return hashlib.blake2b(_SEPARATOR.join(texts).encode(), digest_size=8).hexdigest()


def identity_facts(membership: NodeIdentity) -> dict[str, str]:
    """Return the entries to store in the data directory, next to the ids of node and cluster."""
    nodes = [
        (node, address, membership.disks.get(node, ""))
        for node, address in sorted(membership.addresses.items())
    ]
    return {
        "disk": membership.disk,
        "founders": json.dumps(membership.founders),
        "nodes": json.dumps(nodes),
        "cores": json.dumps(sorted(membership.cores.items())),
        "greetings": json.dumps(membership.greetings),
        **({"inspection": "true"} if membership.is_inspection else {}),
    }


def stored_identity(identity: Identity, where: str) -> NodeIdentity:
    """Return the identity that is stored in the directory ``where``.

    Raises:
        StorageRefused: the stored entries are missing or damaged.
    """
    try:
        facts = identity.facts
        nodes = [(NodeId(node), str(a), str(d)) for node, a, d in json.loads(facts["nodes"])]
        founders = tuple(NodeId(node) for node in json.loads(facts["founders"]))
        disk = facts["disk"]
        cores = {NodeId(node): int(index) for node, index in json.loads(facts.get("cores", "[]"))}
        greetings = tuple((int(a), str(b)) for a, b in json.loads(facts.get("greetings", "[]")))
    except (KeyError, ValueError, TypeError) as error:
        raise StorageRefused(
            f"{where} lacks the list of nodes that its node {identity.node} knows ({error!r}): use"
            " another directory"
        ) from error
    return NodeIdentity(
        identity.cluster,
        identity.node,
        disk,
        {node: address for node, address, _ in nodes},
        founders,
        {node: disk for node, _, disk in nodes if disk},
        cores,
        greetings,
        is_inspection="inspection" in facts,
    )


def check_usable(identity: Identity, membership: NodeIdentity, where: str) -> None:
    """Check that a node may start with a directory that was used before.

    Raises:
        Refused: its node was removed from the cluster, or the directory is an old copy.
        StorageRefused: its restore was interrupted.
    """
    check_not_from_backup(identity, where)
    if RESTORING in identity.facts:
        raise StorageRefused(
            f"the restore of {where} was interrupted: run `flowactor restore` again, with the same"
            " directories"
        )
    if OUTDATED in identity.facts:
        raise old_copy(where, identity.node)
    if identity.node not in membership.addresses:
        raise Refused(
            f"{where} was node {identity.node}, which was permanently removed from the cluster: to"
            " let it join as a new node, start with an empty directory"
        )


def check_not_from_backup(identity: Identity, where: str) -> None:
    """Check that a directory is not what an interrupted restore of a backup has left.

    Raises:
        StorageRefused: it is.
    """
    if identity.facts.get(RESTORING) == FROM_BACKUP:
        raise StorageRefused(
            f"the restore of a backup into {where} was interrupted: delete the directory and run"
            " `flowactor backup restore` again"
        )


def old_copy(where: str, node: NodeId) -> Refused:
    """Return the error for a node that was started with an old copy of its data directory."""
    return Refused(
        f"{where} is an old copy of the data directory of node {node}: it lacks the node's latest"
        " votes and acknowledgements. Start the node with its latest directory; if that is lost,"
        " start with an empty one and --join. If all nodes were restored from copies, use"
        " `flowactor restore`"
    )


def check_peers(membership: NodeIdentity, peers: tuple[str, ...], where: str) -> None:
    """Check that ``peers``, if given, are the founders of the directory's cluster or its members.

    Raises:
        ConfigurationError: they are not.
    """
    known = membership.addresses
    founders = [known[node] for node in membership.founders if node in known]
    departed = len(membership.founders) - len(founders)  # founders that have left; address unknown
    given = set(peers)
    are_founders = given.issuperset(founders) and len(given) == departed + len(founders)
    if given and not are_founders and given != set(known.values()):
        raise ConfigurationError(
            f"the cluster of {where} was founded with the peers {', '.join(founders) or '(none)'},"
            f" not with {', '.join(peers)}: omit the peers or give the same ones. To add nodes to"
            " this cluster or to join another one, use an empty directory and join (--join)"
        )


class Bootstrap:
    """The founding of a cluster. No node votes before it knows the data directory of each founder.

    A node's votes and acknowledgements are in its data directory. If a node came back without them
    and were accepted, it could help to elect a leader that lacks committed entries. So each founder
    learns the directories of all others from their hellos, stores them durably, and refuses any
    node with another directory from then on. For the same reason, nodes that lost their directories
    cannot found the cluster again: the other founders refuse them.

    ``try_to_finish`` handles a founder that meets all others, and ``on_report`` a late founder.
    Neither may settle ``done`` before the directories are durable
    (``tests/cluster/test_bootstrap.py``).

    A node that joined later gets all directories when it is admitted, and later ones from the
    management group.

    Args:
        membership: this node's identity. It has ``disks`` if the cluster was founded before this
            process started.
        remember: stores the founders' directories durably. Returns False if that failed and should
            be tried again.

    Attributes:
        done: settled once this node may take part.
        digest: identifies the directories of all founders; empty while they are not known.
    """

    def __init__(
        self, membership: NodeIdentity, remember: Callable[[Mapping[NodeId, str]], bool]
    ) -> None:
        self.done: Final[Promise[None]] = Promise()
        self._membership: Final = membership
        self._remember: Final = remember
        # The directory id of each node. A hello with a different id is refused.
        self._disks: Final = dict(membership.disks) or {membership.node: membership.disk}
        self._greeted: Final = {membership.node}
        # The ``digest`` from the hello of each peer that has finished founding.
        self._digests_heard: Final[set[str]] = set()
        # The founders' directories as each other founder has reported them.
        self._reports: Final[dict[NodeId, Mapping[NodeId, str]]] = {}
        self.digest = ""
        if membership.disks:  # founded by an earlier process; some founders may have left since
            self._finish(membership.disks)
        else:
            self.try_to_finish()

    def check_hello(self, theirs: Hello) -> str | None:
        """Return why the peer must be refused, or None. Remembers its data directory."""
        known = self._disks.setdefault(NodeId(theirs.node), theirs.disk)
        if known != theirs.disk:
            return (
                f"node {theirs.node} has a different data directory than before, which lacks its"
                " votes and acknowledgements: start it with its own directory, or, if that is"
                " lost, let it join as a new node"
            )
        # ``founding`` is the peer's ``digest``, or empty if it has none.
        if theirs.founding:
            self._digests_heard.add(theirs.founding)
        if self.digest and theirs.founding not in ("", self.digest):
            return (
                f"node {theirs.node} has recorded other data directories of the founders: one was"
                " lost while the cluster was being founded; create the cluster again with empty"
                " directories"
            )
        return None

    def on_greeted(self, theirs: Hello) -> None:
        """Continue after a peer and this node have accepted each other's directories."""
        self._greeted.add(NodeId(theirs.node))
        self.try_to_finish()

    def on_report(self, node: NodeId, disks: Mapping[NodeId, str]) -> None:
        """Handle the directories that a peer has stored; none if it does not take part yet."""
        membership = self._membership
        own = membership.node
        founders = membership.founders
        if self.done.done or node not in founders or disks.get(own) != membership.disk:
            return
        known = {founder: disks[founder] for founder in founders if founder in disks}
        self._reports[node] = known
        agreed = sum(each == known for each in self._reports.values())
        other_founders = len(founders) - 1
        if 2 * agreed > other_founders:
            self._disks.update(known)
            self._finish(known)

    def add_disks(self, disks: Mapping[NodeId, str]) -> None:
        """Add the data directories of nodes that the management group knows."""
        for node, disk in disks.items():
            self._disks.setdefault(node, disk)

    def forget(self, has_departed: Callable[[NodeId], bool]) -> None:
        """Forget the nodes that have joined and left again. The topology now refuses them."""
        for node in self._disks.keys() - {self._membership.node, *self._membership.founders}:
            if has_departed(node):
                del self._disks[node]
                self._greeted.discard(node)

    def try_to_finish(self) -> None:
        """Found the cluster if all founders were greeted and none has recorded other directories.

        Call it again after ``remember`` has failed.
        """
        founders = self._membership.founders
        if self.done.done or not set(founders) <= self._greeted:
            return
        directories = {node: self._disks[node] for node in founders}
        if founders and self._digests_heard - {self._digest_of(directories)}:
            return
        self._finish(directories)

    def _finish(self, directories: Mapping[NodeId, str]) -> None:
        """Let this node take part, but only once the founders' directories are stored durably."""
        if not self._membership.disks and not self._remember(directories):
            return
        self.digest = self._digest_of(directories)
        self.done.set(None)

    def _digest_of(self, directories: Mapping[NodeId, str]) -> str:
        """Return the digest of the founders' directories, or "" if some are unknown because their
        nodes have left, or if this node is not a founder.
        """
        founders = self._membership.founders
        known = [directories[node] for node in founders if node in directories]
        return _digest(known) if known and len(known) == len(founders) else ""
