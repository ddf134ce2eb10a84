"""Replies of the management machine. They are records, as they are sent to clients."""

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.identity import GroupId, NodeId
from flowactor.machine.replies import Done, Rejected


@record(440)
@frozen
class Admitted:
    """The id of the admitted node. ``created`` is False if it had the id before."""

    node: NodeId
    created: bool


@record(441)
@frozen
class Created:
    """The id of a new group."""

    group: GroupId


ManagementReply = Done | Rejected | Admitted | Created
