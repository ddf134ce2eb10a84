"""The checker of workers: their slots, results and leases, and the wait for them (I100 to I103).

A node claims a body for as long as it waits for the result. An unclaimed body may keep running
for one lease period, so that the run's next owner can adopt it instead of starting the step
again. A body in a thread, or one whose node has stopped in an orderly way, may run for ten minutes.

``Begin`` is the node's message that assigns an attempt.
"""

from collections.abc import Mapping
from itertools import chain
from typing import Final

from attrs import Factory, define, frozen

from flowactor.cluster.workers.connected import WorkerPool
from flowactor.cluster.workers.offers import StepKind
from flowactor.codec.payloads.api import payload_to_json
from flowactor.identity import describe_key
from flowactor.limits import WORKER_KEEP_SECONDS
from flowactor.protocol.workers import Begin
from flowactor.simulation.coverage import Coverage
from flowactor.simulation.failure import CheckFailed
from flowactor.steps import TakenSlots
from flowactor.worker.bodies import WorkerBody

LOOK_SECONDS: Final = 0.25
"""The interval between two calls of ``WorkersChecker.look``. Durations are counted in looks, so
that skipped time does not count.
"""
_LATE_SECONDS: Final = 1.0
"""How much longer than its lease a body may live, for messages that are on their way."""
_WAIT_SECONDS: Final = 3.0
"""How long an attempt may wait beside a free worker, in addition to a lease. For a lease, a node
that has gone silent may keep the slots that the worker has reserved for it.
"""


@frozen
class SeenNode:
    """A living node as one worker sees it. ``answers`` is False if it is paused or cut off."""

    pool: WorkerPool
    answers: bool


@define(eq=False)
class _Execution:
    """A body on a worker.

    Attributes:
        begin: the attempt that started it.
        owners: the nodes that were seen waiting for it.
        unclaimed: seconds since any node was waiting for it.
        unheard: seconds since any of the ``owners`` was able to answer the worker.
    """

    begin: Begin
    taken: TakenSlots
    owners: set[int] = Factory(set)
    unclaimed: float = 0.0
    unheard: float = 0.0


@define(eq=False)
class WatchedWorker:
    """The checker's record of one process of a worker.

    Attributes:
        bodies: those that use slots. An abandoned body stays here until it really ends.
        idle: for each node, how long its attempts have waited although this worker had room.
    """

    name: str
    label: str
    slots: int
    lease: float
    bodies: dict[WorkerBody, _Execution] = Factory(dict)
    idle: dict[int, float] = Factory(dict)

    def running(self) -> list[str]:
        """The names of the steps that have no outcome yet."""
        return [each.begin.step for body, each in self.bodies.items() if body.outcome is None]

    def forget_ended(self) -> None:
        """Drop the bodies that no longer use slots."""
        for body, execution in list(self.bodies.items()):
            if body.outcome is not None and execution.taken.is_returned:
                del self.bodies[body]

    def disturbed(self) -> None:
        """Restart the timers that depend on connections, because a fault has begun or ended."""
        self.idle.clear()
        for execution in self.bodies.values():
            execution.unheard = 0.0


class WorkersChecker:
    """Checks all workers of a run.

    Attributes:
        steps: the names of the steps that workers execute.
    """

    def __init__(self) -> None:
        self.steps: frozenset[str] = frozenset()
        self._results: Final[dict[tuple[str, str], list[bytes]]] = {}  # by run id and step
        self._assigned: Final[set[tuple[str, str]]] = set()  # (worker's name, ``Begin.key``)

    def assigned(self, worker: WatchedWorker, begin: Begin) -> None:
        """I101: a node asks a worker to adopt only a step that was assigned to it."""
        if begin.adopt and (worker.name, begin.key) not in self._assigned:
            raise CheckFailed(
                "I101",
                f"worker {worker.name} is asked to adopt {_shown(begin)}, which it never had",
            )
        self._assigned.add((worker.name, begin.key))

    def began(
        self, worker: WatchedWorker, body: WorkerBody, begin: Begin, taken: TakenSlots
    ) -> None:
        """I100: the bodies of a worker never need more slots than it has."""
        worker.forget_ended()
        worker.idle.clear()
        worker.bodies[body] = _Execution(begin, taken)
        self._results.setdefault(_step_of(begin), [])
        # The new body always counts, even if its slots have already been returned.
        used = sum(
            execution.begin.slots
            for execution in worker.bodies.values()
            if execution.taken is taken or not execution.taken.is_returned
        )
        if used > worker.slots:
            raise CheckFailed("I100", f"worker {worker.name} uses {used} of {worker.slots} slots")

    def adopted(
        self, worker: WatchedWorker, body: WorkerBody, begin: Begin, coverage: Coverage
    ) -> None:
        """I101: an attempt takes over only a body whose result would be a full one."""
        flaws = {
            "was cancelled": body.scope.cancel_called,
            "has failed": not isinstance(body.outcome, bytes | None),
            "has sent to a stream": body.reports.has_streamed,
        }
        for flaw in (flaw for flaw, has in flaws.items() if has):
            raise CheckFailed(
                "I101",
                f"attempt {begin.attempt} of {_shown(begin)} adopts a body on worker {worker.name}"
                f" that {flaw}",
            )
        coverage["body adopted" if body.outcome is None else "result adopted"] += 1
        if execution := worker.bodies.get(body):
            execution.owners.clear()
            execution.unclaimed = execution.unheard = 0.0

    def finished(self, body: WorkerBody, begin: Begin) -> None:
        """A body has its outcome."""
        if isinstance(body.outcome, bytes):
            self._results.setdefault(_step_of(begin), []).append(body.outcome)

    def recorded(self, run_id: str, step: str, result: bytes) -> None:
        """I101: the log records a result that an execution of that step has returned. The node may
        have encoded it again.
        """
        results = self._results.get((run_id, step))
        # None means that no worker has begun this step, so there is nothing to compare.
        if results is None or result in results:
            return
        if repr(payload_to_json(result)) not in (repr(payload_to_json(one)) for one in results):
            raise CheckFailed(
                "I101", f"no worker has returned the result of {step} of run {run_id}"
            )

    def look(self, worker: WatchedWorker, nodes: Mapping[int, SeenNode]) -> None:
        """Check the leases of a running worker, and I103: while it is connected and has room, no
        step waits for long.
        """
        worker.forget_ended()
        for body, execution in worker.bodies.items():
            if body.outcome is None and not body.scope.cancel_called:
                _check_lease(worker, body, execution, nodes)
        wanted_slots = {
            number: [kind.slots for kind in waiting_in(node.pool) if kind.label == worker.label]
            for number, node in nodes.items()
        }
        # The worker serves offers in order, so the largest step may hold up all others.
        needed = min(max(chain(*wanted_slots.values()), default=1), worker.slots)
        is_free = worker.slots - sum(each.begin.slots for each in worker.bodies.values()) >= needed
        for number, node in nodes.items():
            is_wanted = is_free and node.answers and bool(wanted_slots[number])
            is_wanted = is_wanted and any(one.name == worker.name for one in node.pool.workers())
            seconds = worker.idle.get(number, 0.0) + LOOK_SECONDS if is_wanted else 0.0
            worker.idle[number] = seconds
            if seconds > worker.lease + _WAIT_SECONDS:
                raise CheckFailed(
                    "I103",
                    f"on node {number}, a step has waited for {seconds:g} s although worker"
                    f" {worker.name} is connected and has room",
                )


def _check_lease(
    worker: WatchedWorker, body: WorkerBody, execution: _Execution, nodes: Mapping[int, SeenNode]
) -> None:
    """I102: a body ends at most a lease after the last claim on it, or the last answer of a node
    that has claimed it.
    """
    attempts = {
        number: node.pool.remote_attempt_of(execution.begin.key) for number, node in nodes.items()
    }
    claimants = {
        number for number, remote in attempts.items() if remote and remote.worker == worker.name
    }
    execution.owners |= claimants
    is_heard = any(node.answers for number, node in nodes.items() if number in execution.owners)
    execution.unclaimed = 0.0 if claimants else execution.unclaimed + LOOK_SECONDS
    execution.unheard = 0.0 if is_heard else execution.unheard + LOOK_SECONDS
    is_kept = body.is_in_thread or body.released_by is not None
    allowed = worker.lease + _LATE_SECONDS + (WORKER_KEEP_SECONDS if is_kept else 0)
    if (seconds := max(execution.unclaimed, execution.unheard)) > allowed:
        raise CheckFailed(
            "I102",
            f"{_shown(execution.begin)} still runs on worker {worker.name}, {seconds:g} s after its"
            f" last claim; the lease is {worker.lease:g} s",
        )


def waiting_in(pool: WorkerPool) -> list[StepKind]:
    """The kinds of steps that wait for a worker on this node."""
    queues = pool._offers.queues  # noqa: SLF001  # checkers look inside
    return [kind for kind, queue in queues.items() if queue.waiting]


def _step_of(begin: Begin) -> tuple[str, str]:
    return begin.run_id, describe_key((begin.scope, begin.step, begin.occurrence))


def _shown(begin: Begin) -> str:
    run_id, step = _step_of(begin)
    return f"step {step} of run {run_id}"
