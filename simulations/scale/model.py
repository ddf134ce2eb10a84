"""The cost model of ``docs/internals/scalability.md``: predicted costs of a cluster, and their
tolerances.
"""

from typing import Final

import attrs
from attrs import frozen

from flowactor.limits import BEAT_SECONDS, HEARTBEAT_TICKS, TICK_SECONDS

BEATS_PER_SECOND: Final = 1 / (HEARTBEAT_TICKS * TICK_SECONDS)

APPEND_BYTES: Final = 25
"""Size of an append message without its entry."""
STATE_BYTES: Final = 280
"""Fixed part of the management state: settings and clock."""
NODE_BYTES: Final = 76
CORE_BYTES: Final = 52
"""What a further process of a machine adds to ``NODE_BYTES``: its labels."""
GROUP_BYTES: Final = 38
SEAT_BYTES: Final = 9
"""Size of one group member in the management state: planned member, founder and voter."""
RANGE_BYTES: Final = 10
"""Each range of hash slots beyond one for each group. Their number depends on past moves."""


@frozen
class Shape:
    """Number of nodes, execution groups, and replicas of each group. With several ``cores``, the
    nodes are the processes of as many machines as a group has replicas, and the cluster places the
    groups itself.
    """

    nodes: int
    groups: int
    replicas: int
    cores: int = 1


@frozen
class Costs:
    """Costs of a cluster.

    Attributes:
        command_messages, command_bytes, command_syncs: for one command in an otherwise idle group,
            until all replicas have it. Bytes exclude the entry's data.
        management_messages, management_syncs: for one change of the cluster.
        awake_messages: messages per second of the cluster while no group is quiet.
        lead_messages: messages per second that the management group's leader sends for that group
            meanwhile.
        rest_frames: frames per second when all groups are quiet, for each pair of nodes of which
            one leads a group with the other as a member.
        state_bytes: size of the management group's state, without ``RANGE_BYTES``.
        busy_entries: entries per second in the management group's log, while runs come and go in
            all groups. Each one costs all nodes a sync.
    """

    command_messages: float
    command_bytes: float
    command_syncs: float
    management_messages: float
    management_syncs: float
    awake_messages: float
    lead_messages: float
    rest_frames: float
    state_bytes: float
    busy_entries: float


TOLERANCES: Final = Costs(
    command_messages=0.02,
    command_bytes=0.1,
    command_syncs=0.02,
    management_messages=0.02,
    management_syncs=0.02,
    awake_messages=0.1,
    lead_messages=0.1,
    rest_frames=0.02,
    state_bytes=0.1,
    busy_entries=0.1,
)
"""Permitted relative deviation from the prediction. Costs of a command follow from the protocol.
For periodic messages, a measuring window may contain one heartbeat more or less. Sizes depend on
the length of numbers and names.
"""


def costs_of(shape: Shape) -> Costs:
    """The predicted costs."""
    nodes, groups, followers = shape.nodes, shape.groups, shape.replicas - 1
    round_trips = (nodes - 1) + groups * followers
    seats = groups * shape.replicas
    node_bytes = nodes * NODE_BYTES + (nodes - nodes // shape.cores) * CORE_BYTES
    return Costs(
        command_messages=2 * followers,
        command_bytes=followers * APPEND_BYTES,
        command_syncs=shape.replicas,
        management_messages=2 * (nodes - 1),
        management_syncs=nodes,
        awake_messages=2 * round_trips * BEATS_PER_SECOND,
        lead_messages=(nodes - 1) * BEATS_PER_SECOND,
        rest_frames=2 / BEAT_SECONDS,
        state_bytes=STATE_BYTES + node_bytes + groups * GROUP_BYTES + seats * SEAT_BYTES,
        busy_entries=0,
    )


def deviations(predicted: Costs, measured: Costs) -> dict[str, float]:
    """Relative deviations of all costs outside their tolerance."""
    pairs = {
        field.name: (getattr(predicted, field.name), getattr(measured, field.name))
        for field in attrs.fields(Costs)
    }
    shares = {
        name: (found - expected) / (expected or 1) for name, (expected, found) in pairs.items()
    }
    return {name: off for name, off in shares.items() if abs(off) > getattr(TOLERANCES, name)}
