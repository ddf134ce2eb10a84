"""Checks that queues respect their limits and their order, across all groups.

Each shard of a queue is a built-in actor. A run or step tells the actor that it has ``joined``,
in a signal named ``hear``. The actor *admits* it with an ``Admit`` message, which gives it a
concurrency slot, and later hears that it ``began`` and ``left``. The checker watches these
signals and messages, and keeps its own lists of waiting and admitted runs in a ``_Shard``. A
decision that the state machine makes in place of the actor counts as an activation.

A delayed run announces its due time in advance, and is ``expected`` until it joins. Meanwhile the
actor may defer runs that were due later (``machine.queues.due_order``).

- I96: within any time window, no more runs begin than the rate limit of the queue or key
  allows. No key has more slots than its limit, or is admitted while a ``RetryAfter`` holds it
  back. Every attempt of a queued step has its own admission.

- I97: a run never overtakes a run of higher priority that could begin, or an earlier run with
  the same key and priority. A queue hears of a run's children in the order in which they were
  started.

Both rules apply to each shard separately. Nodes and groups disagree about the time, so windows
are measured by the clock of the queue's actor. A run is earlier than another if the queue heard
of it first, unless one of them was delayed: then the run that was due first is earlier.
"""

from collections import Counter, deque
from collections.abc import Sequence
from math import ceil, inf
from typing import Any, Final

from attrs import Factory, define, evolve

from flowactor.codec.payloads.api import payload_to_json
from flowactor.identity import QUEUE_TYPE, RunId, StepKey, describe_key
from flowactor.levels import CHILDREN_IN_TURN
from flowactor.limits import NANOSECONDS, QUEUE_PRIORITY_MAX
from flowactor.machine import Machine
from flowactor.machine.commands import Command, Send
from flowactor.machine.events import RunEvent, SignalReceived, UpdateReceived
from flowactor.machine.messages.kinds import Admit, StartChild
from flowactor.machine.notices import Advanced, MessageSent
from flowactor.machine.queues.queued_runs import QUEUED_RUNS
from flowactor.machine.queues.queued_steps import name_in_queue
from flowactor.machine.start_policy import QueuePlace
from flowactor.simulation.checks.features.actors import ActorBook
from flowactor.simulation.failure import CheckFailed
from flowactor.workflow import Queue, Rate

_Ticket = tuple[str, int]
"""A run id and how often that run has joined, or the id of a step and its attempt.

A step's id is its run id, a space and its name. ``_Shard.starting`` and ``_began`` use the count 0
for every run, because an activation does not say which admission it follows.
"""
_HEAD_START: Final = 2**62
"""Subtracted from the order of a run that steps aside, to put it before all ordinary arrivals."""


@define
class _Entry:
    """A run or step in a queue.

    ``number`` is its position in the order of arrival, and ``order`` is its position in line.
    They are equal until the run steps aside. ``order`` then becomes negative, so that the run
    returns to the front of its priority. An entry with ``has_left`` stays listed until the actor
    has surely read that report.
    """

    workflow_id: str
    key: str
    priority: int
    number: int
    order: int
    has_left: bool = False
    is_aside: bool = False
    may_overtake_from: float = inf
    """The ``order`` of a run that joined earlier but was started later, and may be overtaken."""
    due_ns: int = 0
    may_be_deferred: bool = False
    """True if this run joined while the queue expected a run that was due no later."""
    predecessors: frozenset[tuple[str, int]] = frozenset()
    """The ids and due times of the runs with its key that were due earlier and still expected."""


@define
class _Shard:
    """The checker's record of a shard.

    Attributes:
        heard: the last number that was given to an arrival, or to a run that stepped aside.
        own_limits: key -> the limits that override the queue's settings for it, by name.
        known: the highest number of which the actor has surely taken note. It may admit a run
            before it has read the rest of its reports.
        queue: the queue's settings after the latest activation; None until it has any.
        now_ns: the actor's time in that activation.
        is_reviewed: turns off the check of the order between different keys. It is set once a key
            may be waiting for a reason that ``_admit`` does not model: a limit of its own, its
            rate, a ``RetryAfter``, a change of ``per_key``, or a slot that is kept.
        starting: the key of each run or attempt that was admitted under the present settings, and
            has not begun. The ticket of a run is 0 here.
        begun_ns: for the latest runs, the last time that the actor saw before they began. It is
            kept for each key, and under None for the whole shard.
        suspensions: (key, end) of each ``RetryAfter`` that the actor was sent, but may not have
            read.
        suspended_until_ns: key -> the end of the suspensions that the actor has surely read.
        expected: the key and the due time of each delayed run that has not joined.
        overstayers: the steps that have had a body running after its timeout. Their retries may
            use the slot that was kept for that body, and so overtake others.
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
    starting: dict[_Ticket, str] = Factory(dict)
    begun_ns: dict[str | None, deque[int]] = Factory(dict)
    latest_child: dict[RunId, int] = Factory(dict)
    own_limits: dict[str, dict[str, Any]] = Factory(dict)
    suspensions: list[tuple[str, int]] = Factory(list)
    suspended_until_ns: dict[str, int] = Factory(dict)
    expected: dict[str, tuple[str, int]] = Factory(dict)
    overstayers: set[str] = Factory(set)

    def limit(self, key: str, name: str) -> Any:
        """The ``per_key`` or the ``rate_per_key`` of a key."""
        if not key or self.queue is None:
            return None
        return self.own_limits.get(key, {}).get(name, getattr(self.queue, name))


class AdmissionsChecker:
    """Sees each activation once, when the first node applies its entry."""

    def __init__(self) -> None:
        self._shards: Final[dict[str, _Shard]] = {}  # by the run id of the queue's actor
        self._places: Final[dict[str, QueuePlace]] = {}  # by the id of the queued run
        # Queued child that has not joined yet -> its parent, and the number of its start message.
        self._children: Final[dict[str, tuple[RunId, int]]] = {}
        self._attempts: Final[set[_Ticket]] = set()  # every ticket that was ever admitted

    def sent(self, sent: MessageSent, level: int) -> None:
        """A run has sent a message. Keep the parent and the number of a queued child."""
        start = sent.send.message
        is_queued = isinstance(start, StartChild) and start.place and not start.delay_ns
        # Older levels do not promise the children's order.
        if is_queued and level >= CHILDREN_IN_TURN:
            self._children[sent.send.run_id] = (sent.lane.run_id, sent.number)

    def held(self, run_id: RunId, machine: Machine) -> None:
        """The hold of a run has changed. Keep the key and the priority of its start."""
        if queued := machine.records.table(QUEUED_RUNS).get(run_id, ""):
            self._places[run_id] = queued.place

    def advanced(self, fact: Advanced, actor: ActorBook | None) -> None:
        """A run has had an activation. ``actor`` is its record after that, if it is an actor."""
        self._began((fact.run_id, 0))
        if actor is not None and actor.info.workflow_type == QUEUE_TYPE:
            self.decided(actor, fact.advance.now_ns, fact.events, fact.advance.commands)

    def attempt_began(self, run_id: RunId, step: StepKey, attempt: int) -> None:
        """The body of a queued step begins."""
        ticket = (f"{run_id} {name_in_queue(step)}", attempt)
        if ticket not in self._attempts:
            name = f"attempt {attempt} of step {describe_key(step)} of run {run_id}"
            raise CheckFailed("I96", f"{name} began although its queue has not admitted it")
        self._began(ticket)

    def _began(self, ticket: _Ticket) -> None:
        """Count a run or attempt that has begun against the rate limits of its shard and key."""
        for shard in self._shards.values():
            if (key := shard.starting.pop(ticket, None)) is not None and shard.queue is not None:
                _check_rate(shard, None, shard.queue.rate, shard.queue.shards)
                _check_rate(shard, key, shard.limit(key, "rate_per_key"), shards=1)

    def decided(
        self, actor: ActorBook, now_ns: int, events: Sequence[RunEvent], commands: Sequence[Command]
    ) -> None:
        """Process one activation of a queue's actor, or a decision that the machine has made in its
        place: read its events, then check its admissions.

        Rate windows start afresh if the settings have changed or the actor's clock went back.
        """
        shard = self._shards.setdefault(actor.info.run_id, _Shard(actor))
        has_new_settings = False
        for event in events:
            if isinstance(event, SignalReceived) and event.name == "hear":
                self._hear(shard, event, now_ns)
            elif isinstance(event, SignalReceived) and event.name == "restore_order":
                _allow_overtaking(shard, payload_to_json(event.arguments)[0])
            elif isinstance(event, SignalReceived | UpdateReceived):
                has_new_settings |= event.name in ("declare", "redeclare", "change", "change_key")
                if event.name == "resume_key":
                    shard.suspensions = []
                    shard.suspended_until_ns = {}
        old_queue = shard.queue
        state = shard.actor.at_rest()
        shard.queue = state.queue
        shard.own_limits = {
            key: {name: per_key if name == "per_key" else rate for name in names}
            for key, (names, per_key, rate) in state.own_limits.items()
        }
        has_new_key_limit = old_queue and shard.queue and old_queue.per_key != shard.queue.per_key
        # ``state.tokens`` counts the admissions that still use up the rate of a key.
        if shard.own_limits or shard.suspensions or state.tokens or has_new_key_limit:
            shard.is_reviewed = True
        for send in commands:
            if isinstance(send, Send) and isinstance(send.message, Admit):
                # ``step`` is empty if a whole run is admitted.
                step = send.message.step
                ticket = (f"{send.run_id} {step}".rstrip(), send.message.ticket)
                key = _admit(shard, ticket)
                shard.starting[ticket if step else (send.run_id, 0)] = key
                self._attempts.add(ticket)
                if not has_new_settings:
                    _check_key(shard, key, now_ns)
        if (old_queue and has_new_settings) or now_ns < shard.now_ns:
            shard.starting.clear()
            shard.begun_ns.clear()
        shard.now_ns = now_ns
        if not shard.actor.current:
            # No handler is in progress, so the actor has read everything that it was sent.
            shard.known = shard.heard
            while shard.suspensions:
                key, until_ns = shard.suspensions.pop()
                shard.suspended_until_ns[key] = max(until_ns, shard.suspended_until_ns.get(key, 0))
            shard.waiting = {at: run for at, run in shard.waiting.items() if not run.has_left}
            shard.admitted = {at: run for at, run in shard.admitted.items() if not run.has_left}

    def _hear(self, shard: _Shard, event: SignalReceived, now_ns: int) -> None:
        """Apply the reports in one ``hear`` signal to the checker's lists.

        The meaning of ``ticket`` and ``details`` depends on the report:

        - ``joined``: the count in a ``_Ticket``, followed by the key and the priority.
        - ``expected``: the due time, followed by the key.
        - ``throttled``: the delay in nanoseconds, followed by the key.
        """
        news, *times = payload_to_json(event.arguments)
        for what, workflow_id, run_id, ticket, *details in news:
            if what == "joined":
                self._joined(shard, workflow_id, run_id, ticket, details)
                _note_due_time(shard, (run_id, ticket), heard_ns=max(times, default=0))
            elif what == "expected":
                shard.expected[run_id] = (details[0], ticket)
            elif what == "missing":
                shard.expected.pop(run_id, None)
            elif what == "began":
                self._began((run_id, 0))  # a run that is admitted again has no activation
            elif what == "aside":
                _step_aside(shard, run_id)
            elif what == "overstays":
                shard.overstayers.add(run_id)
                shard.is_reviewed = True
            elif what == "throttled":
                shard.suspensions.append((details[0], now_ns + ticket))
            elif what in ("left", "withdrew"):
                shard.expected.pop(run_id, None)
                # A node that has lost the run may still begin its attempt, at any time.
                shard.starting = {at: key for at, key in shard.starting.items() if at[0] != run_id}
                for (whose, _), run in (*shard.waiting.items(), *shard.admitted.items()):
                    if whose == run_id:
                        run.has_left = True

    def _joined(
        self, shard: _Shard, workflow_id: str, run_id: str, ticket: int, reported: list[Any]
    ) -> None:
        """Add a run or step to the waiting list. ``reported`` has its key and priority."""
        place = self._places.get(run_id)  # none if it was ended in its first entry
        key, priority = (place.key, place.priority) if place else reported
        is_first_time = ticket == 1
        if is_first_time and (child := self._children.pop(run_id, None)):
            parent, number = child
            if number < shard.latest_child.get(parent, 0):
                raise shard.actor.failure("I97", f"hears too late of child {workflow_id}")
            shard.latest_child[parent] = number
        shard.heard += 1
        entry = _Entry(workflow_id, key, priority, number=shard.heard, order=shard.heard)
        previous = shard.admitted.get((run_id, ticket - 1))
        if previous is not None and previous.is_aside:
            # The run returns after stepping aside, to the position that was kept for it.
            previous.has_left = True
            entry.order = previous.order
        shard.waiting[run_id, ticket] = entry


def _note_due_time(shard: _Shard, ticket: _Ticket, heard_ns: int) -> None:
    """Record when a run that has joined was due, and which delayed runs it must not overtake."""
    run = shard.waiting[ticket]
    _, run.due_ns = shard.expected.pop(ticket[0], (run.key, heard_ns))
    # A run that has stepped aside, or an interrupted step, has had its turn already.
    if run.order > 0 and run.priority != QUEUE_PRIORITY_MAX:
        run.may_be_deferred = any(due_ns <= run.due_ns for _, due_ns in shard.expected.values())
        run.predecessors = frozenset(
            (run_id, due_ns)
            for run_id, (key, due_ns) in shard.expected.items()
            if key and key == run.key and due_ns < run.due_ns
        )


def _allow_overtaking(shard: _Shard, run_ids: list[str]) -> None:
    """Record that these runs were started in this order. That concerns only runs without a key."""
    waiting = {run_id: run for (run_id, _), run in shard.waiting.items() if not run.key}
    first = inf
    for run in filter(None, map(waiting.get, reversed(run_ids))):
        if run.order > 0:
            first = run.may_overtake_from = min(first, run.order, run.may_overtake_from)


def _step_aside(shard: _Shard, run_id: str) -> None:
    """Record that a run steps aside. It counts as admitted, as it keeps the share of its key."""
    shard.starting.pop((run_id, 0), None)
    for (whose, _), run in shard.admitted.items():
        if whose == run_id and not run.has_left:
            shard.heard += 1
            run.is_aside = True
            run.order = shard.heard - _HEAD_START
    for ticket, run in shard.waiting.items():
        if ticket[0] == run_id and not run.has_left:
            shard.admitted[ticket] = evolve(run, is_aside=True)
            run.has_left = True


def _admit(shard: _Shard, ticket: _Ticket) -> str:
    """Check the order of an admission, and return its key."""
    run = shard.waiting.pop(ticket, None)
    if run is None:
        raise shard.actor.failure("I97", f"admits run {ticket[0]}, which does not wait in it")
    for run_id, due_ns in sorted(run.predecessors):
        if shard.expected.get(run_id) == (run.key, due_ns):
            raise shard.actor.failure("I97", f"admits run {ticket[0]} before delayed run {run_id}")
    per_key = shard.queue.per_key if shard.queue else None
    order = min(run.order, run.may_overtake_from)
    slots = Counter(other.key for other in shard.admitted.values())
    for other in shard.waiting.values():
        may_be_unread = other.number > max(shard.known, run.number)
        if other.has_left or may_be_unread or ticket[0] in shard.overstayers:
            continue
        if other.may_be_deferred and (other.key != run.key or other.due_ns >= run.due_ns):
            continue
        if other.key == run.key:
            is_overtaken = (-other.priority, other.order) < (-run.priority, order)
        else:
            is_full = other.key and per_key and slots[other.key] >= per_key
            is_overtaken = other.priority > run.priority and not (is_full or shard.is_reviewed)
        if is_overtaken:
            raise shard.actor.failure("I97", f"admits {_describe(run)} before {_describe(other)}")
    shard.admitted[ticket] = run
    return run.key


def _check_key(shard: _Shard, key: str, now_ns: int) -> None:
    slots = sum(run.key == key and not run.has_left for run in shard.admitted.values())
    limit = shard.limit(key, "per_key")
    if limit and slots > limit:
        raise shard.actor.failure("I96", f"gives key {key!r} {slots} slots, which is too many")
    if now_ns < shard.suspended_until_ns.get(key, 0):
        raise shard.actor.failure("I96", f"admits key {key!r} while a RetryAfter holds it back")


def _describe(run: _Entry) -> str:
    return f"{run.workflow_id} (number {run.number}, key {run.key!r}, priority {run.priority})"


def _check_rate(shard: _Shard, key: str | None, rate: Rate | None, shards: int) -> None:
    """Record that a run begins now, and check the sliding window. Key None means the shard."""
    if rate is None:
        return
    begun_ns = shard.begun_ns.setdefault(key, deque())
    begun_ns.append(shard.now_ns)
    share = ceil(rate.count / shards)
    if len(begun_ns) > share:
        seconds = (shard.now_ns - begun_ns.popleft()) / NANOSECONDS
        if seconds < rate.per:
            said = (
                f"lets {share + 1} runs{f' of key {key!r}' if key else ''} begin in {seconds:.3f} s"
            )
            raise shard.actor.failure("I96", f"{said}, but may {share} in {rate.per:g} s")
