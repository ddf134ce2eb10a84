"""Operations in the log of the management group.

Requests of operators and of joining nodes are wrapped in ``ManagementRequest``, applied at most
once by session and sequence, and answered. Internal operations carry the values that they were
based on (term, epoch, version, phase), so a late or repeated one changes nothing.

``needs`` is the role that a request's caller must have.
"""

import enum

from attrs import field

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record, since
from flowactor.identity import GroupId, NodeId, SessionId, Slot
from flowactor.levels import AGREED_LEVEL, PATIENT_HANDOVERS
from flowactor.machine.operations import OpenSession
from flowactor.machine.owners.new_fields import NodeFields
from flowactor.placement.terms import MoveId, MovePhase, Pin
from flowactor.security import Role


class PlacementPolicy(enum.Enum):
    """Says whether the planner or an operator chooses the members of a group."""

    PLANNER = "planner"
    OPERATOR = "operator"


# -- requests -------------------------------------------------------------------------------------


@record(410)
@frozen
class AdmitNode:
    """Request a node id. The same ``disk`` always gets the same id. ``node`` is the id from a
    founding configuration; 0 requests a new one.
    """

    needs = Role.NODE

    disk: str
    address: str
    feature_level: int
    labels: tuple[tuple[str, str], ...] = ()
    node: NodeId = NodeId(0)


@record(411)
@frozen
class RemoveNode:
    """Remove a node permanently. A live one leaves gracefully, a silent one is removed at once."""

    needs = Role.ADMIN

    node: NodeId


@record(412)
@frozen
class PinNode:
    """Make a node a voter or a learner of the management group, or leave the choice to the
    engine.
    """

    needs = Role.ADMIN

    node: NodeId
    pin: Pin


@record(413)
@frozen
class CreateGroup:
    """Create a group of exactly these nodes."""

    needs = Role.ADMIN

    members: tuple[NodeId, ...]


@record(414)
@frozen
class SplitGroup:
    """Create a second group on the least busy nodes. Slots follow."""

    needs = Role.ADMIN

    group: GroupId


@record(415)
@frozen
class DrainGroup:
    """Move all slots out of a group, then end it."""

    needs = Role.ADMIN

    group: GroupId


@record(416)
@frozen
class AddMember:
    needs = Role.ADMIN

    group: GroupId
    node: NodeId


@record(417)
@frozen
class RemoveMember:
    needs = Role.ADMIN

    group: GroupId
    node: NodeId


@record(418)
@frozen
class MoveMember:
    """Replace ``node`` by ``successor`` in the group."""

    needs = Role.ADMIN

    group: GroupId
    node: NodeId
    successor: NodeId


@record(419)
@frozen
class SetPlacement:
    """Set who chooses the members from now on."""

    needs = Role.ADMIN

    group: GroupId
    placement: PlacementPolicy


@record(420)
@frozen
class SetMetadata:
    """Set a name. ``value`` None deletes it."""

    needs = Role.ADMIN

    group: GroupId
    name: str
    value: str | None


@record(421)
@frozen
class MoveSlots:
    """Move these slots to a group, whichever groups have them now."""

    needs = Role.ADMIN

    slots: tuple[Slot, ...]
    target: GroupId


@record(422)
@frozen
class AbortMove:
    needs = Role.ADMIN

    move: MoveId


@record(423)
@frozen
class ChangeSettings:
    """(name, value) pairs; see ``Settings``. 0 and 1 mean no and yes."""

    needs = Role.ADMIN

    changes: tuple[tuple[str, int], ...]


ManagementBody = (
    AdmitNode
    | RemoveNode
    | PinNode
    | CreateGroup
    | SplitGroup
    | DrainGroup
    | AddMember
    | RemoveMember
    | MoveMember
    | SetPlacement
    | SetMetadata
    | MoveSlots
    | AbortMove
    | ChangeSettings
)


@record(401)
@frozen
class ManagementRequest:
    """The counterpart of the execution machine's ``ClientOperation``, with the same fields."""

    session: SessionId
    sequence: int
    acknowledged: int
    body: ManagementBody


# -- internal operations --------------------------------------------------------------------------


@record(402)
@frozen
class AnnounceMember:
    """A node reports that it is up and follows the management group.

    The first announcement makes it a member; each one replaces the properties in the last. Valid
    only with the node's own ``disk``, and if ``announcement`` equals the number of announcements so
    far.
    """

    node: NodeId
    disk: str
    announcement: int
    incarnation: str
    address: str
    feature_level: int
    labels: tuple[tuple[str, str], ...] = ()


@record(403)
@frozen
class DeclareLiveness:
    """The leader of ``term`` has not heard from a node for a lease, or hears from it again. Valid
    only at exactly this epoch of the node's liveness.
    """

    node: NodeId
    term: int
    epoch: int
    alive: bool


@record(404)
@frozen
class ReportGroup:
    """The state of a group according to its leader (see ``GroupReport``). ``term`` is the leader's
    own. A report is ignored if its term, index, configuration index or version is lower than the
    last.
    """

    group: GroupId
    term: int
    index: int
    configuration_index: int
    version: int
    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]
    runs: int = 0
    bytes: int = 0


@record(405)
@frozen
class AdvanceMove:
    """A phase of a move is complete. That is committed in the log of the group that did the work,
    so it is true whoever reports it and however late. Valid only in exactly this phase.

    If the source has frozen only some ``slots``, the others become a later move.
    """

    move: MoveId
    phase: MovePhase
    slots: tuple[Slot, ...] = since(PATIENT_HANDOVERS, default=())


@record(2432)
@frozen
class SizeMove:
    """The source of a move can freeze its first ``slots`` slots at once. The other slots become a
    later move. Valid only in the phase ``SIZE``. Since level 12.
    """

    move: MoveId
    slots: int


@record(406)
@frozen
class FoundCluster:
    """The founders as (id, data directory, address). They know each other from before the first log
    entry.

    They become members of the cluster and of the first execution group, which gets all slots.
    Ignored once any node exists.

    ``greetings`` has the level and the zone of each founder, in the same order. The cluster then
    does not wait for their announcements to raise its level.
    """

    founders: tuple[tuple[NodeId, str, str], ...]
    greetings: tuple[tuple[int, str], ...] = since(AGREED_LEVEL, default=())


@record(2710)
@frozen
class ChooseSecret:
    """Set the cluster's ``promise_secret``. Ignored if it already has one. Since level 13."""

    secret: str = field(repr=False)


@record(3181)
@frozen
class AnnounceFields:
    """A process reports the fields of its classes (``machine.owners.new_fields``). Valid only while
    it is the node's announced process. Since level 13.
    """

    node: NodeId
    incarnation: str
    fields: NodeFields


ManagementOperation = (
    OpenSession
    | ManagementRequest
    | AnnounceMember
    | DeclareLiveness
    | ReportGroup
    | AdvanceMove
    | SizeMove
    | FoundCluster
    | ChooseSecret
    | AnnounceFields
)
