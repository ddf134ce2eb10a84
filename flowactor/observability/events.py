"""The typed events of a node, for logs, metrics and the simulator's timeline.

Nothing here is replicated state and nothing decides by it. An observer is called synchronously and
must not wait; it sees events of one node in the order they happened there.

The first paragraph of each event's docstring appears in the manual. A field ``task`` has the path
of the run's task, and is empty for other runs.
"""

from collections.abc import Callable
from datetime import UTC, datetime

import attrs

from flowactor._support.lazy_classes import frozen
from flowactor.codec.escaping import escaped
from flowactor.codec.truncation import cut_for_log
from flowactor.identity import GroupId, NodeId, RunId
from flowactor.limits import NANOSECONDS
from flowactor.machine.notices import OwnerChanged, RunParked
from flowactor.observability.connection_events import (
    CertificateChanged,
    CertificateProblem,
    ConnectionRefused,
    KeysChanged,
    KeysProblem,
    RequestFailed,
)


@frozen
class NodeStarted:
    """The node is ready."""

    node: NodeId
    cluster: str
    address: str


@frozen
class NodeStopped:
    """The node has stopped gracefully."""

    node: NodeId


@frozen
class HashSeedNotFixed:
    """An embedded node runs with a random hash seed. Set ``PYTHONHASHSEED=0``."""

    advice: str


@frozen
class SetOrderNotGuaranteed:
    """An embedded node runs with a random hash seed, and has ``code`` in which flowactor cannot fix
    the order of sets.
    """

    code: str
    advice: str


@frozen
class ForeignFiles:
    """A new node's data directory already has other files. ``names`` lists the first few."""

    directory: str
    count: int
    names: tuple[str, ...]
    advice: str = attrs.field(
        init=False,
        default="The node is adding its own files to these, so deleting the directory to start"
        " over would delete them too. Give the node a directory of its own.",
    )


@frozen
class JoinIgnored:
    """``--join`` names no known node of the cluster to which the data directory belongs."""

    node: NodeId
    cluster: str
    seeds: tuple[str, ...]


@frozen
class JoinDelayed:
    """A further process of ``--cores`` cannot join its cluster yet, and keeps trying."""

    process: int
    reason: str


@frozen
class Recovered:
    """The node has loaded a group's state up to the index ``applied``, and will apply the rest of
    the log again.
    """

    group: GroupId
    applied: int
    last_index: int
    open_runs: int


@frozen
class LeaderChanged:
    """A group has a new leader. ``leader`` is 0 if none is known."""

    group: GroupId
    term: int
    leader: NodeId


@frozen
class LogTimeLeapt:
    """The clock that a group's timers use has jumped forward by more than a minute, because the
    clocks of a majority say so.
    """

    group: GroupId
    before_ns: int
    after_ns: int


@frozen
class ClocksDiffer:
    """The wall clocks of this node and ``peer`` are more than a minute apart."""

    peer: NodeId
    its_clock_ns: int
    own_clock_ns: int


@frozen
class LogCompacted:
    """A group's log entries up to ``index`` were deleted. Its state includes them."""

    group: GroupId
    index: int


@frozen
class SnapshotSent:
    """A follower that was too far behind has received this leader's snapshot, and now uses it."""

    group: GroupId
    peer: NodeId
    index: int
    size_bytes: int


@frozen
class SnapshotFailed:
    """The transfer of a snapshot to or from ``peer`` has failed, and will be retried."""

    group: GroupId
    peer: NodeId
    reason: str


@frozen
class SnapshotReceived:
    """This node is receiving a snapshot from the leader. It already has ``offset`` bytes of it."""

    group: GroupId
    peer: NodeId
    index: int
    offset: int
    size_bytes: int


@frozen
class SnapshotInstalled:
    """This node has replaced a group's state with the leader's snapshot."""

    group: GroupId
    index: int


@frozen
class LinkUp:
    """Another node has connected."""

    peer: NodeId
    address: str


@frozen
class LinkDown:
    """The connection to another node has ended. The node keeps reconnecting."""

    peer: NodeId
    reason: str


@frozen
class AccountActed:
    """An entry of the audit log: an account has changed something, or tried to. ``outcome`` is
    ``done`` or the error.
    """

    account: str
    role: str
    remote: str
    request: str
    target: str
    outcome: str


@frozen
class AccountRefused:
    """An entry of the audit log: an account lacks the right for a request."""

    account: str
    role: str
    remote: str
    request: str
    target: str
    reason: str


@frozen
class LevelNotRaised:
    """A node has not reported its version, so new runs start under the rules of an older version.
    Start or remove that node.
    """

    group: GroupId
    level: int
    reason: str


@frozen
class DeclarationIgnored:
    """The app's declaration of a queue or schedule does not apply, because another app declares it
    too, or because an upgrade from 0.9.0 is unfinished.
    """

    name: str
    reason: str


@frozen
class ForeignCluster:
    """A known address belongs to another cluster. ``reason`` says what to do."""

    address: str
    cluster: str
    reason: str


@frozen
class RunDiverged:
    """This node's code disagrees with a run's history."""

    run_id: RunId
    workflow_id: str
    mismatch: str


@frozen
class RunEnded:
    """A run has ended."""

    run_id: RunId
    workflow_id: str
    status: str


@frozen
class RunFailed:
    """Workflow code has raised an error."""

    run_id: RunId
    workflow_id: str
    workflow_type: str
    error: str
    traceback: str
    task: str = ""


@frozen
class RunSuspected:
    """This run may have crashed the node's previous process, in ``step`` or, if that is empty, in
    its workflow code.

    ``place`` is the file and line of the step's call or of the workflow. It and ``workflow_id`` are
    empty if the node does not know them. A task has no ``place``.
    """

    run_id: RunId
    step: str
    workflow_id: str = ""
    place: str = ""
    task: str = ""
    advice: str = attrs.field(init=False)

    @advice.default
    def _advice(self) -> str:
        isolate = 'give the task the option "process"'
        if not self.task:
            isolate = "move it to a step with process=True"
        return (
            "The node's previous process died while this code was running. If the code exits,"
            f" crashes in C or uses too much memory, fix it or {isolate}. The run is parked if this"
            " keeps happening."
        )


@frozen
class StepStarted:
    """An attempt has started on this node."""

    run_id: RunId
    step: str
    attempt: int


@frozen
class StepFinished:
    """An attempt has ended as ``completed``, ``failed``, ``timed out``, ``cancelled``, ``not
    begun`` or ``deferred``.
    """

    run_id: RunId
    step: str
    attempt: int
    outcome: str


@frozen
class AttemptFailed:
    """An attempt has failed. The next one, if there is any, starts in ``retry_seconds``.

    ``traceback`` is a string of several lines, with the causes of the error and the members of an
    exception group.
    """

    run_id: RunId
    workflow_id: str
    step: str
    attempt: int
    retry_seconds: float | None
    error: str
    traceback: str
    task: str = ""


@frozen
class StepsCutOff:
    """The node stops although steps are still running. A longer ``--drain`` lets them end."""

    count: int
    advice: str


@frozen
class StepAbandoned:
    """A step is still running after its cancellation or timeout. It keeps its slots until it ends,
    but its run does not wait for it.
    """

    run_id: RunId
    step: str
    attempt: int
    task: str = ""


@frozen
class WorkerJoined:
    """A worker has connected to this node from the address ``remote``."""

    name: str
    remote: str
    labels: str
    slots: int


@frozen
class WorkerLeft:
    """The connection of a worker has ended. ``lost_attempts`` were still running there."""

    name: str
    lost_attempts: int
    reason: str


@frozen
class WorkerOutdated:
    """No longer reported, because such workers are refused. Stored values may name this class."""

    name: str
    step: str
    workflow_id: str
    advice: str


@frozen
class StepBlocked:
    """A step has blocked its event loop at the line ``place``. Each line is reported once. A
    library that the step has awaited gets 5 seconds, unless it makes no progress.
    """

    run_id: RunId
    step: str
    attempt: int
    place: str
    seconds: float


@frozen
class WorkflowBlocked:
    """Workflow code has run for ``seconds`` without an ``await``, at the line ``place``. Each line
    is reported once.

    That includes queries and the classes of values. Other runs continue. ``run_id`` is empty if the
    code checked the arguments of a request.
    """

    run_id: RunId
    place: str
    seconds: float


@frozen
class ActorFailed:
    """An internal part of the node has crashed, and is restarted."""

    actor: str
    error: str


@frozen
class NodeOverloaded:
    """The node has refused a change because it is too busy. ``refused`` counts the refusals since
    its start. Logged at most every 10 seconds.
    """

    group: GroupId
    reason: str
    waiting: int
    refused: int


@frozen
class StorageFailed:
    """The disk is nearly full, is full or has failed."""

    error: str


ObservedEvent = (
    NodeStarted
    | NodeStopped
    | ForeignFiles
    | JoinIgnored
    | JoinDelayed
    | HashSeedNotFixed
    | SetOrderNotGuaranteed
    | Recovered
    | LeaderChanged
    | LogTimeLeapt
    | ClocksDiffer
    | LogCompacted
    | SnapshotSent
    | SnapshotFailed
    | SnapshotReceived
    | SnapshotInstalled
    | LinkUp
    | LinkDown
    | ConnectionRefused
    | AccountActed
    | AccountRefused
    | LevelNotRaised
    | DeclarationIgnored
    | CertificateChanged
    | CertificateProblem
    | KeysChanged
    | KeysProblem
    | ForeignCluster
    | OwnerChanged
    | RunDiverged
    | RunParked
    | RunEnded
    | RunFailed
    | RunSuspected
    | StepStarted
    | StepFinished
    | AttemptFailed
    | StepAbandoned
    | StepsCutOff
    | StepBlocked
    | WorkerJoined
    | WorkerLeft
    | WorkerOutdated
    | ActorFailed
    | RequestFailed
    | NodeOverloaded
    | StorageFailed
    | WorkflowBlocked
)
Observer = Callable[[ObservedEvent], None]


def describe(event: ObservedEvent) -> str:
    """One line for a log: ``leader changed: group=1 term=2 leader=3``. A string of several lines,
    such as why a run was parked, is folded, and a traceback is left out. Points in time are in UTC.
    Control characters are escaped, and very long fields are cut.
    """
    name = type(event).__name__
    words = "".join(f" {letter.lower()}" if letter.isupper() else letter for letter in name).strip()
    fields = (
        _field(field.name, getattr(event, field.name))
        for field in attrs.fields(type(event))
        if field.name != "traceback" and (field.name != "task" or getattr(event, field.name))
    )
    return escaped(" ".join(f"{words}: {' '.join(fields)}".split()))


def _field(name: str, value: object) -> str:
    if name.endswith("_ns") and isinstance(value, int):
        at = datetime.fromtimestamp(value // NANOSECONDS, UTC)
        return f"{name.removesuffix('_ns')}={at:%Y-%m-%dT%H:%M:%SZ}"
    if isinstance(value, float):
        return f"{name}={value:g}"
    if name.endswith("_id"):  # folding would make it look like another id
        return f"{name}={escaped(cut_for_log(str(value)))}"
    return f"{name}={cut_for_log(f'{value}')}"
