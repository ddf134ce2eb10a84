"""The interface between a group's actor and the state machine that its log drives.

The same actor drives two kinds of machine: ``Machine`` holds runs and variables, and
``ManagementMachine`` holds the cluster's topology. ``apply_entry`` passes a committed Raft entry to
either kind, and ``nodes_with_work`` tells the leader which followers are waiting for that commit.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, Protocol, TypeVar, assert_never

from flowactor.codec.records import decode
from flowactor.identity import NodeId, SessionId
from flowactor.machine import InboxGrew, Machine, MoveWentOn, OwnerChanged, StepsDue
from flowactor.machine.commands import AnswerUpdate, SendValue
from flowactor.machine.entries import Batch, ClientOperation, decode_batch
from flowactor.machine.messages.operations import Deliver, Settle
from flowactor.machine.notices import (
    Advanced,
    HoldChanged,
    OwnerBalanced,
    ProgressRecorded,
    RunClosed,
    RunWoke,
)
from flowactor.machine.operations import Advance, OpenSession
from flowactor.placement.machine import ManagementMachine
from flowactor.placement.notices import MovesChanged
from flowactor.placement.operations import ManagementRequest
from flowactor.ports import RowWrite
from flowactor.raft import Configuration, Entry, EntryKind


class ApplyResult(Protocol):
    """The result of one log entry: replies to clients, and notices for the actors on this node."""

    @property
    def replies(self) -> Sequence[tuple[SessionId, int, Any]]: ...

    @property
    def notices(self) -> Sequence[Any]: ...


class StateMachine(Protocol):
    """A replicated state machine: runs and variables, or the cluster's topology."""

    @property
    def clock_ns(self) -> int:
        """Log time: the highest stamp applied so far."""

    @property
    def next_due_ns(self) -> int | None:
        """The log time of the next timer. A batch is due then, even if it is empty."""

    def has_backlog(self, now_ns: int) -> bool:
        """True if so many timers are due that operations should wait for some empty batches."""

    def apply(self, index: int, term: int, batch: Batch) -> ApplyResult:
        """Apply the committed log entry at ``index``, proposed in ``term``."""

    def configured(self, index: int, voters: tuple[NodeId, ...]) -> ApplyResult:
        """Apply the configuration entry at ``index``, which has these voters."""

    def take_writes(self) -> list[RowWrite]:
        """Return every row that changed since the last call, once each."""


M = TypeVar("M", bound=StateMachine)

AwaitedOperation = ClientOperation | ManagementRequest | OpenSession | Deliver | Settle
"""Operations that have a reply."""


def reply_key(operation: AwaitedOperation) -> tuple[SessionId, int]:
    """The session and sequence that identify an operation and its reply."""
    sequence = 0 if isinstance(operation, OpenSession) else operation.sequence
    return operation.session, sequence


def apply_entry(
    machine: StateMachine, entry: Entry, known: Mapping[bytes, Advance]
) -> ApplyResult | None:
    """Apply a committed log entry to the machine. Returns None if the entry has no content.

    ``known`` has activations that this node has proposed, by their encoding, which saves decoding
    them. The result is also None if the management machine ignores a joint configuration.
    """
    match entry.kind:
        case EntryKind.PAYLOAD:
            return machine.apply(entry.index, entry.term, decode_batch(entry.data, known))
        case EntryKind.CONFIGURATION:
            members: Configuration = decode(entry.data)
            if members.is_joint and isinstance(machine, ManagementMachine):
                return None  # the old voters count until the change is complete
            # In a joint configuration the old voters count too, and keep the runs they own.
            voters = tuple(sorted({*members.voters, *members.outgoing}))
            return machine.configured(entry.index, voters)
        case EntryKind.BLANK:
            return None
        case _:
            assert_never(entry.kind)


_OF_OWNERS: Final = frozenset({StepsDue, OwnerChanged, OwnerBalanced, HoldChanged})
"""Notices on which only the run's owner has to act."""
_AWAITED: Final = frozenset({AnswerUpdate, SendValue})
"""Commands for which a client may be waiting on any node."""


def nodes_with_work(
    machine: StateMachine, notices: Sequence[Any], leader: NodeId
) -> Iterator[NodeId]:
    """The nodes with new work after these notices, except the leader. They should learn of the
    commit at once instead of with the next heartbeat.
    """
    if isinstance(machine, Machine):
        nodes = _owners(machine, notices)
    elif isinstance(machine, ManagementMachine):
        nodes = _movers(machine, notices)
    else:
        return
    # A run without an owner yields the node id 0.
    yield from (node for node in nodes if node not in (0, leader))


def _owners(machine: Machine, notices: Sequence[Any]) -> Iterator[NodeId]:
    """The nodes of an execution group that need to act on these notices.

    New work for a run concerns only its owner. A slot migration concerns all voters, because any of
    them may have to fetch rows. So do results, answers to updates and stream values, because a
    client may be waiting for them on any node.
    """
    for notice in notices:
        kind = type(notice)
        if kind is InboxGrew or kind in _OF_OWNERS:
            if run := machine.runs.get(notice.run_id):
                yield run.owner
        elif (
            kind is MoveWentOn
            or kind is RunClosed
            or kind is RunWoke
            or (kind is ProgressRecorded and notice.values)
            or (kind is Advanced and not _AWAITED.isdisjoint(map(type, notice.advance.commands)))
        ):
            yield from machine.voters
        elif kind is ProgressRecorded and notice.checkpoints and notice.run_id in machine.runs:
            yield machine.runs[notice.run_id].owner  # a body waits for the commit


def _movers(machine: ManagementMachine, notices: Sequence[Any]) -> Iterator[NodeId]:
    """The members of both groups of each slot migration that made progress. After the last
    one, all nodes: a client may wait for that anywhere.
    """
    topology = machine.topology
    for notice in notices:
        if isinstance(notice, MovesChanged):
            if not topology.moves:
                yield from topology.nodes
            for move in filter(None, map(topology.moves.get, notice.moves)):
                for group in filter(None, map(topology.groups.get, (move.source, move.target))):
                    yield from group.members
