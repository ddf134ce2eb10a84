"""Tells workflow runs from keyed actors, which have separate pages.

From level ``RANGE_SEARCHES`` on, a search can ask for actors or workflows directly. Below it, the
search must list their types.
"""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

from attrs import frozen

from flowactor.client.search import type_names
from flowactor.identity import ACTOR_VERSION, BUILT_IN_TYPES, describe_version
from flowactor.levels import RANGE_SEARCHES
from flowactor.protocol.views import ClusterView
from flowactor.web.visit import Visit

WORKFLOWS: Final = "workflows"
ACTORS: Final = "actors"


@frozen
class Kinds:
    """The types that a visitor may see.

    Attributes:
        workflows, actors: the types that the nodes have. While older nodes are in the cluster,
            ``workflows`` also has the other types of which runs exist.
    """

    cluster: ClusterView
    workflows: frozenset[str]
    actors: frozenset[str]

    @classmethod
    async def of(cls, visit: Visit) -> "Kinds":
        """Ask the cluster."""
        cluster = await visit.client.cluster.view()
        actor = describe_version(ACTOR_VERSION)
        # A node lists its types as "Order v2" or "Cart actor".
        known = [name.rpartition(" ") for node in cluster.nodes for name in node.workflows]
        known = [each for each in known if visit.may_see(each[0])]
        actors = frozenset(name for name, _, version in known if version == actor)
        workflows = {name for name, _, version in known if version != actor}
        if cluster.level < RANGE_SEARCHES and actors:
            # ``page(0)`` only counts the runs, as (type, status, number).
            stored = await visit.client.select().page(0)
            workflows |= {name for name, _, _ in stored.counts} - actors
        return cls(cluster, frozenset(workflows), actors)

    def narrow(self, options: Mapping[str, Any], kind: str) -> dict[str, Any]:
        """Limit the arguments of ``Client.select`` to ``WORKFLOWS`` or ``ACTORS``. Older nodes do
        not know that criterion, so during an upgrade the types are named instead.
        """
        if self.cluster.level >= RANGE_SEARCHES:
            return {**options, "actors": kind == ACTORS}
        built_in = {name for name, version in BUILT_IN_TYPES.items() if version == ACTOR_VERSION}
        if named := type_names(options.get("type")):
            types = [name for name in named if (name in self.actors | built_in) == (kind == ACTORS)]
        elif kind == WORKFLOWS and not self.actors:
            return dict(options)
        else:
            types = sorted(self.actors if kind == ACTORS else self.workflows)
        if types:
            return {**options, "type": types}
        return {**options, "started_before": datetime.fromtimestamp(0, UTC)}  # matches nothing
