"""The encryption keys that each node has, and their problems. No secret leaves a node."""

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.codec.sealing import Sealer
from flowactor.identity import NodeId
from flowactor.levels import NODE_CHECKS
from flowactor.security import Role
from flowactor.security.keys import fingerprint


@record(1440)
@frozen
class DescribeKeys:
    """Ask for the key ids of the nodes."""

    needs = Role.READER
    level = NODE_CHECKS
    feature = "listing the keys of the nodes"

    everywhere: bool = True


@record(1441)
@frozen
class NodeKeys:
    """The keys of one node.

    Attributes:
        family: the fingerprint of the HMAC key, which all copies of a key file share. It is empty
            if the node has no key file.
        keys: the id and the fingerprint of each key.
        in_use: the id of the key that encrypts new values, if any.
        missing: the ids of keys that the node has needed and does not have.
        problem: what is wrong with its key file, if anything.
    """

    node: NodeId
    family: str = ""
    keys: tuple[tuple[str, str], ...] = ()
    in_use: str = ""
    missing: tuple[str, ...] = ()
    problem: str = ""


@record(1442)
@frozen
class KeysView:
    """The keys of the ``nodes`` that answered."""

    nodes: tuple[NodeKeys, ...]


def keys_of(node: NodeId, sealer: Sealer) -> NodeKeys:
    """Describe the keys of a sealer."""
    if sealer.keys is None:
        return NodeKeys(node, missing=sealer.missing)
    ring = sealer.keys.ring
    return NodeKeys(
        node,
        fingerprint(ring.hmac_key).hex(),
        tuple((key_id, fingerprint(secret).hex()) for key_id, secret in ring.secrets.items()),
        ring.active or "",
        sealer.missing,
        sealer.keys.problem,
    )
