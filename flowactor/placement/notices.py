"""Notices: what an apply reports to its node, so that the node looks at the state again. They are
hints; the state itself is authoritative.
"""

from flowactor._support.lazy_classes import frozen
from flowactor.identity import GroupId, NodeId, SessionId
from flowactor.placement.replies import ManagementReply
from flowactor.placement.terms import MoveId


@frozen
class NodesChanged:
    """These nodes are new, or changed in address, state, liveness or role."""

    nodes: tuple[NodeId, ...]


@frozen
class GroupsChanged:
    """These groups are new, changed, have a new report, or ended."""

    groups: tuple[GroupId, ...]


@frozen
class MovesChanged:
    """These moves started, advanced or ended."""

    moves: tuple[MoveId, ...]


@frozen
class SlotsChanged:
    """The slot table has this new version."""

    version: int


@frozen
class SettingsChanged:
    """The settings or the feature level of the cluster changed, or the machines that wait."""


@frozen
class OperationIgnored:
    """An internal operation changed nothing, because the state had changed since it was
    proposed.
    """

    operation: str
    reason: str


ManagementNotice = (
    NodesChanged | GroupsChanged | MovesChanged | SlotsChanged | SettingsChanged | OperationIgnored
)


@frozen
class ManagementApplied:
    """The outcome of one log entry, in the same form as ``Applied`` of the execution machine."""

    replies: tuple[tuple[SessionId, int, ManagementReply], ...]
    notices: tuple[ManagementNotice, ...]
