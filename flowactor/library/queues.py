"""Decides which waiting run of a queue begins next. Each shard of a queue is one such actor.

Each key has a line of waiting runs, sorted by priority and arrival. A key whose first run may begin
has an entry in ``turns``, which is sorted by that run's priority and then by age. A run has a queue
slot from its admission until the queue has handled its end.

The state machine reports each run's progress to ``hear``:

1. ``joined``: the run gets a place in its key's line, and ``_line_up`` gives the key a turn.
2. ``admit`` takes the first turn, moves that key's first run to ``running``, and tells it to begin.
   The message repeats the run's *ticket*, so that the run can ignore an outdated admission.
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

**Reading the code.** ``self.admit`` is the handler that chooses runs, while the imported ``admit``
sends one admission. ``remind`` schedules a message to this actor, and replaces an earlier reminder
with the same handler and ``key``. Each ``Map`` is sorted by its keys. Conditions such as
``self.aside and ...`` only save a lookup in an empty map.

**What a change must preserve.**

- ``keys`` and ``turns`` must agree, so call ``_line_up`` after changing a key's runs or limits.
- No handler waits, and a decision reads only a few rows, however long the queue is.
- All attributes and the names of the handlers are stored, so they must not be renamed.
"""

import datetime as dt
import math
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import blake2b
from heapq import merge
from itertools import groupby, islice, takewhile
from typing import Final

from attrs import evolve

from flowactor.errors import InvalidInput, NotFound, Refused
from flowactor.identity import QUEUE_TYPE
from flowactor.levels import APP_ROLLBACKS, KEY_LIMITS
from flowactor.library.due_order import DueOrder, Expected, News, Position
from flowactor.workflow import (
    Log,
    Map,
    Queue,
    QueueKeyView,
    QueueView,
    Rate,
    actor,
    admit,
    ask_about_overdue,
    built_in,
    has_level,
    is_interrupted_step,
    logger,
    query,
    remind,
    signal,
    time_ns,
    update,
)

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

Place = tuple[str, int, int]
"""``(key, rank, arrival number)``. The *rank* is the negated priority, so that urgent runs sort
first. ``cluster.service.queue_sql`` counts the stored places.
"""
Turn = tuple[int, int]
"""The negated priority of a key's first run, and a number that rises with each turn."""
Window = tuple[str, int]
"""A key, and the ``per`` of its rate in nanoseconds. A rate with another ``per`` starts afresh."""
OwnLimits = tuple[list[str], int | None, Rate | None]
"""The names of the limits that were set for a key, its ``per_key``, and its ``rate_per_key``."""


@actor(name=QUEUE_TYPE)
@dataclass
class QueueActor:
    """One shard of a queue. Its key is the queue's name, or ``NAME/1`` and so on for other shards.

    Attributes:
        declared: the latest limits from an app, without an operator's changes.
        changed: the names of the limits that an operator has set, separated by spaces.
        is_withdrawn, changed_in: for the signals of older levels (``machine.queues.old_deploys``).
        pause_note: None unless it is paused.
        places, lines, arrivals: the waiting runs: by run id, by key, and by age.
        turns: the keys whose first run may begin, in their order.
        keys: for each key with runs, how many are admitted, and its entry in ``turns``.
        running: for each admitted run its key, and whether it has yet to report its beginning.
        starting: how many have yet to report. They count against the rate.
        begun: when the latest runs began, if there is a rate.
        parents: for each admitted run that waits for children in this queue: its workflow id, the
            run ids of the children, and whether it was reported as deadlocked.
        is_watching: the reminder ``look_for_deadlock`` is set.
        own_limits: the keys that have their own limits. Every shard has all of them.
        tokens: how many tokens each key has taken.
        unstarted: the window of each admitted run that has a token and has not begun.
        returns: the tokens of the runs that have begun, by the time when they come back and a
            number. A window of length 0 stands for the end of a suspension.
        held: until when a ``RetryAfter`` holds back a key.
        aside: for each run that has stepped aside, its key and its next number of arrival.
        expected, due_times: the runs that are delayed, or wait for one (``due_order``).
        deferred_until_ns: the latest due time of a run that was deferred, or 0 if the reminder
            ``look_for_missing`` is not set.
        overstays: for each step, the attempts whose threads may still be running. A negated
            number is an attempt whose thread has ended before the queue heard of its overstay.
        kept: the key of each step that has left, but still has its slot for such a thread.
    """

    shard: str
    queue: Queue | None = None
    declared: Queue | None = None
    # Here and in ``changed_in``, -1 means none.
    release: int = -1
    is_withdrawn: bool = False
    changed: str = ""
    changed_in: int = -1
    # The highest number of shards that was ever declared.
    actors: int = 1
    pause_note: str | None = None
    # One counter for arrivals, turns and returning tokens, which makes their keys unique.
    number: int = 0
    starting: int = 0
    places: Map[str, Place] = field(default_factory=Map)
    # The values are (workflow id, run id, ticket).
    lines: Map[Place, tuple[str, str, int]] = field(default_factory=Map)
    # The time of each arrival, by its number.
    arrivals: Map[int, int] = field(default_factory=Map)
    turns: Map[Turn, str] = field(default_factory=Map)
    keys: Map[str, tuple[int, Turn | None]] = field(default_factory=Map)
    running: Map[str, tuple[str, bool]] = field(default_factory=Map)
    begun: Log[int] = field(default_factory=Log)
    parents: Map[str, tuple[str, list[str], bool]] = field(default_factory=Map)
    is_watching: bool = False
    own_limits: Map[str, OwnLimits] = field(default_factory=Map)
    tokens: Map[Window, int] = field(default_factory=Map)
    unstarted: Map[str, Window] = field(default_factory=Map)
    returns: Map[tuple[int, int], Window] = field(default_factory=Map)
    held: Map[str, int] = field(default_factory=Map)
    aside: Map[str, tuple[str, int]] = field(default_factory=Map)
    expected: Map[str, Expected] = field(default_factory=Map)
    due_times: Map[Position, str] = field(default_factory=Map)
    deferred_until_ns: int = 0
    overstays: Map[str, list[int]] = field(default_factory=Map)
    kept: Map[str, str] = field(default_factory=Map)

    # -- settings ---------------------------------------------------------------------------------

    @signal
    async def follow(self, queue: Queue, release: int) -> None:
        """Adopt the declaration in force. An operator's change lasts until it is another one."""
        self.release = release
        self.is_withdrawn = False
        if queue != self.declared or self.queue is None:
            self.declared, self.actors = queue, max(self.actors, queue.shards)
            self.changed = ""
            self.changed_in = -1
            await self._configure(queue)

    @signal
    def recall(self, queue: Queue, release: int) -> None:  # noqa: ARG002  # as for ``follow``
        self.declared = queue

    @signal
    async def declare(self, queue: Queue, release: int) -> None:
        if release > self.release:
            await self.redeclare(queue, release)

    @signal
    async def redeclare(self, queue: Queue, release: int) -> None:
        """The nodes now run this release, which may be an earlier one."""
        if release != self.release or self.is_withdrawn:
            self.release, self.actors = release, max(self.actors, queue.shards)
            if release > self.changed_in or self.is_withdrawn:
                self.changed = ""
                self.changed_in = -1
            self.is_withdrawn = False
            with suppress(InvalidInput):  # a changed limit is too small for this many shards
                queue = _with_limits(queue, self.queue or queue, self.changed.split())
            await self._configure(queue)

    @signal
    def withdraw(self) -> None:
        self.is_withdrawn = True

    @update
    async def change(self, queue: Queue, names: list[str]) -> None:
        """Take the limits with these names from ``queue``."""
        before = self._declared(needs_key_limits="rate_per_key" in names)
        if has_level(APP_ROLLBACKS):
            self.changed = " ".join(sorted({*self.changed.split(), *names}))
            self.changed_in = max(self.changed_in, self.release)
        await self._configure(_with_limits(before, queue, names))

    @update
    async def change_key(self, key: str, queue: Queue, names: list[str]) -> bool:
        """Give a key the limits with these names from ``queue``. Without names, it gets the queue's
        limits again. Returns False if nothing has changed.
        """
        self._declared(needs_key_limits=True)
        if not key:
            raise InvalidInput("the key is empty, but runs without a key have no key limits")
        before = self.own_limits.pop(key, None)
        if names:
            changed, per_key, rate = before or ([], None, None)
            self.own_limits[key] = (
                sorted({*changed, *names}),
                queue.per_key if "per_key" in names else per_key,
                queue.rate_per_key if "rate_per_key" in names else rate,
            )
        self._line_up(key)
        await self.admit()
        return before != self.own_limits.get(key)

    @update
    async def resume_key(self, key: str) -> bool:
        """End the suspension of a key. Returns False if it has none."""
        until_ns = self.held.pop(key, 0)
        self._line_up(key)
        await self.admit()
        return until_ns > time_ns()

    def _declared(self, *, needs_key_limits: bool) -> Queue:
        if self.queue is None:
            raise NotFound(f"queue {self.shard} is not declared yet")
        if needs_key_limits and not has_level(KEY_LIMITS):
            raise Refused(f"limits for keys need level {KEY_LIMITS}: upgrade all nodes first")
        return self.queue

    @update
    async def pause(self, note: str | None) -> bool:
        """Pause, or with None resume. Returns False if it was so before."""
        before = self.pause_note
        self.pause_note = note
        await self.admit()
        return (before is None) != (note is None)

    @query
    def view(self) -> QueueView | None:
        if self.queue is None:
            return None
        # A run that has stepped aside returns with a negative number, whatever its time.
        returned = islice(takewhile(lambda number: number < 0, self.arrivals), AT_ONCE_MAX)
        firsts = (*returned, *islice(self.arrivals.keys_from(0), 1))
        since_ns = min((self.arrivals[number] for number in firsts), default=None)
        return QueueView(
            self.queue.name,
            self.queue,
            len(self.places),
            len(self.running),
            None if since_ns is None else _moment(since_ns),
            self.pause_note is not None,
            self.pause_note or "",
            self.release,
            self.actors,
            len(self._deadlocked(self.queue)),
            bool(self.own_limits or self.held),
        )

    @query
    def view_keys(self, prefix: str, limit: int) -> list[QueueKeyView]:
        """The first keys with this prefix that have their own limits or are held back."""
        # Both maps are sorted, so ``groupby`` drops the duplicate of a key that is in both.
        distinct = groupby(merge(self.own_limits.keys_from(prefix), self.held.keys_from(prefix)))
        keys = takewhile(lambda key: key.startswith(prefix), (key for key, _ in distinct))
        return list(map(self._view_key, islice(keys, limit)))

    @query
    def view_limits(self, keys: list[str]) -> list[tuple[QueueKeyView, dict[str, str]]]:
        """For each key, the limits that keep its next run from beginning, with a description."""
        if (queue := self.queue) is None:
            return []
        whole = "the queue" if queue.shards == 1 else "this shard of the queue"
        common = {}
        if self.pause_note is not None:
            common["paused"] = f"the queue is paused: {self.pause_note}".removesuffix(": ")
        if self._is_full(queue):
            share = self._share(queue, queue.concurrency or 0)
            common["concurrency"] = f"{whole} has reached its concurrency of {share:,}"
        if queue.rate and self._rate_seconds(queue) >= 0:
            rate = f"{self._share(queue, queue.rate.count)}/{queue.rate.per:.12g}s"
            common["rate"] = f"{whole} has reached its rate of {rate}"
        return [(view, self._reached_by(view) | common) for view in map(self._view_key, keys)]

    def _view_key(self, key: str) -> QueueKeyView:
        per_key, rate = self._limits_of(key)
        own_names, _, _ = self.own_limits.get(key, ((), None, None))
        admitted, _ = self.keys.get(key, (0, None))
        return QueueKeyView(
            key,
            per_key,
            rate,
            tuple(own_names),
            admitted,
            _moment(self.held[key]) if self.held.get(key, 0) > time_ns() else None,
        )

    def _reached_by(self, view: QueueKeyView) -> dict[str, str]:
        """Describe each limit that this key has reached, by the limit's name."""
        reached = {}
        rate = view.rate_per_key
        if view.per_key and view.running >= view.per_key:
            reached["per_key"] = f"the key has reached its per_key limit of {view.per_key:,}"
        if rate and self.tokens.get(_window(view.key, rate), 0) >= rate.count:
            reached["rate_per_key"] = f"the key has reached its rate_per_key of {rate}"
        if until := view.held_until:
            reached["RetryAfter"] = f"a RetryAfter holds the key until {until:%Y-%m-%d %X} UTC"
        return reached

    async def _configure(self, queue: Queue) -> None:
        """Adopt new limits. If the limits for keys have changed, every key is reviewed."""
        before = self.queue
        self.queue = queue
        self._watch()
        key_limits = ["per_key", "rate_per_key"]
        if before and before != _with_limits(before, queue, key_limits):
            await self.review("")  # all keys, from the first one
        else:
            await self.admit()

    @signal
    async def review(self, first: str) -> None:
        """Give a turn to the keys that a new ``per_key`` or ``rate_per_key`` has freed."""
        keys = list(islice(self.keys.keys_from(first), AT_ONCE_MAX + 1))
        if len(keys) > AT_ONCE_MAX:
            remind(self.review, keys.pop(), after=0)
        for key in keys:
            self._line_up(key)
        await self.admit()

    # -- runs -------------------------------------------------------------------------------------

    @signal
    async def hear(self, news: list[News], heard_ns: int = 0) -> None:
        """Runs are expected, have joined, begun, stepped aside or left, or wait for a child.
        ``heard_ns`` is when these events reached the inbox, or 0 below level 11.
        """
        if self.expected or any(event[0] in ("expected", "missing") for event in news):
            news = self._in_due_order(news, heard_ns)
        await self._handle(news)

    @signal
    async def join_deferred(self, scope: str) -> None:
        """Continue with the deferred runs that were too many for one message."""
        ready = self._take_deferred(scope, AT_ONCE_MAX)
        # If the concurrency has changed, runs with other keys may be waiting for these.
        await self._handle(ready + self._take_deferred("", AT_ONCE_MAX) if scope else ready)

    async def _handle(self, news: list[News]) -> None:
        for what, workflow_id, run_id, ticket, key, priority in news:
            if what == "aside":
                self._step_aside(run_id)
            elif self.aside and what in ("joined", "left") and run_id in self.aside:
                # It stops counting for its key, and rejoins with its reserved arrival number.
                own_key, number = self.aside.pop(run_id)
                self._line_up(own_key, change=-1)
                if what == "joined":
                    self._add((key, -priority, number), workflow_id, run_id, ticket)
            elif what == "joined" and self.kept and self._may_reuse_slot(run_id):
                self._line_up(self.kept.pop(run_id), change=-1)
                await self._let_begin(key, workflow_id, run_id, ticket)
            elif what == "overstays":
                # Here ``ticket`` is the longest stay in nanoseconds, and ``priority`` the attempt.
                self._begin_overstay(run_id, priority, ticket)
            elif what == "joined" and self._need_not_wait(key):
                await self._let_begin(key, workflow_id, run_id, ticket)
            elif what == "joined":
                self.number += _SPACING
                self._add((key, -priority, self.number), workflow_id, run_id, ticket)
            elif what == "waits":
                # Here ``key`` is the child's run id.
                self._note_child(workflow_id, run_id, key)
            elif what == "throttled":
                # A step has raised ``RetryAfter``. Here ``ticket`` is the delay in nanoseconds.
                self._suspend_key(key, time_ns() + ticket)
            elif admitted := self.running.get(run_id):
                # An admitted run "began", "left", or "withdrew" without beginning.
                admitted_key, reports = admitted
                if what == "withdrew":
                    self._withdrew(run_id, admitted_key, reports)
                else:  # a run may leave without having reported that it began
                    self._began(run_id, admitted_key, reports)
                if what != "began":
                    del self.running[run_id]
                    if self.parents:
                        self.parents.pop(run_id, None)
                    if not (self.overstays and self._keep_slot(run_id, admitted_key)):
                        self._line_up(admitted_key, change=-1)
            elif waiting := self.places.get(run_id):
                self._remove(waiting)
                waiting_key, _, _ = waiting  # it has left before its admission
                self._line_up(waiting_key)
        self._watch()
        await self.admit()

    @signal
    def restore_order(self, run_ids: list[str], began_ns: int) -> None:
        """One node has received the starts of these runs in this order. Move each run that has
        fallen behind a later one to just before it (see ``cluster.api.queued_bursts``).

        No run moves back, so it stays ahead of everything that was started after it. The runs of
        one key keep their order, and only the key's turn moves.
        """
        if self.queue is None or self.queue.concurrency == 1:
            return
        first_arrival = first_turn = self.number + 1
        for run_id in reversed(run_ids):
            place = self.places.get(run_id)
            if place is None or place[2] < 0:  # a negative number belongs to a run that returns
                continue
            if self.arrivals[place[2]] < began_ns:  # its start was only repeated in this burst
                continue
            if place[0]:
                first_turn = self._move_turn(place, first_turn)
            else:
                first_arrival = self._move_run(place, first_arrival)

    def _move_run(self, place: Place, before: int) -> int:
        """Give a run an arrival number below ``before``, and return the lower of the two."""
        key, rank, number = place
        if number < before or before - 1 in self.arrivals:
            return min(number, before)
        arrived_ns = self.arrivals[before]
        self._add((key, rank, before - 1), *self._remove(place))
        self.arrivals[before - 1] = arrived_ns
        return before - 1

    def _move_turn(self, place: Place, before: int) -> int:
        """Like ``_move_run``, for the turn that a run's key got when the run joined."""
        key, rank, arrival = place
        number = arrival + _SPACING
        if self.turns.get((rank, number)) != key:
            return before
        if number < before or (rank, before - 1) in self.turns:
            return min(number, before)
        admitted, _ = self.keys[key]
        self.turns[rank, before - 1] = self.turns.pop((rank, number))
        self.keys[key] = (admitted, (rank, before - 1))
        return before - 1

    @signal
    async def admit(self) -> None:
        """Let as many runs begin as the limits allow."""
        queue = self.queue
        if self.returns:
            self._return_tokens()
        if queue is None or self.pause_note is not None:
            return
        # A shortcut for the common case: there is no rate, and only runs without a key can begin.
        if queue.concurrency and queue.rate is None and len(self.turns) == 1:
            room = self._share(queue, queue.concurrency) - self._slots_taken()
            if 0 < room <= AT_ONCE_MAX:
                _, keyless_turn = self.keys.get("", (0, None))
                if keyless_turn:
                    await self._admit_without_keys(room)
                    return
        for _ in range(AT_ONCE_MAX):
            if not self.turns or not self._has_room(queue):
                return
            # Unlike a dict, a ``Map`` pops its first item.
            _, key = self.turns.popitem()
            admitted, _ = self.keys[key]
            self.keys[key] = (admitted, None)
            if place := self._next_of(key, admitted):
                await self._let_begin(key, *self._remove(place))
        remind(self.admit, after=0)

    async def _admit_without_keys(self, count: int) -> None:
        """Admit up to ``count`` runs that have no key. No other key has a turn, so their line can
        be read in one go.
        """
        line = takewhile(lambda place: not place[0], self.lines.keys_from(("",)))
        places = list(islice(line, count))
        for workflow_id, run_id, ticket in map(self._remove, places):
            self.running[run_id] = ("", False)
            await admit(workflow_id, run_id, ticket, reports=False)
        self._line_up("", change=len(places))

    async def _let_begin(self, key: str, workflow_id: str, run_id: str, ticket: int) -> None:
        """Admit a run: take its slot and its key's token, and send it the admission. If any rate
        applies, the run must report when it begins.
        """
        reports = self.queue is not None and self.queue.rate is not None
        _, rate = self._limits_of(key)
        if rate:
            self.unstarted[run_id] = window = _window(key, rate)
            self.tokens[window] = self.tokens.get(window, 0) + 1
            reports = True
        self.running[run_id] = (key, reports)
        self.starting += 1 if reports else 0
        self._line_up(key, change=+1)
        await admit(workflow_id, run_id, ticket, reports=reports)

    def _need_not_wait(self, key: str) -> bool:
        """True if a new run would be next anyway. It then costs no rows in the lines."""
        if self.queue is None or self.pause_note is not None or self.turns:
            return False
        is_key_idle = not (key and key in self.keys) and not self._is_throttled(key)
        return is_key_idle and self._has_room(self.queue)

    def _has_room(self, queue: Queue) -> bool:
        """True if the queue's concurrency and rate allow another run now. If the rate will allow
        one at a known time, this also sets a reminder for that time.
        """
        if self._is_full(queue):
            return False
        seconds = self._rate_seconds(queue)
        if 0 <= seconds < math.inf:
            remind(self.admit, after=seconds + 1e-6)
        return seconds < 0

    def _is_full(self, queue: Queue) -> bool:
        limit = queue.concurrency
        return limit is not None and self._slots_taken() >= self._share(queue, limit)

    def _slots_taken(self) -> int:
        return len(self.running) + len(self.kept)

    def _rate_seconds(self, queue: Queue) -> float:
        """The seconds until the queue's rate allows another run. The result is negative if a run
        may begin now, and infinite if admitted runs that have not begun take up the whole rate.

        For example, at 5 runs a minute with 2 still starting, the third latest beginning must be
        more than a minute old.
        """
        if queue.rate is None:
            return -1
        free = self._share(queue, queue.rate.count) - self.starting
        if free <= 0:
            return math.inf
        if len(self.begun) < free:
            return -1
        return queue.rate.per - (time_ns() - self.begun[-free]) / 1e9

    def _share(self, queue: Queue, limit: int) -> int:
        """This shard's part of a limit."""
        share, remainder = divmod(limit, queue.shards)
        shard_number = int(self.shard.partition("/")[2] or 0)
        return share + 1 if shard_number < remainder else share

    def _began(self, run_id: str, key: str, reports: bool) -> None:
        """Count an admitted run against the rates from now on, if its report was still expected."""
        if reports:
            self.running[run_id] = (key, False)
            self.starting -= 1
            times_to_keep = self.queue.rate.count if self.queue and self.queue.rate else 0
            if times_to_keep:
                self.begun.append(time_ns())
            # Dropping at most two bounds the work, and still shrinks the log after a change.
            self.begun.drop(min(2, len(self.begun) - times_to_keep))
            if self.unstarted and (window := self.unstarted.pop(run_id, None)):
                _, window_ns = window
                # The extra microsecond puts the key's next run strictly outside the window.
                self._return_at(time_ns() + window_ns + 1000, window)

    def _withdrew(self, run_id: str, _: str, reports: bool) -> None:
        """Undo the effect on the rates of an admission that the run did not use."""
        self.starting -= 1 if reports else 0
        if window := self.unstarted.pop(run_id, None):
            self._return_token(window)

    def _step_aside(self, run_id: str) -> None:
        """Move a run to ``aside``, where it has no slot but counts as admitted for its key."""
        if admitted := self.running.pop(run_id, None):
            key, reports = admitted
            self._withdrew(run_id, key, reports)
            self.parents.pop(run_id, None)
            self.number += 1
            self.aside[run_id] = (key, self.number - _AHEAD)
            self._line_up(key)
        elif waiting := self.places.get(run_id):  # it had joined again, and was paused
            key, _, number = waiting
            self._remove(waiting)
            self.aside[run_id] = (key, number)
            self._line_up(key, change=+1)

    def _add(self, place: Place, workflow_id: str, run_id: str, ticket: int) -> None:
        """Put a run in its key's line. The key needs a new turn only if it has none, or if this run
        has a higher priority than its first one.
        """
        key, rank, number = self.places[run_id] = place
        self.lines[place] = (workflow_id, run_id, ticket)
        self.arrivals[number] = time_ns()
        _, turn = self.keys.get(key, (0, None))
        if turn is None or rank < turn[0]:
            self._line_up(key)

    def _remove(self, place: Place) -> tuple[str, str, int]:
        """Take a run out of its line, and return its workflow id, run id and ticket."""
        run = self.lines.pop(place)
        _, run_id, _ = run
        _, _, arrival = place
        del self.places[run_id], self.arrivals[arrival]
        return run

    def _next_of(self, key: str, admitted: int) -> Place | None:
        """The first waiting run of a key, unless the key is at its limit."""
        per_key, _ = self._limits_of(key)
        if (per_key and admitted >= per_key) or self._is_throttled(key):
            return None
        # If this key has no waiting run, the next place belongs to another key.
        place = next(self.lines.keys_from((key,)), None) if self.lines else None
        return place if place and place[0] == key else None

    def _line_up(self, key: str, change: int = 0) -> None:
        """Add ``change`` to a key's count of admitted runs, and bring its turn up to date.

        A key keeps its turn while it has a run that may begin with the same rank. A new turn comes
        after all other turns of that rank, so the keys are served round-robin.
        """
        admitted, turn = self.keys.get(key, (0, None))
        admitted += change
        if turn and change < 0:  # a free slot cannot cost a key its turn
            self.keys[key] = (admitted, turn)
            return
        place = self._next_of(key, admitted)
        # Both ``place[1]`` and ``turn[0]`` are ranks.
        if turn and (place is None or place[1] != turn[0]):
            del self.turns[turn]
            turn = None
        if place and turn is None:
            self.number += _SPACING
            turn = (place[1], self.number)
            self.turns[turn] = key
        # A throttled key stays listed, so that ``review`` finds it if its limits change.
        if admitted or turn or self._is_throttled(key):
            self.keys[key] = (admitted, turn)
        else:
            self.keys.pop(key, None)

    # -- threads that keep running after a timeout ------------------------------------------------

    def _begin_overstay(self, run_id: str, attempt: int, stay_ns: int) -> None:
        attempts = self.overstays.get(run_id, [])
        if run_id in self.running and -attempt not in attempts:
            self.overstays[run_id] = [*attempts, attempt]
            after, name = stay_ns / 1e9, _reminder_key(f"{run_id} {attempt}")
            remind(self.end_overstay, run_id, attempt, after=after, key=name)

    def _keep_slot(self, run_id: str, key: str) -> bool:
        """A step leaves. Return True if its slot stays taken. One slot covers all its threads."""
        attempts = [attempt for attempt in self.overstays.pop(run_id, []) if attempt > 0]
        if not attempts:
            return False
        self.overstays[run_id] = attempts
        if run_id in self.kept:  # this attempt has had another slot
            return False
        self.kept[run_id] = key
        return True

    def _may_reuse_slot(self, run_id: str) -> bool:
        """True if the step has kept its slot, and no pause or rate holds its retry back."""
        key = self.kept.get(run_id)
        if key is None or self.queue is None or self.pause_note is not None:
            return False
        return not self._is_throttled(key) and self._rate_seconds(self.queue) < 0

    @signal
    async def end_overstay(self, run_id: str, attempt: int) -> None:
        """The thread of this attempt has ended, or has had its ``cancel_timeout``."""
        name = _reminder_key(f"{run_id} {attempt}")
        remind(self.end_overstay, run_id, attempt, after=None, key=name)
        attempts = self.overstays.pop(run_id, [])
        if attempt in attempts:
            attempts = [each for each in attempts if each != attempt]
        elif run_id in self.running:  # the node was faster than the messages of the run
            attempts = [*attempts, -attempt]
        if attempts:
            self.overstays[run_id] = attempts
        if run_id in self.kept and max(attempts, default=0) <= 0:
            if run_id not in self.running:
                self.overstays.pop(run_id, None)
            self._line_up(self.kept.pop(run_id), change=-1)
            await self.admit()

    # -- the order of delayed runs ----------------------------------------------------------------

    def _in_due_order(self, news: list[News], heard_ns: int) -> list[News]:
        """Return the events to handle now, including the deferred ones whose turn has come."""
        order = DueOrder(self.expected, self.due_times)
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
                self.number += 1
                order.add(run_id, (key, ticket, self.number, event))
            for scope in scopes:
                if scope in ("", self._scope_of(scope)):
                    ready += self._take_deferred(scope, len(news) + AT_ONCE_MAX - len(ready))
        return ready

    def _scope_of(self, key: str) -> str | None:
        """The scope in which runs with this key keep their order, or None if there is none."""
        if self.queue is None or self.queue.concurrency == 1:
            return ""
        return key or None

    def _defer(self, order: DueOrder, joined: News, heard_ns: int) -> bool:
        """Store the event of a run that would overtake an earlier one, or return False."""
        _, _, run_id, _, key, priority = joined
        scope = self._scope_of(key)
        if scope is None or (self.aside and run_id in self.aside):
            return False
        if is_interrupted_step(run_id, priority):  # a worker may still be executing it
            return False
        self.number += 1
        _, due_ns, number, _ = self.expected.get(run_id) or (key, heard_ns, self.number, None)
        if not order.has_earlier((scope, due_ns, number)):
            return False
        order.add(run_id, (key, due_ns, number, joined))
        if not self.deferred_until_ns:
            remind(self.look_for_missing, OVERDUE_SECONDS_MIN, after=OVERDUE_SECONDS_MIN)
        self.deferred_until_ns = max(self.deferred_until_ns, due_ns)
        return True

    @signal
    async def look_for_missing(self, waited_seconds: int) -> None:
        """Ask about the oldest runs that deferred runs may be waiting for, until none is left."""
        order = DueOrder(self.expected, self.due_times)
        oldest = list(order.oldest(self.deferred_until_ns, AT_ONCE_MAX))
        if not oldest:
            self.deferred_until_ns = 0
            return
        for _, due_ns, number, (what, workflow_id, run_id, *_) in oldest:
            if what == "expected":
                await ask_about_overdue(workflow_id, run_id, due_ns, number)
        seconds = min(2 * waited_seconds, OVERDUE_SECONDS_MAX)
        remind(self.look_for_missing, seconds, after=seconds)

    def _note_missing(self, missing: News) -> bool:
        """Warn about a lost run, and look for more soon. Returns False if the answer is outdated,
        because the queue has heard from the run since it asked.
        """
        _, workflow_id, run_id, asked_number, _, _ = missing
        if (expected := self.expected.get(run_id)) is None:
            return False
        _, _, number, (what, *_) = expected
        if what != "expected" or number != asked_number:
            return False
        logger.warning(
            "queue %s no longer waits for the delayed run %r, because a restore has lost the run"
            " or its messages, or because the clocks of their groups differ by over a minute. Check"
            " the run, and start it again if it is lost",
            self.shard,
            workflow_id,
        )
        remind(self.look_for_missing, OVERDUE_SECONDS_MIN, after=1)
        return True

    def _take_deferred(self, scope: str, limit: int) -> list[News]:
        """Take up to ``limit`` events whose turn has come, and set a reminder for the rest."""
        order = DueOrder(self.expected, self.due_times)
        ready = list(islice(order.take_ready(scope), max(limit, 0)))
        if len(ready) >= limit:
            remind(self.join_deferred, scope, after=0, key=_reminder_key(scope))
        return ready

    # -- the limits of a key ----------------------------------------------------------------------

    def _limits_of(self, key: str) -> tuple[int | None, Rate | None]:
        """The ``per_key`` and the ``rate_per_key`` that apply to a key."""
        if not key or self.queue is None:
            return None, None
        own = self.own_limits.get(key) if self.own_limits else None
        names, per_key, rate = own or ([], None, None)
        return (
            per_key if "per_key" in names else self.queue.per_key,
            rate if "rate_per_key" in names else self.queue.rate_per_key,
        )

    def _is_throttled(self, key: str) -> bool:
        """True if a key is held back, or has taken all of its tokens."""
        if self.held and key in self.held:
            return True
        if not self.tokens:
            return False
        _, rate = self._limits_of(key)
        return rate is not None and self.tokens.get(_window(key, rate), 0) >= rate.count

    def _suspend_key(self, key: str, until_ns: int) -> None:
        """Admit no run of this key before ``until_ns``. An existing hold is never shortened."""
        if until_ns > self.held.get(key, 0):
            self.held[key] = until_ns
            self._return_at(until_ns, (key, 0))
            self._line_up(key)

    def _return_at(self, due_ns: int, window: Window) -> None:
        """Schedule the return of a token, or the end of a suspension if the window's length is zero
        seconds.
        """
        self.number += 1
        self.returns[due_ns, self.number] = window

    def _return_token(self, window: Window) -> None:
        still_taken = self.tokens.pop(window) - 1
        if still_taken:
            self.tokens[window] = still_taken

    def _return_tokens(self) -> None:
        """Return the tokens and end the suspensions that are due, and set a reminder for the
        others.
        """
        now_ns = time_ns()
        due = takewhile(lambda at: at[0] <= now_ns, self.returns)
        for at in list(islice(due, AT_ONCE_MAX)):
            due_ns, _ = at
            key, window_ns = window = self.returns.pop(at)
            if window_ns:
                self._return_token(window)
            # With another end time, the suspension was extended or ended early.
            elif self.held.get(key) == due_ns:
                del self.held[key]
            self._line_up(key)
        if first := next(iter(self.returns), None):
            next_due_ns, _ = first
            seconds = max(next_due_ns - now_ns, 0) / 1e9 + 1e-9
            # Its own key keeps this reminder from replacing the reminder for the queue's rate.
            remind(self.admit, after=seconds, key="keys")

    # -- parents that wait for children in this queue ---------------------------------------------

    def _note_child(self, workflow_id: str, run_id: str, child: str) -> None:
        if run_id in self.running:
            _, children, _ = self.parents.get(run_id, ("", [], False))
            self.parents[run_id] = (workflow_id, [*children, child][-CHILDREN_MAX:], False)

    def _watch(self) -> None:
        """Schedule a check for deadlocks, if any admitted run waits for a child."""
        if self.parents and not self.is_watching:
            self.is_watching = True
            remind(self.look_for_deadlock, after=DEADLOCK_SECONDS)

    @signal
    def look_for_deadlock(self) -> None:
        """Warn once about each run whose child needs a slot that will never be free."""
        self.is_watching = False
        if self.queue is None:
            return
        newly_stuck = []
        for run_id, child in self._deadlocked(self.queue).items():
            workflow_id, children, is_reported = self.parents[run_id]
            if not is_reported:
                self.parents[run_id] = (workflow_id, children, True)
                child_id, _, _ = self.lines[child]
                newly_stuck.append((workflow_id, child_id))
        if newly_stuck:
            logger.warning(
                "queue %s is deadlocked: %r holds a slot while it waits for its child %r, but all"
                " slots that the child could use belong to runs that wait for children%s. Raise"
                " the limit with `flowactor queues change`, or cancel the parent. To prevent this,"
                " give the children a queue of their own",
                self.queue.name,
                *newly_stuck[0],
                f" ({len(newly_stuck)} runs are stuck like this)" if len(newly_stuck) > 1 else "",
            )

    def _keys_filled_by(self, run_ids: Iterable[str]) -> set[str]:
        """The keys whose ``per_key`` slots all belong to these admitted runs."""
        slots_by_key = Counter[str]()
        for run_id in run_ids:
            key, _ = self.running[run_id]
            slots_by_key[key] += 1
        full_keys = set[str]()
        for key, slots in slots_by_key.items():
            per_key, _ = self._limits_of(key)
            if per_key and slots >= per_key:
                full_keys.add(key)
        return full_keys

    def _deadlocked(self, queue: Queue) -> dict[str, Place]:
        """The runs that can never end, each with the place of a child that can never begin."""
        # Begin with every parent that has children in the lines.
        stuck: dict[str, list[Place]] = {}
        for run_id, (_, children, _) in self.parents.items():
            places = [self.places[child] for child in children if child in self.places]
            if places:
                stuck[run_id] = places
        # If these parents hold all slots, they are all stuck. Otherwise keep only those whose child
        # needs a key that stuck parents have filled, until nothing changes.
        while not (queue.concurrency and len(stuck) >= self._share(queue, queue.concurrency)):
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


def _window(key: str, rate: Rate) -> Window:
    return key, round(rate.per * 1e9)


def _moment(time_ns: int) -> dt.datetime:
    return dt.datetime.fromtimestamp(time_ns / 1e9, dt.UTC)


def _with_limits(queue: Queue, source: Queue, names: list[str]) -> Queue:
    """Return ``queue`` with the named limits taken from ``source``."""
    return evolve(queue, **{name: getattr(source, name) for name in names})


built_in(QueueActor)
