"""The versions of workflow types that are in use, and the nodes that have them."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping

from attrs import frozen

from flowactor.protocol.selection import VersionCount


@frozen
class VersionUse:
    """A version that a node has registered, or that has open runs. Keyed actors have version 0.

    Attributes:
        open: the number of open runs, or of actors that have not been deleted.
        parked: how many of them are parked.
        oldest_ns: when the oldest of them started; 0 if there is none.
        owners: how many of them each node executes.
        nodes: the live nodes that have its code.
    """

    workflow_type: str
    version: int
    open: int
    parked: int
    oldest_ns: int
    owners: Mapping[int, int]
    nodes: tuple[int, ...]


def version_uses(counts: Iterable[VersionCount]) -> tuple[VersionUse, ...]:
    """Add up the counts of all groups, and return the result sorted by type and version.

    There are two kinds of count. One with ``runs`` has the open runs that a node owns, where node 0
    stands for no owner. One without ``runs`` says that the node is alive and has the code.
    """
    by_version = defaultdict(list)
    for count in counts:
        by_version[count.workflow_type, count.version].append(count)
    uses = []
    for key, version_counts in sorted(by_version.items()):
        owners = Counter[int]()
        for count in version_counts:
            owners[count.node] += count.runs
        oldest_ns = min((count.oldest_ns for count in version_counts if count.runs), default=0)
        nodes = tuple(sorted({count.node for count in version_counts if not count.runs}))
        total = owners.total()
        parked = sum(count.parked for count in version_counts)
        owned = {node: runs for node, runs in sorted(owners.items()) if node and runs}
        uses.append(VersionUse(*key, total, parked, oldest_ns, owned, nodes))
    return tuple(uses)
