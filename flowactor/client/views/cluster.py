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
    """The state of the whole cluster.

    Keys:
        cluster, answered_by, version: the cluster's id, the node that has answered, and its version
            of flowactor.
        level, level_supported, level_held: the cluster's level, the highest level that all nodes
            support, and whether ``level hold`` keeps it from rising.
        runs_open: the number of open runs.
        runs_unchecked: the waiting runs that the check after a deploy has not reached yet.
        runs_frozen, slots_to_move: while runs move between groups, how many are being copied, and
            how many hash slots are left.
        tolerance: how many machines the current replicas can lose, the number that the cluster
            works toward, and the zones whose loss would stop a group.
        nodes: one entry for each process.
        groups: the state of each Raft group.
        placements: the planned layout of each execution group.
        moves: the moves in progress.
        settings: all cluster settings.
        workers: the connected workers.
        labels: the supply of workers and the demand for them.
        keys: the nodes that have a key file.
        outboxes: the waiting and refused rows of each outbox. If ``current`` is false, they are
            from an earlier count.
        problems: what needs attention, and what to do about it.
    """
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
    """The workers, and the steps that need them.

    Keys:
        workers: the connected workers. Each gets steps only from its ``nodes``.
        labels: the workers and steps of each label. ``unserved`` counts the waiting steps that no
            connected worker can execute.
        silent: the nodes that did not answer within a second. Their steps are missing from all
            numbers.
    """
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
    """A node, or one process of ``--cores``.

    Keys:
        node, address: its id and address.
        machine, zone: the id of its machine's first process, and the zone of that machine.
        reachable: whether the answering node is connected to it.
        state: ``joining``, ``member`` or ``leaving``.
        liveness: ``alive``, ``suspect`` (silent for 1.5 seconds, by default) or ``dead`` (silent
            for ``replace_after_seconds``).
        role, pin: ``voter`` or ``learner`` in the management group, and the role that an admin has
            requested.
        groups, runs_owned, workflows: its execution groups, the number of runs that it owns, and
            its workflow types.
        waits_seconds: how much longer this process of a new machine waits for a group, or 0.
    """
    without = ("disk", "disk_trouble", "missing", "low_space")
    return shape(view, without=without) | {"machine": view.machine or view.node}


def all_groups(view: ClusterView) -> Iterable[Json]:
    """All groups by id. The values of a group that no node reported are null."""
    reported: dict[int, GroupView] = {each.group: each for each in view.groups}
    for number, health in health_of_groups(view).items():
        known = reported.get(number)
        yield unknown_group(health) if known is None else group(known, health)


def group(view: GroupView, health: GroupHealth) -> Json:
    """The state of a Raft group.

    Keys:
        group, term, leader: its number, its Raft term, and its leader, which is 0 if none is known.
        role, last_index, commit_index, applied_index: from the answering node's replica. If it has
            none, ``role`` is empty and the indexes come from another node.
        voters, learners: its nodes.
        removed, silent: the voters that are permanently gone, and the voters that do not respond.
        has_majority: whether more than half of the voters respond and can write, and the group is
            not stalled.
        fault_tolerant: whether it would keep its majority after one more failure.
        lags: the entries that each follower lacks, which is the whole log if the leader has not
            heard from it.
        undelivered_messages, oldest_message_seconds: the unacknowledged messages of its runs, and
            the age of the oldest.
    """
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
    """An execution group, as the management group has planned it.

    Keys:
        group, state: its number, and ``active`` or ``draining``.
        members: the nodes that it should have.
        voters, learners: the nodes that it has now.
        has_majority, fault_tolerant, removed, silent: as for a group.
        slots, runs: the numbers of its hash slots and open runs. If no node answers for it,
            ``runs`` is the last reported number.
    """
    return shape(view) | {"voters": list(health.voters), **safety(health)}


def move(view: MoveView) -> Json:
    """A move of hash slots between two groups.

    Keys:
        move, from, to, slots: its number, the two groups, and the number of hash slots.
        phase: ``size``, ``freeze``, ``copy``, ``activate`` or ``forget``. A move that is aborted in
            the first three goes through ``thaw`` and ``discard``.
    """
    return shape(view, {"source": "from", "target": "to"})
