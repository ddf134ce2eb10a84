"""Converts the views of nodes, groups and hash slot moves to JSON."""

from collections.abc import Collection, Iterable

from flowactor.client.views.json_shapes import Json, shape
from flowactor.protocol.group_health import GroupHealth, health_of_groups
from flowactor.protocol.key_views import NodeKeys
from flowactor.protocol.views import (
    ClusterView,
    GroupView,
    MoveView,
    NodeView,
    PlacementView,
)
from flowactor.protocol.worker_views import WorkersView


def cluster(view: ClusterView) -> Json:
    return {
        "cluster": view.cluster,
        "answered_by": view.node,
        "version": view.version,
        "level": view.level or None,
        "level_supported": view.level_supported or None,
        "level_held": view.level_held if view.level else None,
        "runs_open": view.runs_open,
        "runs_unchecked": view.unchecked_runs,
        "runs_frozen": view.frozen_runs,
        "slots_to_move": view.slots_to_move,
        "tolerance": view.tolerance and shape(view.tolerance),
        "nodes": [node(each) for each in view.nodes],
        "groups": list(all_groups(view)),
        **groups(view),
        "settings": dict(view.settings),
        **workers(view.workers or WorkersView(), without=("silent",)),
        "keys": [keys(each) for each in (view.keys.nodes if view.keys else ()) if each.family],
        "outboxes": [
            {"name": each.name, "waiting": each.waiting, "refused": each.refused}
            | {"waited_seconds": each.waited_ms / 1000, "current": each.is_current}
            for each in view.outboxes
        ],
        "problems": [shape(each) for each in view.problems],
    }


def keys(view: NodeKeys) -> Json:
    listed = [{"id": key_id, "fingerprint": each} for key_id, each in view.keys]
    return {"node": view.node, "in_use": view.in_use or None, "keys": listed}


def workers(view: WorkersView, without: Collection[str] = ()) -> Json:
    document = {
        "workers": [
            shape(each, {"is_draining": "draining"}, ("connected_ms",))
            | {"connected_seconds": each.connected_ms / 1000}
            for each in view.workers
        ],
        "labels": [
            shape(each, without=("waited_ms",)) | {"waited_seconds": each.waited_ms / 1000}
            for each in view.labels
        ],
        "silent": list(view.silent),
    }
    return {key: value for key, value in document.items() if key not in without}


def members(view: ClusterView) -> Json:
    return {"nodes": [node(each) for each in view.nodes]}


def groups(view: ClusterView) -> Json:
    health = health_of_groups(view)
    return {
        "placements": [placement(each, health[each.group]) for each in view.placements],
        "moves": [move(each) for each in view.moves],
    }


def node(view: NodeView) -> Json:
    without = ("disk", "disk_trouble", "missing", "low_space")
    return shape(view, without=without) | {"machine": view.machine or view.node}


def all_groups(view: ClusterView) -> Iterable[Json]:
    """All groups by id. The values of a group that no node reported are null."""
    reported: dict[int, GroupView] = {each.group: each for each in view.groups}
    for number, health in health_of_groups(view).items():
        known = reported.get(number)
        yield unknown_group(health) if known is None else group(known, health)


def group(view: GroupView, health: GroupHealth) -> Json:
    return {
        "group": view.group,
        "role": view.role,
        "term": view.term,
        "leader": view.leader,
        "last_index": view.last_index,
        "commit_index": view.commit_index,
        "applied_index": view.applied_index,
        "voters": list(health.voters),
        "learners": list(view.learners),
        **safety(health),
        "lags": {str(node): lag for node, lag in view.lags} if view.by_leader else None,
        "undelivered_messages": view.undelivered,
        "oldest_message_seconds": view.waited_ms / 1000,
    }


def unknown_group(health: GroupHealth) -> Json:
    """A group that no node has reported. It must have the same keys as the result of ``group``."""
    unknown = dict.fromkeys(("term", "leader", "last_index", "commit_index", "applied_index"))
    voters = {"voters": list(health.voters), "learners": None}
    return {
        "group": health.group,
        "role": "",
        **unknown,
        **voters,
        **safety(health),
        "lags": None,
        "undelivered_messages": None,
        "oldest_message_seconds": None,
    }


def safety(health: GroupHealth) -> Json:
    return {
        "has_majority": health.has_majority,
        "fault_tolerant": health.is_fault_tolerant,
        "removed": list(health.removed),
        "silent": list(health.silent),
    }


def placement(view: PlacementView, health: GroupHealth) -> Json:
    return shape(view) | {"voters": list(health.voters), **safety(health)}


def move(view: MoveView) -> Json:
    return shape(view, {"source": "from", "target": "to"})
