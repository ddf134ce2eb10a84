"""Disaster recovery: makes a new cluster from the remaining data directories of a cluster that lost
a majority of its disks, or from copies of its directories.

For each group, the directory with the latest log is the *source*. It contains everything that any
other directory knows to be committed. Its log gets one more entry, which makes its node the only
member, so that the group can continue. The other nodes delete their replicas of the group and get
new ones from the source, like nodes that join.

The nodes whose directories are missing are removed from the topology. The cluster gets a new id, so
such a directory cannot come back and vote. All directory versions are deleted. The first term is
higher than any in which a node may have voted.

::

    store the plan -> logs -> hash slots and topology -> one after another: versions, identity

After an interruption, the next run finds the plan and continues. Each step can be repeated.

Keeping the replicas of the other nodes would save the copying, but they might elect a leader of
their own, or contain entries that the chosen log lacks. Each state is written and the log before it
is deleted, so other nodes get a snapshot and never replay the old entries. Groups are marked as
``kept``, so that the planner does not merge them while there are few nodes. A node refuses to start
while it finds the plan.

``tests/cluster/test_restoring.py`` checks the restore.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from typing import Self

from attrs import Factory, evolve

from flowactor._support.lazy_classes import frozen
from flowactor.cluster.bootstrap import (
    NodeIdentity,
    check_not_from_backup,
    identity_facts,
    stored_identity,
)
from flowactor.cluster.restoring_queues import release_lost_runs
from flowactor.cluster.restoring_slots import settle_slots
from flowactor.cluster.stored_group import StoredGroup, end_of, make_only_member, open_log
from flowactor.errors import ConfigurationError, StorageCorrupt
from flowactor.identity import ClusterId, GroupId, NodeId
from flowactor.placement.restoring import note_restore
from flowactor.placement.state import MANAGEMENT_GROUP, NodeRecord, Topology
from flowactor.ports import Disk
from flowactor.raft import Configuration
from flowactor.storage import (
    OUTDATED,
    RESTORING,
    VERSIONS_FILE,
    Identity,
    KnownVersions,
    LogStore,
    VersionsFile,
    change_cluster,
    read_identity,
    remember,
)
from flowactor.transport.addresses import reachable


@frozen
class StoredReplica:
    """A replica of a group in a directory.

    Attributes:
        term: the latest term in which its node took part.
        last_term, last_index: the last entry of its log.
        commit: the last entry that it knows to be committed.
        voters: the voters of the latest configuration in its log.
    """

    term: int
    last_term: int
    last_index: int
    commit: int
    voters: tuple[NodeId, ...]

    @property
    def has_data(self) -> bool:
        """False for the replica of a new member that has not received anything yet."""
        return bool(self.last_index or self.voters)


@frozen
class Directory:
    """The content of one node's data directory.

    Attributes:
        where: its path.
        identity: its node and cluster.
        members: all nodes that it knows.
        replicas: its replicas, by group.
        groups: all execution groups of the cluster, as far as this node knows.
        versions: its own version, and the latest versions of other directories that it knows.
    """

    where: str
    identity: Identity
    members: tuple[NodeId, ...]
    replicas: Mapping[GroupId, StoredReplica]
    groups: frozenset[GroupId]
    versions: KnownVersions

    @property
    def address(self) -> str:
        """The address at which its node last ran."""
        return stored_identity(self.identity, self.where).addresses[self.identity.node]


@frozen
class Plan:
    """The plan for restoring a cluster.

    Attributes:
        cluster: the new id of the cluster.
        term: the first term of all groups.
        nodes: the nodes whose directories are given.
        sources: for each group, the node whose log it continues with.
        addresses: the new addresses of the nodes; empty if they stay where they were.
    """

    cluster: ClusterId
    term: int
    nodes: tuple[NodeId, ...]
    sources: Mapping[GroupId, NodeId]
    addresses: Mapping[NodeId, str] = Factory(dict)

    def __str__(self) -> str:
        """The form in which the plan is stored in the directories. It must match ``parse``."""
        sources = {str(group): node for group, node in self.sources.items()}
        addresses = sorted(self.addresses.items())
        return json.dumps([self.cluster, self.term, self.nodes, sources, *addresses])

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the result of ``str``."""
        cluster, term, nodes, sources, *addresses = json.loads(text)
        by_group = {GroupId(int(group)): NodeId(node) for group, node in sources.items()}
        return cls(ClusterId(cluster), term, tuple(map(NodeId, nodes)), by_group, dict(addresses))


# -- deciding -------------------------------------------------------------------------------------


def make_plan(
    directories: Sequence[Directory], new_cluster: ClusterId, addresses: Sequence[str] = ()
) -> Plan:
    """Return the plan for these directories. If an earlier run was interrupted, it is its plan.

    Args:
        directories: all remaining directories of the cluster.
        new_cluster: the id of the new cluster, unless an earlier run has already chosen one.
        addresses: a new ``HOST:PORT`` for each directory, or nothing to keep the old addresses.

    Raises:
        ConfigurationError: the directories do not belong together, or do not belong to the
            interrupted run, or the addresses are invalid.
    """
    nodes = [directory.identity.node for directory in directories]
    for node in nodes:
        if nodes.count(node) > 1:
            both = " and ".join(d.where for d in directories if d.identity.node == node)
            raise ConfigurationError(
                f"{both} both belong to node {node}: give only the one that was used last"
            )
    clusters = {directory.identity.cluster for directory in directories}
    plans = {d.identity.facts[RESTORING] for d in directories if RESTORING in d.identity.facts}
    if plans:
        plan = _interrupted_plan(directories, plans)
        if plan is not None:
            if addresses and _new_addresses(directories, addresses) != plan.addresses:
                raise ConfigurationError(
                    "the interrupted restore had other addresses: finish it without --addresses,"
                    " then restore again with them"
                )
            return plan
    elif len(clusters) > 1:
        found = ", ".join(f"{d.where} of {d.identity.cluster}" for d in directories)
        raise ConfigurationError(f"these directories belong to different clusters: {found}")
    replicas = [replica for d in directories for replica in d.replicas.values()]
    groups = {group for d in directories for group, each in d.replicas.items() if each.has_data}
    plan = Plan(
        new_cluster,
        max(replica.term for replica in replicas) + 1,
        tuple(sorted(nodes)),
        {group: _source(directories, group) for group in sorted(groups)},
        _new_addresses(directories, addresses),
    )
    if not any(directory.groups for directory in directories):
        raise ConfigurationError(
            "none of these directories has received the cluster's state: give the directory of a"
            " node that had finished joining"
        )
    return plan


def _new_addresses(directories: Sequence[Directory], given: Sequence[str]) -> dict[NodeId, str]:
    """Validate the addresses that the nodes will have, and return the given ones by node."""
    if given and len(given) != len(directories):
        raise ConfigurationError(
            f"there are {len(directories)} directories but {len(given)} addresses: give one"
            " address for each directory, in the same order"
        )
    addresses = [reachable(address) for address in given] or [d.address for d in directories]
    for address in addresses:
        if addresses.count(address) > 1:
            raise ConfigurationError(
                f"two nodes would have the address {address}: give each its own with --addresses"
            )
    return {d.identity.node: address for d, address in zip(directories, given, strict=False)}


def old_copies(directories: Sequence[Directory]) -> list[Directory]:
    """Return the directories whose node is known to have kept running after they were copied."""

    def is_old(directory: Directory) -> bool:
        own = directory.versions.own
        node = directory.identity.node
        known = (other.versions.others.get(node) for other in directories)
        is_known_newer = own is not None and any(
            version and version.count > own.count for version in known
        )
        return is_known_newer or OUTDATED in directory.identity.facts

    return list(filter(is_old, directories))


def behind(directories: Sequence[Directory]) -> list[Directory]:
    """Return the directories that end earlier than another: old copies, and those that lack entries
    which another knows to be committed. The second kind may also be of a node that stopped first.
    """
    old = old_copies(directories)

    def lacks_commits(directory: Directory) -> bool:
        return any(
            replica.last_index < other.replicas[group].commit
            for group, replica in directory.replicas.items()
            for other in directories
            if group in other.replicas
        )

    return [directory for directory in directories if directory in old or lacks_commits(directory)]


def _source(directories: Iterable[Directory], group: GroupId) -> NodeId:
    """Return the node with the latest log of the group, the lowest id if there are several."""
    ends = [
        (replica.last_term, replica.last_index, -directory.identity.node)
        for directory in directories
        if (replica := directory.replicas.get(group)) and replica.has_data
    ]
    _, _, negated_id = max(ends)
    return NodeId(-negated_id)


def _interrupted_plan(directories: Sequence[Directory], plans: Iterable[str]) -> Plan | None:
    """Return the plan of an interrupted run, or None if that run had not changed anything yet."""
    plan, *others = map(Plan.parse, sorted(plans))
    nodes = tuple(sorted(directory.identity.node for directory in directories))
    if others or plan.nodes != nodes:
        wanted = " and ".join(", ".join(map(str, each.nodes)) for each in (plan, *others))
        raise ConfigurationError(
            f"a restore of the directories of nodes {wanted} was interrupted: give exactly those"
        )
    # A restore stores its plan in all directories before it changes any, and gives each the new
    # cluster id last. An unfinished directory without the plan therefore means that nothing has
    # changed yet, or, if another is finished, that it was not part of that restore.
    unfinished = [d for d in directories if d.identity.cluster != plan.cluster]
    unplanned = [d.where for d in unfinished if RESTORING not in d.identity.facts]
    if not unplanned:
        return plan
    if len(unfinished) < len(directories):
        raise ConfigurationError(
            f"the interrupted restore did not include {', '.join(unplanned)}: give the directory"
            " that it did include, or omit it and let the node join as a new one"
        )
    return None


# -- restoring ------------------------------------------------------------------------------------


def inspect(disk: Disk) -> Directory:
    """Read the directory of a stopped node. Changes nothing that a start would not change.

    Raises:
        ConfigurationError: no node has used it, its node was removed, or it has never been part of
            a founded cluster.
        StorageError: it cannot be read.
    """
    identity = read_identity(disk)
    if identity is None:
        raise ConfigurationError(f"{disk.describe()} was never used by a node")
    check_not_from_backup(identity, disk.describe())
    membership = stored_identity(identity, disk.describe())
    if identity.node not in membership.addresses:
        raise ConfigurationError(
            f"{disk.describe()} was node {identity.node}, which was permanently removed from the"
            " cluster: omit it"
        )
    with closing(open_log(disk)) as store:
        replicas = {group: _replica(store, group) for group in store.groups()}
        if MANAGEMENT_GROUP not in replicas and RESTORING in identity.facts:
            store.found(MANAGEMENT_GROUP, Configuration())  # interrupted right after dropping it
            replicas[MANAGEMENT_GROUP] = _replica(store, MANAGEMENT_GROUP)
        if MANAGEMENT_GROUP not in replicas or not membership.disks:
            raise ConfigurationError(
                f"{disk.describe()} has never taken part in a cluster: omit it"
            )
        with closing(StoredGroup(disk, store, MANAGEMENT_GROUP)) as management:
            known = frozenset(management.machine.topology.groups)
    members = tuple(sorted(membership.addresses))
    return Directory(disk.describe(), identity, members, replicas, known, _versions(disk))


def _replica(store: LogStore, group: GroupId) -> StoredReplica:
    end = end_of(store, group)
    state = end.hard_state
    voters = end.configuration.voters
    return StoredReplica(state.term, end.previous_term, end.previous_index, state.commit, voters)


def _versions(disk: Disk) -> KnownVersions:
    """Read the versions of a directory. A damaged file is harmless: the restore deletes it."""
    if disk.exists(VERSIONS_FILE):
        with suppress(StorageCorrupt), closing(VersionsFile(disk)) as file:
            return file.versions
    return KnownVersions()


def restore(disks: Mapping[NodeId, Disk], plan: Plan, done: Callable[[NodeId], None]) -> int:
    """Carry out the plan in all its directories. Calls ``done`` after each one.

    Returns: the number of hash slots whose data is in none of the directories.

    Raises:
        StorageError: a disk is full or has failed. The next run continues from here.
    """
    identities = {node: _identity_of(disk) for node, disk in disks.items()}
    addresses = {
        node: plan.addresses.get(node, each.addresses[node]) for node, each in identities.items()
    }
    disk_ids = {node: each.disk for node, each in identities.items()}
    unfinished = [node for node, each in identities.items() if each.cluster != plan.cluster]
    lost_slots = 0
    if len(unfinished) == len(disks):  # otherwise an earlier run has finished the groups
        for disk in disks.values():
            remember(disk, {RESTORING: str(plan)})
        nodes = [NodeRecord(node, disk_ids[node], addresses[node]) for node in plan.nodes]
        lost_slots = _change_groups(disks, plan, nodes)
    for node, disk in disks.items():
        if node in unfinished:
            disk.remove(VERSIONS_FILE)
            restored = evolve(identities[node], addresses=addresses, disks=disk_ids)
            remember(disk, identity_facts(restored))
            # This must come last. It removes these two entries, and marks the directory as
            # finished.
            change_cluster(disk, plan.cluster, node, (RESTORING, OUTDATED))
        done(node)
    return lost_slots


def _identity_of(disk: Disk) -> NodeIdentity:
    identity = read_identity(disk)
    assert identity is not None, "inspect has read it"
    return stored_identity(identity, disk.describe())


def _change_groups(disks: Mapping[NodeId, Disk], plan: Plan, nodes: Sequence[NodeRecord]) -> int:
    """Make each group's source its only member, and rewrite the topology to match. Return the
    number of hash slots whose data is lost.
    """
    with ExitStack() as stack:
        logs = {node: stack.enter_context(closing(open_log(disk))) for node, disk in disks.items()}
        groups = {}
        # Nothing is deleted before all sources have proved to be readable.
        for group, node in plan.sources.items():
            make_only_member(logs[node], group, node, plan.term)
            groups[group] = stack.enter_context(
                closing(StoredGroup(disks[node], logs[node], group, plan.term))
            )
        management = groups.pop(MANAGEMENT_GROUP)
        topology: Topology = management.machine.topology
        # The directories may end at different times, and the earliest one counts.
        time_ns = min((each.machine.clock_ns for each in groups.values()), default=0)
        lost_slots = settle_slots(topology, groups)
        release_lost_runs(groups.values())
        old_cluster = _identity_of(disks[plan.sources[MANAGEMENT_GROUP]]).cluster
        # If slots were lost, data of any age may be missing, so the restore point is the time 0.
        note_restore(topology, old_cluster, 0 if lost_slots else time_ns)
        management.replace_members(nodes, plan.sources, plan.term)
        for stored in (*groups.values(), management):
            stored.save()
        for node, log in logs.items():
            _drop_other_groups(log, node, plan)
    return lost_slots


def _drop_other_groups(log: LogStore, node: NodeId, plan: Plan) -> None:
    for group in log.groups():
        if plan.sources.get(group) != node:
            while log.compact(group, log.size(group).last_index):
                pass  # each call deletes a limited number of entries
            log.drop(group)
    if plan.sources[MANAGEMENT_GROUP] != node:
        # A log without members, as on a node that joins. The group's leader sends the rest.
        log.found(MANAGEMENT_GROUP, Configuration())
