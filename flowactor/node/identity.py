"""Identifies a node: from its data directory or, at first, by creating or joining a cluster.

A data directory always gets the same node id. The processes of ``--cores`` have consecutive ports
(``shifted``), and the further ones join through the first.
"""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Final

import trio
from attrs import evolve

from flowactor.client import Client
from flowactor.client.connection.connect import connector
from flowactor.client.connection.options import checked_options, checked_token
from flowactor.cluster.bootstrap import (
    NodeIdentity,
    check_peers,
    check_usable,
    identity_facts,
    new_cluster_identity,
    stored_identity,
)
from flowactor.concurrency import single_error
from flowactor.errors import (
    ConfigurationError,
    DeadlineExceeded,
    FlowactorError,
    Forbidden,
    Refused,
    Unavailable,
)
from flowactor.identity import ClusterId
from flowactor.levels import MACHINES
from flowactor.limits import CONNECT_TIMEOUT_SECONDS, REQUEST_TIMEOUT_SECONDS, RESEND_SECONDS
from flowactor.node.directories import LOST_DATA, foreign_files
from flowactor.node.founding import check_outboxes
from flowactor.node.key_checks import check_founder, check_new_node
from flowactor.node_config import NodeConfig, World
from flowactor.observability.events import ForeignFiles, JoinDelayed, JoinIgnored, Observer
from flowactor.placement.operations import AdmitNode
from flowactor.placement.replies import Admitted
from flowactor.placement.state import (
    CORE_LABEL,
    MACHINE_LABEL,
    RETIRED_LABEL,
    ZONE_LABEL,
    Liveness,
    NodeState,
)
from flowactor.ports import Disk
from flowactor.security.keys import KeyRing
from flowactor.storage import (
    DirectoryDisk,
    forget_disk_id,
    keep_disk_id,
    open_identity,
    read_identity,
    remember,
)
from flowactor.transport.addresses import reachable, shifted
from flowactor.transport.hello import Hello
from flowactor.workflow.outboxes import FoundingCheck

_NAMED_FILES_MAX: Final = 5
"""How many foreign files the warning about a data directory names."""
_PROBE_SECONDS: Final = 2.0
"""How long a node that is a cluster of its own waits for the nodes in ``join`` to answer."""


async def identify_node(
    disk: Disk,
    config: NodeConfig,
    world: World,
    address: str,
    observer: Observer,
    ring: KeyRing | None,
    outbox_checks: Sequence[FoundingCheck] = (),
) -> NodeIdentity:
    """Return the identity of the node that listens on ``address``, and store it if it is new.

    Raises:
        ConfigurationError: the settings do not match the data directory, or the cluster encrypts
            its values and ``ring`` is not a copy of its keys, or one of ``outbox_checks`` has
            refused a new cluster.
        Refused, Unavailable: no seed node admits this node.
    """
    own_address = config.advertise or address
    stored = read_identity(disk)
    if stored is not None:
        identity = stored_identity(stored, disk.describe())
        check_usable(stored, identity, disk.describe())
        check_peers(identity, config.peers, disk.describe())
        # The stored identity wins. Warn if ``--join`` names none of this cluster's members.
        if config.join and not {*config.join} & {*identity.addresses.values()}:
            await _check_not_separate(disk, config, world, identity)
            observer(JoinIgnored(identity.node, identity.cluster, config.join))
        return _at_address(disk, identity, own_address)
    if config.core is not None and config.core.index:
        # ``core.index`` is 0 for the first process, so this is a further one.
        identity = await _join_machine(disk, config, world, reachable(own_address), ring, observer)
    elif config.join:
        identity = await _join(disk, config, world, reachable(own_address), ring, labels={})
    elif config.bootstrap or config.peers:
        if config.keys is not None:
            check_founder(ring, config.keys)
        identity = new_cluster_identity(own_address, config.peers, world.entropy.token_hex(8))
        if outbox_checks:
            await check_outboxes(outbox_checks, config, identity.cluster)
    else:
        raise ConfigurationError(
            f"{disk.describe()} is new: create a cluster of several nodes with peers"
            " (--peers) or of this node alone with bootstrap (--bootstrap), or join an existing"
            " one with join (--join)"
        )
    # A simulated disk has no real directory.
    if isinstance(disk, DirectoryDisk) and (names := foreign_files(config.data)):
        observer(ForeignFiles(disk.describe(), len(names), tuple(names[:_NAMED_FILES_MAX])))
    now_ns = world.clock.now_ns()
    fields = identity_facts(identity)
    # Store the identity before the disk id's own file is deleted, so a crash cannot lose the id.
    open_identity(disk, identity.cluster, identity.node, now_ns, fields)
    forget_disk_id(disk)
    return identity


async def _check_not_separate(
    disk: Disk, config: NodeConfig, world: World, identity: NodeIdentity
) -> None:
    """Raise ``ConfigurationError`` if this machine is a cluster of its own, and ``join`` reaches
    another one. Both would accept the same workflow ids, and run the same schedules.

    Nodes that do not answer prove nothing, because the last node of a cluster keeps its options.
    A member of a larger cluster is never refused, which could cost that cluster its majority.
    """
    is_alone = identity.addresses.keys() <= (identity.cores or {identity.node: 0}).keys()
    if not is_alone or (config.core is not None and config.core.index):
        return
    hellos: list[Hello] = []
    with trio.move_on_after(_PROBE_SECONDS), suppress(FlowactorError), single_error():
        async with _connector(config, world, hellos)():
            pass
    if hellos and hellos[0].cluster != identity.cluster:
        raise ConfigurationError(
            f"{disk.describe()} already has a cluster of its own, {identity.cluster}, so it cannot"
            f" join the cluster {hellos[0].cluster} at {','.join(config.join)}. To join it, start"
            " with an empty data directory. To keep both clusters, remove join (--join)"
        )


def own_labels(config: NodeConfig) -> dict[str, str]:
    """Return the labels that a node may change with each start."""
    is_retired = config.core is not None and config.core.is_retired
    labels = {ZONE_LABEL: config.zone, RETIRED_LABEL: "1" if is_retired else ""}
    return {name: value for name, value in labels.items() if value}


def _at_address(disk: Disk, identity: NodeIdentity, own: str) -> NodeIdentity:
    """Return the identity for the node's current address ``own``. A changed address is stored if
    the whole cluster is on this machine, and refused otherwise.
    """
    stored_address = identity.addresses[identity.node]
    if stored_address == own:
        return identity
    cores = identity.cores or {identity.node: 0}
    # All members are on this machine, so no other machine knows the old addresses.
    if identity.addresses.keys() <= cores.keys():
        first_address = shifted(own, -cores[identity.node])
        addresses = {node: shifted(first_address, cores[node]) for node in identity.addresses}
        moved = evolve(identity, addresses=addresses)
        remember(disk, identity_facts(moved))
        return moved
    raise ConfigurationError(
        f"{disk.describe()} belongs to node {identity.node}, whose peers reach it at"
        f" {stored_address}, not {own}: listen on (or advertise) {stored_address}"
    )


async def _join_machine(
    disk: Disk, config: NodeConfig, world: World, own: str, ring: KeyRing | None, observer: Observer
) -> NodeIdentity:
    """Join as a further process of the seed node, however long that takes. The machine serves
    meanwhile, so the others can be started or upgraded.
    """
    assert config.core is not None
    index = config.core.index
    last_reason = ""
    quiet_until = trio.current_time() + 2 * RESEND_SECONDS  # the first process has just started
    while True:
        try:
            async with _seed(config, world, ring) as client:
                view = await client.cluster.view()
            # ``view.node`` is the node that has answered: the first process of this machine.
            state = next(node.state for node in view.nodes if node.node == view.node)
            if state != NodeState.MEMBER.value:
                reason = f"node {view.node} is {state or 'waiting for the other nodes'}"
            elif view.level < MACHINES:
                reason = "not all nodes have started with this version, or the level is held"
            else:
                labels = {CORE_LABEL: str(index), MACHINE_LABEL: str(view.node)}
                # An earlier process of this machine at this address, whose directory is now gone.
                predecessors = (x for x in view.nodes if (x.address, x.machine) == (own, view.node))
                try:
                    return await _join(disk, config, world, own, ring, labels)
                except Refused as error:
                    if (earlier := next(predecessors, None)) is None:
                        raise
                    if earlier.liveness != Liveness.ALIVE.value:
                        raise Refused(LOST_DATA.format(disk.describe())) from error
                    reason = f"node {earlier.node} had this address a moment ago"
        except (Unavailable, DeadlineExceeded):
            reason = f"it gets no answer at {config.join[0]}, the address of its own machine"
        if reason != last_reason and trio.current_time() >= quiet_until:
            last_reason = reason
            observer(JoinDelayed(index + 1, reason))
        await trio.sleep(RESEND_SECONDS)


async def _join(
    disk: Disk,
    config: NodeConfig,
    world: World,
    own: str,
    ring: KeyRing | None,
    labels: Mapping[str, str],
) -> NodeIdentity:
    """Join a cluster. An earlier start may have been admitted but killed before it got the answer,
    so its disk id is tried first. If that is refused, join as a new node.
    """
    async with _seed(config, world, ring) as client:
        while True:
            fresh = world.entropy.token_hex(8)
            # This returns the id of an earlier request, or else durably stores ``fresh``.
            disk_id = keep_disk_id(disk, fresh)
            request = AdmitNode(disk_id, own, world.level, tuple(sorted(labels.items())))
            try:
                return await _ask_seed(client, request)
            except Refused as error:
                if error.outcome_unknown:
                    raise  # it may have been admitted, so keep the disk id for the next start
                forget_disk_id(disk)
                if disk_id == fresh:
                    raise  # even a new id was refused


def _connector(
    config: NodeConfig, world: World, hellos: list[Hello]
) -> Callable[[], AbstractAsyncContextManager[Client]]:
    """Return a function that connects to a seed node, and adds that node's hello to the list."""
    seeds = ",".join(config.join)
    options = checked_options(seeds, CONNECT_TIMEOUT_SECONDS, REQUEST_TIMEOUT_SECONDS)
    # ``NodeConfig.check`` has made sure that the node has TLS, stays on loopback, or accepts the
    # risk of an unencrypted network.
    options = evolve(options, token=checked_token(_join_token(config)))
    return connector(options, world.transport, world.entropy, on_greeted=hellos.append)


@asynccontextmanager
async def _seed(config: NodeConfig, world: World, ring: KeyRing | None) -> AsyncIterator[Client]:
    """Connect to a seed node, and check that this node has its keys if it encrypts."""
    seeds = ",".join(config.join)
    hellos: list[Hello] = []
    connected = _connector(config, world, hellos)
    try:
        with single_error():
            async with connected() as client:
                check_new_node(ring, hellos[0])
                yield client
    except Forbidden as error:
        raise Refused(
            f"{seeds} does not let this node join. It needs a node certificate (--tls), or an"
            " admin's token in join_token (--join-token, FLOWACTOR_JOIN_TOKEN)"
        ) from error


def _join_token(config: NodeConfig) -> str:
    """A further process joins the first process of its machine, which has the same settings."""
    if config.core is not None and config.core.index:
        return config.core.token if config.tokens and not config.tls else ""
    return config.join_token


async def _ask_seed(client: Client, request: AdmitNode) -> NodeIdentity:
    """Ask a seed node to admit this node. The disk id belongs to this directory permanently."""
    own = request.address
    disk_id = request.disk
    admitted = await client.manage(request)
    assert isinstance(admitted, Admitted)
    view = await client.cluster.view()
    # The view may come from another seed, which has not applied the admission of this node yet.
    addresses = {node.node: node.address for node in view.nodes} | {admitted.node: own}
    disks = {node.node: node.disk for node in view.nodes if node.disk}
    disks[admitted.node] = disk_id
    return NodeIdentity(ClusterId(view.cluster), admitted.node, disk_id, addresses, disks=disks)
