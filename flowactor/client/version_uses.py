"""The versions of workflow types that are in use, and the nodes that have them."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping

from attrs import frozen

from flowactor.protocol.selection import VersionCount


@frozen
class VersionUse:
    """A version that a node has registered, or that has open runs. Keyed actors have version 0.

    Attributes:
        open: the number of open runs, or for actors, the number that are not idle.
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
    """Sum what the groups have counted. Sorted by type and version."""
    by_version = defaultdict(list)
    for count in counts:
        by_version[count.workflow_type, count.version].append(count)
    uses = []
    for key, same in sorted(by_version.items()):
        owners = Counter[int]()
        for count in same:
            owners[count.node] += count.runs
        oldest_ns = min((count.oldest_ns for count in same if count.runs), default=0)
        nodes = tuple(sorted({count.node for count in same if not count.runs}))
        total = owners.total()
        parked = sum(count.parked for count in same)
        owned = {node: runs for node, runs in sorted(owners.items()) if node and runs}
        uses.append(VersionUse(*key, total, parked, oldest_ns, owned, nodes))
    return tuple(uses)
