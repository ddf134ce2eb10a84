"""The typed events of a node, for logs, metrics and the simulator's timeline.

Nothing here is replicated state and nothing decides by it. An observer is called synchronously and
must not wait; it sees events of one node in the order they happened there.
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
    node: NodeId
    cluster: str
    address: str


@frozen
class NodeStopped:
    node: NodeId


@frozen
class HashSeedNotFixed:
    """An embedded node has started in a process with a random hash seed."""

    advice: str


@frozen
class SetOrderNotGuaranteed:
    """Like ``HashSeedNotFixed``, and workflows use ``code`` whose sets cannot be ordered."""

    code: str
    advice: str


@frozen
class ForeignFiles:
    """A new node keeps its data in a ``directory`` that already had ``count`` other files or
    folders. ``names`` has the first of them.
    """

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
    """The node was told to join through ``seeds``, but its data directory belongs to ``cluster``,
    which has no node at any of them, as far as is known here.
    """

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
    """A group came back from disk: applied state, and log entries above it to apply again."""

    group: GroupId
    applied: int
    last_index: int
    open_runs: int


@frozen
class LeaderChanged:
    """``leader`` 0 means unknown for now."""

    group: GroupId
    term: int
    leader: NodeId


@frozen
class LogTimeLeapt:
    """This node leads the group and has set its log time forward by more than a minute: the wall
    clocks of a majority say so. Timers up to then are due now.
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
    """A group's log no longer holds entries up to ``index``; the state does."""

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
    """The state that the leader sent has taken the place of this node's own."""

    group: GroupId
    index: int


@frozen
class LinkUp:
    peer: NodeId
    address: str


@frozen
class LinkDown:
    peer: NodeId
    reason: str


@frozen
class AccountActed:
    """Somebody with a certificate or token has changed something, or tried to: ``outcome`` is
    ``done``, or the error.
    """

    account: str
    role: str
    remote: str
    request: str
    target: str
    outcome: str


@frozen
class AccountRefused:
    """Somebody lacks the right for a request."""

    account: str
    role: str
    remote: str
    request: str
    target: str
    reason: str


@frozen
class LevelNotRaised:
    """A group accepts runs at a lower level, because a node has not reported its version."""

    group: GroupId
    level: int
    reason: str


@frozen
class DeclarationIgnored:
    """The app's declaration of a queue or schedule differs from the one that the cluster uses."""

    name: str
    reason: str


@frozen
class ForeignCluster:
    """The node at ``address`` belongs to another cluster, although one of the two nodes expected
    the other to be its peer. ``reason`` gives the likely cause and what to do.
    """

    address: str
    cluster: str
    reason: str


@frozen
class RunDiverged:
    """This node's code disagrees with what is committed; both sides are in ``mismatch``."""

    run_id: RunId
    workflow_id: str
    mismatch: str


@frozen
class RunEnded:
    run_id: RunId
    workflow_id: str
    status: str


@frozen
class RunFailed:
    """The code of a run raised ``error``. ``traceback`` has the same format as in
    ``AttemptFailed``. ``task`` is the path of its task, if any.
    """

    run_id: RunId
    workflow_id: str
    workflow_type: str
    error: str
    traceback: str
    task: str = ""


@frozen
class RunSuspected:
    """The last process of this node died, and this run may have killed it: by the step of this
    name, or by its workflow code if ``step`` is empty. ``place`` is the file and line of the step's
    call or of the workflow. It and ``workflow_id`` are empty if the node does not know them.
    For a task, ``task`` is its path, and ``place`` is empty.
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
    run_id: RunId
    step: str
    attempt: int


@frozen
class StepFinished:
    """``outcome`` is ``completed``, ``failed``, ``timed out``, ``cancelled``, ``not begun`` or
    ``deferred``.
    """

    run_id: RunId
    step: str
    attempt: int
    outcome: str


@frozen
class AttemptFailed:
    """An attempt of a step failed with ``error``. ``retry_seconds`` is the time until the next one,
    or None if there is none. ``traceback`` is a string of several lines, with the causes of the
    error and the members of an exception group. ``task`` is the path of its task, if any.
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
    """The node is stopping although ``count`` steps are still running."""

    count: int
    advice: str


@frozen
class StepAbandoned:
    """The body is still running, although it was cancelled or its time is up. The run does not wait
    for it. It keeps its slots until it ends. ``task`` is the path of its task, if any.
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
    """The body has blocked its event loop for ``seconds``, at the line ``place`` of the user's
    code. Each line is reported once.
    """

    run_id: RunId
    step: str
    attempt: int
    place: str
    seconds: float


@frozen
class WorkflowBlocked:
    """Code of a workflow, of a query or of a payload class has run for ``seconds`` without an
    ``await``, at the line ``place``. Other runs continue. Each line is reported once. ``run_id`` is
    empty if the code checked the arguments of a request.
    """

    run_id: RunId
    place: str
    seconds: float


@frozen
class ActorFailed:
    """An actor crashed and is restarted by its supervisor."""

    actor: str
    error: str


@frozen
class NodeOverloaded:
    """The node has refused a change with ``Overloaded``. ``waiting`` changes are queued, and it has
    ``refused`` this many since it started. Reported at most every 10 seconds.
    """

    group: GroupId
    reason: str
    waiting: int
    refused: int


@frozen
class StorageFailed:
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
