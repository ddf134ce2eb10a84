"""The background task of a node that has keys or compresses values.

Values can be sealed only once the cluster has reached a minimum level.
"""

from collections.abc import Callable, Mapping
from typing import Final, NoReturn

import trio

from flowactor.cluster.group_runtime import GroupRuntime
from flowactor.cluster.peers.connections import PeerConnections
from flowactor.codec.sealing import Sealer
from flowactor.errors import ConfigurationError
from flowactor.identity import GroupId
from flowactor.levels import SEALED_VALUES
from flowactor.node.key_checks import EncryptionMarker, key_facts
from flowactor.placement.level_hold import is_level_held
from flowactor.placement.state import Topology

_CHECK_SECONDS: Final = 1.0


async def watch_sealing(
    sealer: Sealer,
    marker: EncryptionMarker,
    runtimes: Mapping[GroupId, GroupRuntime],
    topology: Callable[[], Topology],
    links: PeerConnections,
) -> NoReturn:
    """Read the key file when it changes, and let the runs that waited for a key try again.

    Raises:
        ConfigurationError: the cluster cannot store sealed values. This stops the node.
    """
    ring = sealer.ring
    while True:
        await trio.sleep(_CHECK_SECONDS)
        sealer.refresh()
        # The marker is a file which records that this data directory needs encryption keys.
        marker.update()
        if sealer.ring is not ring:
            # Peers learn whether this node encrypts only from the hello that opens a connection.
            if bool(key_facts(ring)) != bool(key_facts(sealer.ring)):
                links.reconnect()  # the next hello tells each peer
            ring = sealer.ring
            for runtime in runtimes.values():
                runtime.run_actors.keys_changed()
                runtime.group.defer(runtime.leases.tick)  # it encrypts the schedules again
        if obstacle := _obstacle(topology(), links):
            marker.remove()
            raise (
                ConfigurationError(
                    f"--keys and --compress (keys= and compress= in Python) need level"
                    f" {SEALED_VALUES}, but {obstacle}. Start this node without them, upgrade all"
                    " nodes, release the level if it is held, and then add the options"
                )
            )


def _obstacle(topology: Topology, links: PeerConnections) -> str:
    """The reason why the level will not rise by itself. Empty if it is high enough, or may still
    rise.
    """
    if topology.feature_level >= SEALED_VALUES:
        return ""
    for node in topology.nodes_in_order():
        is_member = not node.state.is_gone and links.connected(node.id)
        if is_member and (level := links.level_of(node.id)) < SEALED_VALUES:
            return f"node {node.id} knows only level {level}"
    if is_level_held(topology):
        return f"the cluster is held at level {topology.feature_level}"
    return ""
