"""The checker of what queues admit, over all groups.

- I96: no window has more beginnings than the rate allows.
- I97: no run is admitted before one of a higher priority that may begin, or before an earlier one
  of its key and priority. A queue hears of the children of one run in the order of their starts.

Both hold for each shard. Nodes and groups disagree about the time, so windows are measured by the
clock of the queue's actor. A run is earlier than another if the queue has heard of it first.
"""

from collections import Counter, deque
from math import ceil
from typing import Final

from attrs import Factory, define

from flowactor.codec.payloads.api import payload_to_json
from flowactor.identity import QUEUE_TYPE, RunId
from flowactor.limits import NANOSECONDS
from flowactor.machine import Machine
from flowactor.machine.commands import Send
from flowactor.machine.events import SignalReceived, UpdateReceived
from flowactor.machine.level import CHILDREN_IN_TURN
from flowactor.machine.messages.kinds import Admit, StartChild
from flowactor.machine.notices import Advanced, MessageSent
from flowactor.machine.queues.queued_runs import QUEUED_RUNS
from flowactor.machine.start_policy import QueuePlace
from flowactor.simulation.checks.features.actors import ActorBook
from flowactor.workflow import Queue

_Ticket = tuple[str, int]
"""A run id, and how often that run has joined."""


@define
class _Entry:
    """A run in a queue. ``number`` rises with each run that the queue hears of."""

    workflow_id: str
    key: str
    priority: int
    number: int
    has_left: bool = False


@define
class _Shard:
    """The checker's record of a shard.

    Attributes:
        known: the highest number of which the actor has surely taken note. It may admit a run
            before it has read the rest of its news.
        is_reviewed: ``per_key`` was changed, which frees the keys little by little.
        starting: runs that were admitted under the present settings, and have not begun.
        begun_ns: for the latest runs, the last time that the actor saw before they began.
        latest_child: for each parent, the number of the message that started its latest child.
    """

    actor: ActorBook
    queue: Queue | None = None
    waiting: dict[_Ticket, _Entry] = Factory(dict)
    admitted: dict[_Ticket, _Entry] = Factory(dict)
    heard: int = 0
    known: int = 0
    is_reviewed: bool = False
    now_ns: int = 0
    starting: set[str] = Factory(set)
    begun_ns: deque[int] = Factory(deque)
    latest_child: dict[RunId, int] = Factory(dict)


class AdmissionsChecker:
    """Sees each activation once, when the first node applies its entry."""

    def __init__(self) -> None:
        self._shards: Final[dict[str, _Shard]] = {}
        self._places: Final[dict[str, QueuePlace]] = {}
        self._children: Final[dict[str, tuple[RunId, int]]] = {}

    def sent(self, sent: MessageSent, level: int) -> None:
        """A run has sent a message. Keep the parent and the number of a queued child."""
        start = sent.send.message
        is_queued = isinstance(start, StartChild) and start.place and not start.delay_ns
        if is_queued and level >= CHILDREN_IN_TURN:
            self._children[sent.send.run_id] = (sent.lane.run_id, sent.number)

    def held(self, run_id: RunId, machine: Machine) -> None:
        """The hold of a run has changed. Keep the key and the priority of its start."""
        if queued := machine.records.table(QUEUED_RUNS).get(run_id, ""):
            self._places[run_id] = queued.place

    def advanced(self, fact: Advanced, actor: ActorBook | None) -> None:
        """A run has had an activation. ``actor`` is its record after that, if it is an actor."""
        for shard in self._shards.values():
            if fact.run_id in shard.starting:
                shard.starting.remove(fact.run_id)
                _check_rate(shard)
        if actor is not None and actor.info.workflow_type == QUEUE_TYPE:
            self._decided(self._shards.setdefault(fact.run_id, _Shard(actor)), fact)

    def _decided(self, shard: _Shard, fact: Advanced) -> None:
        is_changed = False
        for event in fact.events:
            if isinstance(event, SignalReceived) and event.name == "hear":
                self._hear(shard, event)
            elif isinstance(event, SignalReceived | UpdateReceived):
                is_changed |= event.name in ("declare", "change")
        before, shard.queue = shard.queue, shard.actor.at_rest().queue
        shard.is_reviewed |= bool(before and shard.queue and before.per_key != shard.queue.per_key)
        for send in fact.advance.commands:
            if isinstance(send, Send) and isinstance(send.message, Admit):
                _admit(shard, (send.run_id, send.message.ticket))
        if (before and is_changed) or fact.advance.now_ns < shard.now_ns:
            shard.starting.clear()
            shard.begun_ns.clear()
        shard.now_ns = fact.advance.now_ns
        if not shard.actor.current:
            shard.known = shard.heard
            shard.waiting = {at: run for at, run in shard.waiting.items() if not run.has_left}
            shard.admitted = {at: run for at, run in shard.admitted.items() if not run.has_left}

    def _hear(self, shard: _Shard, event: SignalReceived) -> None:
        for what, workflow_id, run_id, ticket, *told in payload_to_json(event.arguments)[0]:
            if what == "joined":
                place = self._places.get(run_id)  # none if it was ended in its first entry
                key, priority = (place.key, place.priority) if place else told
                if ticket == 1 and (child := self._children.pop(run_id, None)):
                    parent, number = child
                    if number < shard.latest_child.get(parent, 0):
                        raise shard.actor.failure("I97", f"hears too late of child {workflow_id}")
                    shard.latest_child[parent] = number
                shard.heard += 1
                shard.waiting[run_id, ticket] = _Entry(workflow_id, key, priority, shard.heard)
            elif what == "left":
                for (whose, _), run in (*shard.waiting.items(), *shard.admitted.items()):
                    run.has_left |= whose == run_id


def _admit(shard: _Shard, ticket: _Ticket) -> None:
    run = shard.waiting.pop(ticket, None)
    if run is None:
        raise shard.actor.failure("I97", f"admits run {ticket[0]}, which does not wait in it")
    per_key = shard.queue.per_key if shard.queue else None
    slots = Counter(other.key for other in shard.admitted.values())
    for other in shard.waiting.values():
        if other.has_left or other.number > max(shard.known, run.number):
            continue
        if other.key == run.key:
            is_passed = (-other.priority, other.number) < (-run.priority, run.number)
        else:
            is_full = other.key and per_key and slots[other.key] >= per_key
            is_passed = other.priority > run.priority and not (is_full or shard.is_reviewed)
        if is_passed:
            raise shard.actor.failure("I97", f"admits {_told(run)} before {_told(other)}")
    shard.admitted[ticket] = run
    shard.starting.add(ticket[0])


def _told(run: _Entry) -> str:
    return f"{run.workflow_id} (number {run.number}, key {run.key!r}, priority {run.priority})"


def _check_rate(shard: _Shard) -> None:
    if shard.queue is None or shard.queue.rate is None:
        return
    rate, begun_ns = shard.queue.rate, shard.begun_ns
    begun_ns.append(shard.now_ns)
    share = ceil(rate.count / shard.queue.shards)
    if len(begun_ns) > share:
        seconds = (shard.now_ns - begun_ns.popleft()) / NANOSECONDS
        if seconds < rate.per:
            said = f"lets {share + 1} runs begin in {seconds:.3f} s"
            raise shard.actor.failure("I96", f"{said}, but may {share} in {rate.per:g} s")
