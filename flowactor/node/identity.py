"""Identifies a node: from its data directory or, at first, by creating or joining a cluster."""

from attrs import evolve

from flowactor.client.connection.connect import connector
from flowactor.client.connection.options import checked_options
from flowactor.cluster.bootstrap import (
    NodeIdentity,
    check_peers,
    check_usable,
    identity_facts,
    new_cluster_identity,
    stored_identity,
)
from flowactor.concurrency import single_error
from flowactor.errors import ConfigurationError, Refused
from flowactor.identity import ClusterId
from flowactor.limits import CONNECT_TIMEOUT_SECONDS, REQUEST_TIMEOUT_SECONDS
from flowactor.node.key_checks import check_new_node
from flowactor.node_config import NodeConfig, World
from flowactor.observability.events import JoinIgnored, Observer
from flowactor.placement.operations import AdmitNode
from flowactor.placement.replies import Admitted
from flowactor.ports import Disk
from flowactor.security.keys import KeyRing
from flowactor.storage import forget_disk_id, keep_disk_id, open_identity, read_identity, remember
from flowactor.transport.addresses import reachable
from flowactor.transport.hello import Hello


async def identify_node(
    disk: Disk,
    config: NodeConfig,
    world: World,
    address: str,
    observer: Observer,
    ring: KeyRing | None,
) -> NodeIdentity:
    """Return the identity of the node that listens on ``address``, and store it if it is new.

    Raises:
        ConfigurationError: the settings do not match the data directory, or the cluster encrypts
            its values and ``ring`` is not a copy of its keys.
        Refused, Unavailable: no seed node admits this node.
    """
    own = config.advertise or address
    stored = read_identity(disk)
    if stored is not None:
        identity = stored_identity(stored, disk.describe())
        check_usable(stored, identity, disk.describe())
        check_peers(identity, config.peers, disk.describe())
        if config.join and not {*config.join} & {*identity.addresses.values()}:
            observer(JoinIgnored(identity.node, identity.cluster, config.join))
        return _at_address(disk, identity, own)
    if config.join:
        identity = await _join(disk, config, world, reachable(own), ring)
    elif config.bootstrap or config.peers:
        identity = new_cluster_identity(own, config.peers, world.entropy.token_hex(8))
    else:
        raise ConfigurationError(
            f"{disk.describe()} is new: create a cluster of several nodes with peers"
            " (--peers) or of this node alone with bootstrap (--bootstrap), or join an existing"
            " one with join (--join)"
        )
    now_ns, fields = world.clock.now_ns(), identity_facts(identity)
    open_identity(disk, identity.cluster, identity.node, now_ns, fields)
    forget_disk_id(disk)
    return identity


def _at_address(disk: Disk, identity: NodeIdentity, own: str) -> NodeIdentity:
    """Check that the node still has its stored address. Only a single node may change it."""
    known = identity.addresses[identity.node]
    if known == own:
        return identity
    if len(identity.addresses) == 1:
        moved = evolve(identity, addresses={identity.node: own})
        remember(disk, identity_facts(moved))
        return moved
    raise ConfigurationError(
        f"{disk.describe()} belongs to node {identity.node}, whose peers reach it at {known}, "
        f"not {own}: listen on (or advertise) {known}"
    )


async def _join(
    disk: Disk, config: NodeConfig, world: World, own: str, ring: KeyRing | None
) -> NodeIdentity:
    """Join a cluster. An earlier start may have been admitted but killed before it got the answer,
    so its disk id is tried first. If that is refused, join as a new node.
    """
    fresh = world.entropy.token_hex(8)
    disk_id = keep_disk_id(disk, fresh)
    try:
        return await _ask_seeds(config, world, own, disk_id, ring)
    except Refused as error:
        if error.outcome_unknown:
            raise
        forget_disk_id(disk)
        if disk_id == fresh:
            raise
    return await _join(disk, config, world, own, ring)


async def _ask_seeds(
    config: NodeConfig, world: World, own: str, disk_id: str, ring: KeyRing | None
) -> NodeIdentity:
    """Ask a seed node to admit this node. The disk id belongs to this directory permanently."""
    seeds = ",".join(config.join)
    options = checked_options(seeds, CONNECT_TIMEOUT_SECONDS, REQUEST_TIMEOUT_SECONDS, None, "")
    hellos: list[Hello] = []
    connected = connector(options, world.transport, world.entropy, on_greeted=hellos.append)
    with single_error():
        async with connected() as client:
            check_new_node(ring, hellos[0])
            admitted = await client.manage(AdmitNode(disk_id, own, world.level))
            assert isinstance(admitted, Admitted)
            view = await client.cluster.view()
    # The view may come from another seed, which has not applied the admission of this node yet.
    addresses = {node.node: node.address for node in view.nodes} | {admitted.node: own}
    disks = {node.node: node.disk for node in view.nodes if node.disk}
    disks[admitted.node] = disk_id
    return NodeIdentity(ClusterId(view.cluster), admitted.node, disk_id, addresses, disks=disks)
