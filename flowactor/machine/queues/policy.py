"""Decides which waiting run of a queue begins next. This is the whole policy of a queue.

The state machine calls it at the end of a log entry (``direct``), and the queue's actor calls it
for the messages that the machine leaves to it (``library.queues``). Both give it the same stored
state.

Each key has a line of waiting runs, sorted by priority and arrival. A key whose first run may begin
has an entry in ``turns``, which is sorted by that run's priority and then by age. A run has a queue
slot from its admission until the queue has handled its end.

The state machine reports each run's progress to ``hear``:

1. ``joined``: the run gets a place in its key's line, and ``line_up`` gives the key a turn.
2. ``admit`` takes the first turn, moves that key's first run to ``running``, and tells it to begin.
   The message repeats how often the run has joined (``ticket``), so that the run can ignore an
   outdated admission.
3. ``began``: sent only if a rate needs to know (``reports``).
4. ``left``: the slot is free again.

An attempt of a step is treated like a run, and its "run id" also has the name of the step. If it
leaves without beginning, it reports ``withdrew`` instead of ``left``.

For example, suppose that the runs a1, a2 and b1 wait in a full queue, with the keys a and b. Then
``turns`` has a and b. The next free slot goes to a1, and key a gets a new turn behind b. So the
runs begin in the order a1, b1, a2. Runs without a key share the key "".

**Rates.** Rates count from when a run begins, not from its admission. An admitted run keeps its
share of the rate until it begins. Otherwise many runs could begin at once after a failover.

The rate of a key works like a set of tokens: an admission takes one, and it comes back one window
after the run has begun. All tokens wait in a single map that is sorted by time, so one reminder
serves any number of keys, and a key that is not used leaves nothing behind.

**Stepping aside.** A parked job, for example, steps aside. It gives back its slot and any unused
share of the rate, but still counts for its key. When it joins again, it is ahead of all runs of its
key and priority that have never been admitted.

**Overstays.** The thread of an attempt may outlive its timeout or cancellation. The attempt then
reports ``overstays`` before it leaves, and its slot is *kept* until ``end_overstay`` arrives, from
the node or as a reminder. The queue does this, because the step's run may have ended by then. Only
the step's own retry may use the slot, so a thread that hangs does not delay that retry.

**Deadlocks.** A run that starts a child in its own queue can deadlock. Two seconds after any
change, the queue looks for parents whose children are still waiting and cannot get any other run's
slot, and treats them as deadlocked.

**Reading the code.** ``_remind`` schedules a call of the method with that name, and replaces an
earlier reminder with the same method and ``key``. Each map is sorted by its keys. Conditions such
as ``self.state.aside and ...`` only save a lookup in an empty map.

**What a change must preserve.**

- Since level 13, these decisions are replicated rules. Only a new level may change them.
- ``keys`` and ``turns`` must agree, so call ``line_up`` after changing a key's runs or limits.
- A decision reads only a few rows, however long the queue is.
- Messages and reminders store the names of the methods that they call, so these must stay.
"""

import math
from collections import Counter
from collections.abc import Iterable
from hashlib import blake2b
from itertools import islice, takewhile
from typing import Final, NamedTuple

from flowactor.limits import QUEUE_PRIORITY_MAX
from flowactor.machine.queues.due_order import DueOrder
from flowactor.machine.queues.state import News, Place, QueueLimits, QueueState, RateLimit, Window

AT_ONCE_MAX: Final = 200
"""The most runs or keys that one message handles. A reminder continues with the rest."""
DEADLOCK_SECONDS: Final = 2
"""How long after a change the queue looks for a deadlock, and so how often at most."""
OVERDUE_SECONDS_MIN: Final = 10
"""How long after deferring a run the queue asks whether the earlier runs are still coming."""
OVERDUE_SECONDS_MAX: Final = 600
"""The interval doubles up to this limit, because questions to a stopped group pile up."""
CHILDREN_MAX: Final = 32
"""Only this many of a run's latest children are checked for a deadlock."""
_SPACING: Final = 256
"""The distance between new numbers of arrivals and turns. It leaves room for ``restore_order``."""
_AHEAD: Final = 2**62
"""Subtracted from the arrival number of a run that steps aside, to put it before new runs."""


class Admission(NamedTuple):
    """A run or a step may begin.

    Attributes:
        entry: the run id, followed for a step by a space and its name.
        ticket: how often it has joined the queue, so that it can ignore an outdated admission.
        reports: it must tell the queue when it begins.
    """

    workflow_id: str
    entry: str
    ticket: int
    reports: bool


class QueuePolicy:
    """Makes the decisions of one shard at one moment, and changes its ``state`` accordingly.

    Attributes:
        admissions: what the caller must send, in this order.
        reminders: what the caller must set, as (method, key) -> (arguments, seconds). None instead
            of the seconds cancels a reminder.
        lost: the workflow ids of delayed runs that will never join. The caller must log them.
    """

    def __init__(self, state: QueueState, now_ns: int) -> None:
        self.state: Final = state
        self._now_ns: Final = now_ns
        self.admissions: Final[list[Admission]] = []
        self.reminders: Final[dict[tuple[str, str], tuple[tuple[object, ...], float | None]]] = {}
        self.lost: Final[list[str]] = []

    def _remind(self, method: str, *arguments: object, after: float | None, key: str = "") -> None:
        self.reminders[method, key] = (arguments, after)

    def review(self, first: str) -> None:
        """Give a turn to the keys that a new ``per_key`` or ``rate_per_key`` has freed."""
        keys = list(islice(self.state.keys.keys_from(first), AT_ONCE_MAX + 1))
        if len(keys) > AT_ONCE_MAX:
            self._remind("review", keys.pop(), after=0)
        for key in keys:
            self.line_up(key)
        self.admit()

    # -- runs -------------------------------------------------------------------------------------

    def hear(self, news: list[News], heard_ns: int = 0) -> None:
        """Runs are expected, have joined, begun, stepped aside or left, or wait for a child.
        ``heard_ns`` is when these events reached the inbox, or 0 below level 11.
        """
        if self.state.expected or any(event[0] in ("expected", "missing") for event in news):
            news = self._in_due_order(news, heard_ns)
        self._handle(news)

    def join_deferred(self, scope: str) -> None:
        """Continue with the deferred runs that were too many for one message."""
        ready = self._take_deferred(scope, AT_ONCE_MAX)
        # If the concurrency has changed, runs with other keys may be waiting for these.
        self._handle(ready + self._take_deferred("", AT_ONCE_MAX) if scope else ready)

    def _handle(self, news: list[News]) -> None:
        for what, workflow_id, run_id, ticket, key, priority in news:
            if what == "aside":
                self._step_aside(run_id)
            elif self.state.aside and what in ("joined", "left") and run_id in self.state.aside:
                # It stops counting for its key, and rejoins with its reserved arrival number.
                own_key, number = self.state.aside.pop(run_id)
                self.line_up(own_key, change=-1)
                if what == "joined":
                    self._add((key, -priority, number), workflow_id, run_id, ticket)
            elif what == "joined" and self.state.kept and self._may_reuse_slot(run_id):
                self.line_up(self.state.kept.pop(run_id), change=-1)
                self._let_begin(key, workflow_id, run_id, ticket)
            elif what == "overstays":
                # Here ``ticket`` is the longest stay in nanoseconds, and ``priority`` the attempt.
                self._begin_overstay(run_id, priority, ticket)
            elif what == "joined" and self._need_not_wait(key):
                self._let_begin(key, workflow_id, run_id, ticket)
            elif what == "joined":
                self.state.number += _SPACING
                self._add((key, -priority, self.state.number), workflow_id, run_id, ticket)
            elif what == "waits":
                # Here ``key`` is the child's run id.
                self._note_child(workflow_id, run_id, key)
            elif what == "throttled":
                # A step has raised ``RetryAfter``. Here ``ticket`` is the delay in nanoseconds.
                self._suspend_key(key, self._now_ns + ticket)
            elif admitted := self.state.running.get(run_id):
                # An admitted run "began", "left", or "withdrew" without beginning.
                admitted_key, reports = admitted
                if what == "withdrew":
                    self._withdrew(run_id, admitted_key, reports)
                else:  # a run may leave without having reported that it began
                    self._began(run_id, admitted_key, reports)
                if what != "began":
                    del self.state.running[run_id]
                    if self.state.parents:
                        self.state.parents.pop(run_id, None)
                    if not (self.state.overstays and self._keep_slot(run_id, admitted_key)):
                        self.line_up(admitted_key, change=-1)
            elif waiting := self.state.places.get(run_id):
                self._remove(waiting)
                waiting_key, _, _ = waiting  # it has left before its admission
                self.line_up(waiting_key)
        self.watch()
        self.admit()

    def restore_order(self, run_ids: list[str], began_ns: int) -> None:
        """One node has received the starts of these runs in this order. Move each run that has
        fallen behind a later one to just before it (see ``cluster.api.queued_bursts``).

        No run moves back, so it stays ahead of everything that was started after it. The runs of
        one key keep their order, and only the key's turn moves.
        """
        if self.state.queue is None or self.state.queue.concurrency == 1:
            return
        first_arrival = first_turn = self.state.number + 1
        for run_id in reversed(run_ids):
            place = self.state.places.get(run_id)
            if place is None or place[2] < 0:  # a negative number belongs to a run that returns
                continue
            if (
                self.state.arrivals[place[2]] < began_ns
            ):  # its start was only repeated in this burst
                continue
            if place[0]:
                first_turn = self._move_turn(place, first_turn)
            else:
                first_arrival = self._move_run(place, first_arrival)

    def _move_run(self, place: Place, before: int) -> int:
        """Give a run an arrival number below ``before``, and return the lower of the two."""
        key, rank, number = place
        if number < before or before - 1 in self.state.arrivals:
            return min(number, before)
        arrived_ns = self.state.arrivals[before]
        self._add((key, rank, before - 1), *self._remove(place))
        self.state.arrivals[before - 1] = arrived_ns
        return before - 1

    def _move_turn(self, place: Place, before: int) -> int:
        """Like ``_move_run``, for the turn that a run's key got when the run joined."""
        key, rank, arrival = place
        number = arrival + _SPACING
        if self.state.turns.get((rank, number)) != key:
            return before
        if number < before or (rank, before - 1) in self.state.turns:
            return min(number, before)
        admitted, _ = self.state.keys[key]
        self.state.turns[rank, before - 1] = self.state.turns.pop((rank, number))
        self.state.keys[key] = (admitted, (rank, before - 1))
        return before - 1

    def admit(self) -> None:
        """Let as many runs begin as the limits allow."""
        queue = self.state.queue
        if self.state.returns:
            self._return_tokens()
        if queue is None or self.state.pause_note is not None:
            return
        # A shortcut for the common case: there is no rate, and only runs without a key can begin.
        if queue.concurrency and queue.rate is None and len(self.state.turns) == 1:
            room = self.share(queue, queue.concurrency) - self._slots_taken()
            if 0 < room <= AT_ONCE_MAX:
                _, keyless_turn = self.state.keys.get("", (0, None))
                if keyless_turn:
                    self._admit_without_keys(room)
                    return
        for _ in range(AT_ONCE_MAX):
            if not self.state.turns or not self._has_room(queue):
                return
            # Unlike a dict, a ``Map`` pops its first item.
            _, key = self.state.turns.popitem()
            admitted, _ = self.state.keys[key]
            self.state.keys[key] = (admitted, None)
            if place := self._next_of(key, admitted):
                self._let_begin(key, *self._remove(place))
        self._remind("admit", after=0)

    def _admit_without_keys(self, count: int) -> None:
        """Admit up to ``count`` runs that have no key. No other key has a turn, so their line can
        be read in one go.
        """
        line = takewhile(lambda place: not place[0], self.state.lines.keys_from(("",)))
        places = list(islice(line, count))
        for workflow_id, run_id, ticket in map(self._remove, places):
            self.state.running[run_id] = ("", False)
            self.admissions.append(Admission(workflow_id, run_id, ticket, reports=False))
        self.line_up("", change=len(places))

    def _let_begin(self, key: str, workflow_id: str, run_id: str, ticket: int) -> None:
        """Admit a run: take its slot and its key's token, and send it the admission. If any rate
        applies, the run must report when it begins.
        """
        reports = self.state.queue is not None and self.state.queue.rate is not None
        _, rate = self.limits_of(key)
        if rate:
            self.state.unstarted[run_id] = window = window_of(key, rate)
            self.state.tokens[window] = self.state.tokens.get(window, 0) + 1
            reports = True
        self.state.running[run_id] = (key, reports)
        self.state.starting += 1 if reports else 0
        self.line_up(key, change=+1)
        self.admissions.append(Admission(workflow_id, run_id, ticket, reports))

    def _need_not_wait(self, key: str) -> bool:
        """True if a new run would be next anyway. It then costs no rows in the lines."""
        if self.state.queue is None or self.state.pause_note is not None or self.state.turns:
            return False
        is_key_idle = not (key and key in self.state.keys) and not self._is_throttled(key)
        return is_key_idle and self._has_room(self.state.queue)

    def _has_room(self, queue: QueueLimits) -> bool:
        """True if the queue's concurrency and rate allow another run now. If the rate will allow
        one at a known time, this also sets a reminder for that time.
        """
        if self.is_full(queue):
            return False
        seconds = self.rate_seconds(queue)
        if 0 <= seconds < math.inf:
            self._remind("admit", after=seconds + 1e-6)
        return seconds < 0

    def is_full(self, queue: QueueLimits) -> bool:
        limit = queue.concurrency
        return limit is not None and self._slots_taken() >= self.share(queue, limit)

    def _slots_taken(self) -> int:
        return len(self.state.running) + len(self.state.kept)

    def rate_seconds(self, queue: QueueLimits) -> float:
        """The seconds until the queue's rate allows another run. The result is negative if a run
        may begin now, and infinite if admitted runs that have not begun take up the whole rate.

        For example, at 5 runs a minute with 2 still starting, the third latest beginning must be
        more than a minute old.
        """
        if queue.rate is None:
            return -1
        free = self.share(queue, queue.rate.count) - self.state.starting
        if free <= 0:
            return math.inf
        if len(self.state.begun) < free:
            return -1
        return queue.rate.per - (self._now_ns - self.state.begun[-free]) / 1e9

    def share(self, queue: QueueLimits, limit: int) -> int:
        """This shard's part of a limit."""
        share, remainder = divmod(limit, queue.shards)
        shard_number = int(self.state.shard.partition("/")[2] or 0)
        return share + 1 if shard_number < remainder else share

    def _began(self, run_id: str, key: str, reports: bool) -> None:
        """Count an admitted run against the rates from now on, if its report was still expected."""
        if reports:
            self.state.running[run_id] = (key, False)
            self.state.starting -= 1
            times_to_keep = (
                self.state.queue.rate.count if self.state.queue and self.state.queue.rate else 0
            )
            if times_to_keep:
                self.state.begun.append(self._now_ns)
            # Dropping at most two bounds the work, and still shrinks the log after a change.
            self.state.begun.drop(min(2, len(self.state.begun) - times_to_keep))
            if self.state.unstarted and (window := self.state.unstarted.pop(run_id, None)):
                _, window_ns = window
                # The extra microsecond puts the key's next run strictly outside the window.
                self._return_at(self._now_ns + window_ns + 1000, window)

    def _withdrew(self, run_id: str, _: str, reports: bool) -> None:
        """Undo the effect on the rates of an admission that the run did not use."""
        self.state.starting -= 1 if reports else 0
        if window := self.state.unstarted.pop(run_id, None):
            self._return_token(window)

    def _step_aside(self, run_id: str) -> None:
        """Move a run to ``aside``, where it has no slot but counts as admitted for its key."""
        if admitted := self.state.running.pop(run_id, None):
            key, reports = admitted
            self._withdrew(run_id, key, reports)
            self.state.parents.pop(run_id, None)
            self.state.number += 1
            self.state.aside[run_id] = (key, self.state.number - _AHEAD)
            self.line_up(key)
        elif waiting := self.state.places.get(run_id):  # it had joined again, and was paused
            key, _, number = waiting
            self._remove(waiting)
            self.state.aside[run_id] = (key, number)
            self.line_up(key, change=+1)

    def _add(self, place: Place, workflow_id: str, run_id: str, ticket: int) -> None:
        """Put a run in its key's line. The key needs a new turn only if it has none, or if this run
        has a higher priority than its first one.
        """
        key, rank, number = self.state.places[run_id] = place
        self.state.lines[place] = (workflow_id, run_id, ticket)
        self.state.arrivals[number] = self._now_ns
        _, turn = self.state.keys.get(key, (0, None))
        if turn is None or rank < turn[0]:
            self.line_up(key)

    def _remove(self, place: Place) -> tuple[str, str, int]:
        """Take a run out of its line, and return its workflow id, run id and ticket."""
        run = self.state.lines.pop(place)
        _, run_id, _ = run
        _, _, arrival = place
        del self.state.places[run_id], self.state.arrivals[arrival]
        return run

    def _next_of(self, key: str, admitted: int) -> Place | None:
        """The first waiting run of a key, unless the key is at its limit."""
        per_key, _ = self.limits_of(key)
        if (per_key and admitted >= per_key) or self._is_throttled(key):
            return None
        # If this key has no waiting run, the next place belongs to another key.
        place = next(self.state.lines.keys_from((key,)), None) if self.state.lines else None
        return place if place and place[0] == key else None

    def line_up(self, key: str, change: int = 0) -> None:
        """Add ``change`` to a key's count of admitted runs, and bring its turn up to date.

        A key keeps its turn while it has a run that may begin with the same rank. A new turn comes
        after all other turns of that rank, so the keys are served round-robin.
        """
        admitted, turn = self.state.keys.get(key, (0, None))
        admitted += change
        if turn and change < 0:  # a free slot cannot cost a key its turn
            self.state.keys[key] = (admitted, turn)
            return
        place = self._next_of(key, admitted)
        # Both ``place[1]`` and ``turn[0]`` are ranks.
        if turn and (place is None or place[1] != turn[0]):
            del self.state.turns[turn]
            turn = None
        if place and turn is None:
            self.state.number += _SPACING
            turn = (place[1], self.state.number)
            self.state.turns[turn] = key
        # A throttled key stays listed, so that ``review`` finds it if its limits change.
        if admitted or turn or self._is_throttled(key):
            self.state.keys[key] = (admitted, turn)
        else:
            self.state.keys.pop(key, None)

    # -- threads that keep running after a timeout ------------------------------------------------

    def _begin_overstay(self, run_id: str, attempt: int, stay_ns: int) -> None:
        attempts = self.state.overstays.get(run_id, [])
        if run_id in self.state.running and -attempt not in attempts:
            self.state.overstays[run_id] = [*attempts, attempt]
            after, name = stay_ns / 1e9, _reminder_key(f"{run_id} {attempt}")
            self._remind("end_overstay", run_id, attempt, after=after, key=name)

    def _keep_slot(self, run_id: str, key: str) -> bool:
        """A step leaves. Return True if its slot stays taken. One slot covers all its threads."""
        attempts = [attempt for attempt in self.state.overstays.pop(run_id, []) if attempt > 0]
        if not attempts:
            return False
        self.state.overstays[run_id] = attempts
        if run_id in self.state.kept:  # this attempt has had another slot
            return False
        self.state.kept[run_id] = key
        return True

    def _may_reuse_slot(self, run_id: str) -> bool:
        """True if the step has kept its slot, and no pause or rate holds its retry back."""
        key = self.state.kept.get(run_id)
        if key is None or self.state.queue is None or self.state.pause_note is not None:
            return False
        return not self._is_throttled(key) and self.rate_seconds(self.state.queue) < 0

    def end_overstay(self, run_id: str, attempt: int) -> None:
        """The thread of this attempt has ended, or has had its ``cancel_timeout``."""
        name = _reminder_key(f"{run_id} {attempt}")
        self._remind("end_overstay", run_id, attempt, after=None, key=name)
        attempts = self.state.overstays.pop(run_id, [])
        if attempt in attempts:
            attempts = [each for each in attempts if each != attempt]
        elif run_id in self.state.running:  # the node was faster than the messages of the run
            attempts = [*attempts, -attempt]
        if attempts:
            self.state.overstays[run_id] = attempts
        if run_id in self.state.kept and max(attempts, default=0) <= 0:
            if run_id not in self.state.running:
                self.state.overstays.pop(run_id, None)
            self.line_up(self.state.kept.pop(run_id), change=-1)
            self.admit()

    # -- the order of delayed runs ----------------------------------------------------------------

    def _in_due_order(self, news: list[News], heard_ns: int) -> list[News]:
        """Return the events to handle now, including the deferred ones whose turn has come."""
        order = DueOrder(self.state.expected, self.state.due_times)
        ready: list[News] = []
        for event in news:
            what, _, run_id, ticket, key, _ = event
            if what == "joined" and self._defer(order, event, heard_ns):
                continue
            is_settled = what in ("expected", "joined", "left", "withdrew", "aside")
            if what == "missing":
                is_settled = self._note_missing(event)
            scopes = order.discard(run_id) if is_settled else ()
            if what not in ("expected", "missing"):
                ready.append(event)
            elif what == "expected" and self._scope_of(key) is not None:
                self.state.number += 1
                order.add(run_id, (key, ticket, self.state.number, event))
            for scope in scopes:
                if scope in ("", self._scope_of(scope)):
                    ready += self._take_deferred(scope, len(news) + AT_ONCE_MAX - len(ready))
        return ready

    def _scope_of(self, key: str) -> str | None:
        """The scope in which runs with this key keep their order, or None if there is none."""
        if self.state.queue is None or self.state.queue.concurrency == 1:
            return ""
        return key or None

    def _defer(self, order: DueOrder, joined: News, heard_ns: int) -> bool:
        """Store the event of a run that would overtake an earlier one, or return False."""
        _, _, run_id, _, key, priority = joined
        scope = self._scope_of(key)
        if scope is None or (self.state.aside and run_id in self.state.aside):
            return False
        if _is_interrupted_step(run_id, priority):  # a worker may still be executing it
            return False
        self.state.number += 1
        _, due_ns, number, _ = self.state.expected.get(run_id) or (
            key,
            heard_ns,
            self.state.number,
            None,
        )
        if not order.has_earlier((scope, due_ns, number)):
            return False
        order.add(run_id, (key, due_ns, number, joined))
        if not self.state.deferred_until_ns:
            self._remind("look_for_missing", OVERDUE_SECONDS_MIN, after=OVERDUE_SECONDS_MIN)
        self.state.deferred_until_ns = max(self.state.deferred_until_ns, due_ns)
        return True

    def look_for_missing(self, waited_seconds: int) -> list[tuple[str, str, int, int]]:
        """Return the oldest runs that deferred runs may be waiting for, as (workflow id, run id,
        due time, number). The caller asks about them. This is repeated until none is left.
        """
        order = DueOrder(self.state.expected, self.state.due_times)
        oldest = list(order.oldest(self.state.deferred_until_ns, AT_ONCE_MAX))
        if not oldest:
            self.state.deferred_until_ns = 0
            return []
        seconds = min(2 * waited_seconds, OVERDUE_SECONDS_MAX)
        self._remind("look_for_missing", seconds, after=seconds)
        return [
            (workflow_id, run_id, due_ns, number)
            for _, due_ns, number, (what, workflow_id, run_id, *_) in oldest
            if what == "expected"
        ]

    def _note_missing(self, missing: News) -> bool:
        """Report a lost run, and look for more soon. Returns False if the answer is outdated,
        because the queue has heard from the run since it asked.
        """
        _, workflow_id, run_id, asked_number, _, _ = missing
        if (expected := self.state.expected.get(run_id)) is None:
            return False
        _, _, number, (what, *_) = expected
        if what != "expected" or number != asked_number:
            return False
        self.lost.append(workflow_id)
        self._remind("look_for_missing", OVERDUE_SECONDS_MIN, after=1)
        return True

    def _take_deferred(self, scope: str, limit: int) -> list[News]:
        """Take up to ``limit`` events whose turn has come, and set a reminder for the rest."""
        order = DueOrder(self.state.expected, self.state.due_times)
        ready = list(islice(order.take_ready(scope), max(limit, 0)))
        if len(ready) >= limit:
            self._remind("join_deferred", scope, after=0, key=_reminder_key(scope))
        return ready

    # -- the limits of a key ----------------------------------------------------------------------

    def limits_of(self, key: str) -> tuple[int | None, RateLimit | None]:
        """The ``per_key`` and the ``rate_per_key`` that apply to a key."""
        if not key or self.state.queue is None:
            return None, None
        own = self.state.own_limits.get(key) if self.state.own_limits else None
        names, per_key, rate = own or ([], None, None)
        return (
            per_key if "per_key" in names else self.state.queue.per_key,
            rate if "rate_per_key" in names else self.state.queue.rate_per_key,
        )

    def _is_throttled(self, key: str) -> bool:
        """True if a key is held back, or has taken all of its tokens."""
        if self.state.held and key in self.state.held:
            return True
        if not self.state.tokens:
            return False
        _, rate = self.limits_of(key)
        return rate is not None and self.state.tokens.get(window_of(key, rate), 0) >= rate.count

    def _suspend_key(self, key: str, until_ns: int) -> None:
        """Admit no run of this key before ``until_ns``. An existing hold is never shortened."""
        if until_ns > self.state.held.get(key, 0):
            self.state.held[key] = until_ns
            self._return_at(until_ns, (key, 0))
            self.line_up(key)

    def _return_at(self, due_ns: int, window: Window) -> None:
        """Schedule the return of a token, or the end of a suspension if the window's length is zero
        seconds.
        """
        self.state.number += 1
        self.state.returns[due_ns, self.state.number] = window

    def _return_token(self, window: Window) -> None:
        still_taken = self.state.tokens.pop(window) - 1
        if still_taken:
            self.state.tokens[window] = still_taken

    def _return_tokens(self) -> None:
        """Return the tokens and end the suspensions that are due, and set a reminder for the
        others.
        """
        now_ns = self._now_ns
        due = takewhile(lambda at: at[0] <= now_ns, self.state.returns)
        for at in list(islice(due, AT_ONCE_MAX)):
            due_ns, _ = at
            key, window_ns = window = self.state.returns.pop(at)
            if window_ns:
                self._return_token(window)
            # With another end time, the suspension was extended or ended early.
            elif self.state.held.get(key) == due_ns:
                del self.state.held[key]
            self.line_up(key)
        if first := next(iter(self.state.returns), None):
            next_due_ns, _ = first
            seconds = max(next_due_ns - now_ns, 0) / 1e9 + 1e-9
            # Its own key keeps this reminder from replacing the reminder for the queue's rate.
            self._remind("admit", after=seconds, key="keys")

    # -- parents that wait for children in this queue ---------------------------------------------

    def _note_child(self, workflow_id: str, run_id: str, child: str) -> None:
        if run_id in self.state.running:
            _, children, _ = self.state.parents.get(run_id, ("", [], False))
            self.state.parents[run_id] = (workflow_id, [*children, child][-CHILDREN_MAX:], False)

    def watch(self) -> None:
        """Schedule a check for deadlocks, if any admitted run waits for a child."""
        if self.state.parents and not self.state.is_watching:
            self.state.is_watching = True
            self._remind("look_for_deadlock", after=DEADLOCK_SECONDS)

    def look_for_deadlock(self) -> list[tuple[str, str]]:
        """Return the workflow ids of each parent and its child that needs a slot which will never
        be free. Each parent is returned only once.
        """
        self.state.is_watching = False
        if self.state.queue is None:
            return []
        newly_stuck = []
        for run_id, child in self.deadlocked(self.state.queue).items():
            workflow_id, children, is_reported = self.state.parents[run_id]
            if not is_reported:
                self.state.parents[run_id] = (workflow_id, children, True)
                child_id, _, _ = self.state.lines[child]
                newly_stuck.append((workflow_id, child_id))
        return newly_stuck

    def _keys_filled_by(self, run_ids: Iterable[str]) -> set[str]:
        """The keys whose ``per_key`` slots all belong to these admitted runs."""
        slots_by_key = Counter[str]()
        for run_id in run_ids:
            key, _ = self.state.running[run_id]
            slots_by_key[key] += 1
        full_keys = set[str]()
        for key, slots in slots_by_key.items():
            per_key, _ = self.limits_of(key)
            if per_key and slots >= per_key:
                full_keys.add(key)
        return full_keys

    def deadlocked(self, queue: QueueLimits) -> dict[str, Place]:
        """The runs that can never end, each with the place of a child that can never begin."""
        # Begin with every parent that has children in the lines.
        stuck: dict[str, list[Place]] = {}
        for run_id, (_, children, _) in self.state.parents.items():
            places = [self.state.places[child] for child in children if child in self.state.places]
            if places:
                stuck[run_id] = places
        # If these parents hold all slots, they are all stuck. Otherwise keep only those whose child
        # needs a key that stuck parents have filled, until nothing changes.
        while not (queue.concurrency and len(stuck) >= self.share(queue, queue.concurrency)):
            full_keys = self._keys_filled_by(stuck)
            remaining: dict[str, list[Place]] = {}
            for run_id, places in stuck.items():
                blocked = [(key, rank, number) for key, rank, number in places if key in full_keys]
                if blocked:
                    remaining[run_id] = blocked
            if remaining == stuck:
                break
            stuck = remaining
        return {run_id: places[0] for run_id, places in stuck.items()}


def _reminder_key(text: str) -> str:
    """Not every queue key or id is valid as the key of a reminder."""
    return blake2b(text.encode(), digest_size=12).hexdigest()


def window_of(key: str, rate: RateLimit) -> Window:
    """The name under which the tokens of a key are counted."""
    return key, round(rate.per * 1e9)


def _is_interrupted_step(run_id: str, priority: int) -> bool:
    """True if a ``joined`` event with this id and priority asks for the slot of an attempt that a
    change of the owner has cut off (``queued_steps``).
    """
    return priority == QUEUE_PRIORITY_MAX and " " in run_id
