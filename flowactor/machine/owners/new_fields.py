"""Decides which fields of users' classes a deploy is still adding. Since level 13.

A stored value does not say whether a field that its reader lacks is new or was removed. The nodes'
announcements do: **a field is new from the moment at which a node gains it, until all nodes have
it** (rule *newer_field_is_not_dropped*). With three nodes, of which ``+`` has the field:

=================  =========  ==================================================================
before             after      the field
=================  =========  ==================================================================
``- - -``          ``+ - -``  is new, and stays so if any node restarts with the same code
``+ + -``          ``- + -``  is still new, although its deploy is being rolled back
``+ + -``          ``+ + +``  is no longer new
``+ + +``          ``- + +``  is being removed. The rollback of a finished deploy looks the same
``- - +``          ``+ - +``  is new again, because its removal is being rolled back
=================  =========  ==================================================================

A node that joins gains all of its fields. Only nodes that share a workflow type are compared,
because a cluster may run several apps.

An execution group applies the rule to its voters, so its log has a field's announcement before any
value with that field. The management group applies it to all nodes, because a value can also come
from a node outside the group.

**Rejected alternatives.** If the process that started last counted as the newest, the restart of an
old node would lose fields. The order in which versions of the code first appeared is wrong after a
rollback. And if every field counted as new, a removal would send all runs to the nodes that are
about to be stopped.
"""

from collections.abc import Collection, Mapping
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.identity import NodeId

AWAITS_FIELD: Final = "The run continues on a node that has the field, as soon as one is available."
"""Part of the reason of a run that is parked for a new field. The reason is stored, and
``run_timeouts`` looks for this text in it, so the wording must not change.
"""


@record(3180)
@frozen
class NodeFields:
    """The fields of one node's code, as the sorted checksums of ``workflow.known_fields``.

    Attributes:
        workflows: the types and versions that the node runs.
        known: all of its fields.
        new: the fields that it has gained, and that another node has lacked ever since.
    """

    workflows: tuple[tuple[str, int], ...]
    known: tuple[int, ...]
    new: tuple[int, ...] = ()


def with_gained_fields(announced: NodeFields, before: NodeFields | None) -> NodeFields:
    """Return a node's entry after an announcement. ``before`` is its previous entry."""
    established = set() if before is None else set(before.known) - set(before.new)
    return evolve(announced, new=tuple(x for x in announced.known if x not in established))


def settled(
    fields: Mapping[NodeId, NodeFields], members: Collection[NodeId]
) -> dict[NodeId, NodeFields]:
    """Return the entries that change, because all ``members`` now have some of their new fields."""
    changed = {}
    for node, own in fields.items():
        if not own.new:
            continue
        types = {name for name, _ in own.workflows}
        lacking = set[int]()
        for member, other in fields.items():
            if member in members and any(name in types for name, _ in other.workflows):
                lacking |= set(own.new).difference(other.known)
        if len(lacking) < len(own.new):
            changed[node] = evolve(own, new=tuple(sorted(lacking)))
    return changed
