"""The actor of a queue, or of one of its shards: it decides which waiting run begins next.

A run's *key*, such as a customer id, groups it with others for limits and fairness. The state
machine reports each run's progress to ``hear``:

1. ``joined``: the run gets a place in its key's line, and ``_line_up`` gives the key a turn.
2. ``admit`` takes the first turn, moves that key's first run to ``running``, and tells it to begin.
   The message repeats the run's *ticket*, so that the run can ignore an outdated admission.
3. ``began``: sent only if a rate needs to know (``reports``).
4. ``left``: the slot is free again.

``keys`` and ``turns`` must always agree, so call ``_line_up`` after changing a key's runs or
limits. All attributes are stored, and each ``Map`` is sorted by its keys. ``remind`` schedules a
message to this actor. A *release* is the version number of the app that declares the queue.

No handler waits, and the work for one run does not depend on the depth of the queue.

A queued run holds its slot from its admission until the queue has handled its end. Each key has its
own line of runs, sorted by priority and arrival. The eligible keys are sorted by the priority of
their first run, and then by their last turn. A decision therefore reads only a few rows, however
long the queue is.

Rates count from when a run begins, not from its admission. An admitted run keeps its share of the
rate until it begins. Otherwise many runs could begin at once after a failover.

A run can *step aside*, as a parked job does. It gives back its slot and any unused share of the
rate, but still counts for its key. When it joins again, it is ahead of all runs of its key and
priority that have never been admitted.

An attempt of a step is treated like a run. Its "run id" also has the name of the step.

The rate of a key works like a set of tokens: an admission takes one, and it comes back one window
after the run has begun. All tokens wait in a single map that is sorted by time, so one reminder
serves any number of keys, and a key that is not used leaves nothing behind.

A run that starts a child in its own queue can deadlock. Two seconds after any change, the queue
looks for parents whose children are still waiting and cannot get any other run's slot, and treats
them as deadlocked.
"""

import datetime as dt
import math
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from heapq import merge
from itertools import groupby, islice, takewhile
from typing import Final

from attrs import evolve

from flowactor.errors import InvalidInput, NotFound, Refused
from flowactor.identity import QUEUE_TYPE
from flowactor.workflow import (
    APP_ROLLBACKS,
    KEY_LIMITS,
    Log,
    Map,
    Queue,
    QueueKeyView,
    QueueView,
    Rate,
    actor,
    admit,
    built_in,
    has_level,
    logger,
    query,
    remind,
    signal,
    time_ns,
    update,
)

AT_ONCE_MAX: Final = 200
"""Runs or keys that one message takes on. A reminder continues with the rest."""
DEADLOCK_SECONDS: Final = 2
"""How long after a change the queue looks for a deadlock, and so how often at most."""
CHILDREN_MAX: Final = 32
"""So many of the latest children of a run are checked for a deadlock."""
_AHEAD: Final = 2**62
"""Is subtracted from the number of arrival of a run that has stepped aside."""

News = tuple[str, str, str, int, str, int]
"""The event, workflow id and run id. A run that has joined also has a ticket, a key and a priority.
If it waits for a child, the run id of the child is in place of the key.
"""
Place = tuple[str, int, int]
"""Key, negated priority, and the number of arrival. ``cluster.service.queue_sql`` counts them."""
Turn = tuple[int, int]
"""The negated priority of a key's first run, and a number that rises with each turn."""
Window = tuple[str, int]
"""A key, and the ``per`` of its rate in nanoseconds. A rate with another ``per`` starts afresh."""
OwnLimits = tuple[list[str], int | None, Rate | None]
"""The names of the limits that were set for a key, its ``per_key``, and its ``rate_per_key``."""


@actor(name=QUEUE_TYPE)
@dataclass
class QueueActor:
    """Its key is the name of the queue; for further shards ``NAME/1`` and so on.

    Attributes:
        is_withdrawn: a later release lacks the queue, so a rollback restores its limits.
        changed, changed_in: the names of the limits that an operator has set, separated by spaces,
            and the release at that time. Only a higher release replaces these limits.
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
            number. A window of length 0 stands for the end of a hold.
        held: until when a ``RetryAfter`` holds back a key.
        aside: for each run that has stepped aside, its key and its next number of arrival.
    """

    shard: str
    queue: Queue | None = None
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

    # -- settings ---------------------------------------------------------------------------------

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
        """End the hold of a key. Returns False if it has none."""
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
        since_ns = next(iter(self.arrivals.values()), None)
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
        found = groupby(merge(self.own_limits.keys_from(prefix), self.held.keys_from(prefix)))
        keys = takewhile(lambda key: key.startswith(prefix), (key for key, _ in found))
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
        return QueueKeyView(
            key,
            *self._limits_of(key),
            tuple(self.own_limits.get(key, ((),))[0]),
            self.keys.get(key, (0, None))[0],
            _moment(self.held[key]) if self.held.get(key, 0) > time_ns() else None,
        )

    def _reached_by(self, view: QueueKeyView) -> dict[str, str]:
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
        before = self.queue
        self.queue = queue
        self._watch()
        frees_keys = before and before != _with_limits(before, queue, ["per_key", "rate_per_key"])
        await (self.review("") if frees_keys else self.admit())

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
    async def hear(self, news: list[News]) -> None:
        """Runs have joined, begun, stepped aside or left, or wait for a child."""
        for what, workflow_id, run_id, ticket, key, priority in news:
            if what == "aside":
                self._step_aside(run_id)
            elif self.aside and what in ("joined", "left") and run_id in self.aside:
                own_key, number = self.aside.pop(run_id)
                self._line_up(own_key, -1)
                if what == "joined":
                    self._add((key, -priority, number), workflow_id, run_id, ticket)
            elif what == "joined" and self._need_not_wait(key):
                await self._let_begin(key, workflow_id, run_id, ticket)
            elif what == "joined":
                self.number += 1
                self._add((key, -priority, self.number), workflow_id, run_id, ticket)
            elif what == "waits":
                self._note_child(workflow_id, run_id, key)
            elif what == "throttled":
                # A step has raised ``RetryAfter``. Here ``ticket`` is the delay in nanoseconds.
                self._hold(key, time_ns() + ticket)
            elif admitted := self.running.get(run_id):
                # An admitted run "began", "left", or "withdrew" without beginning.
                (self._withdrew if what == "withdrew" else self._began)(run_id, *admitted)
                if what != "began":
                    del self.running[run_id]
                    if self.parents:
                        self.parents.pop(run_id, None)
                    self._line_up(admitted[0], -1)
            elif waiting := self.places.get(run_id):
                self._remove(waiting)
                self._line_up(waiting[0])
        self._watch()
        await self.admit()

    @signal
    async def admit(self) -> None:
        """Let as many runs begin as the limits allow."""
        queue = self.queue
        if self.returns:
            self._return_tokens()
        if queue is None or self.pause_note is not None:
            return
        if queue.concurrency and queue.rate is None and len(self.turns) == 1:
            room = self._share(queue, queue.concurrency) - len(self.running)
            if 0 < room <= AT_ONCE_MAX and self.keys.get("", (0, None))[1]:
                await self._admit_without_keys(room)
                return
        for _ in range(AT_ONCE_MAX):
            if not self.turns or not self._has_room(queue):
                return
            _, key = self.turns.popitem()
            admitted, _ = self.keys[key]
            self.keys[key] = (admitted, None)
            if place := self._next_of(key, admitted):
                await self._let_begin(key, *self._remove(place))
        remind(self.admit, after=0)

    async def _admit_without_keys(self, count: int) -> None:
        """No key competes with the runs that have none, so their line is read only once."""
        line = takewhile(lambda place: not place[0], self.lines.keys_from(("",)))
        places = list(islice(line, count))
        for workflow_id, run_id, ticket in map(self._remove, places):
            self.running[run_id] = ("", False)
            await admit(workflow_id, run_id, ticket, reports=False)
        self._line_up("", len(places))

    async def _let_begin(self, key: str, workflow_id: str, run_id: str, ticket: int) -> None:
        reports = self.queue is not None and self.queue.rate is not None
        if rate := self._limits_of(key)[1]:
            self.unstarted[run_id] = window = _window(key, rate)
            self.tokens[window] = self.tokens.get(window, 0) + 1
            reports = True
        self.running[run_id] = (key, reports)
        self.starting += reports
        self._line_up(key, +1)
        await admit(workflow_id, run_id, ticket, reports=reports)

    def _need_not_wait(self, key: str) -> bool:
        """True if a new run would be next anyway. It then costs no rows in the lines."""
        if self.queue is None or self.pause_note is not None or self.turns:
            return False
        is_free = not (key and key in self.keys) and not self._is_throttled(key)
        return is_free and self._has_room(self.queue)

    def _has_room(self, queue: Queue) -> bool:
        """If only time is lacking, this sets the reminder."""
        if self._is_full(queue):
            return False
        if 0 <= (seconds := self._rate_seconds(queue)) < math.inf:
            remind(self.admit, after=seconds + 1e-6)
        return seconds < 0

    def _is_full(self, queue: Queue) -> bool:
        limit = queue.concurrency
        return limit is not None and len(self.running) >= self._share(queue, limit)

    def _rate_seconds(self, queue: Queue) -> float:
        """The time until the rate allows a run; infinite until an admitted run has begun.

        The result is negative if a run may begin now.
        """
        if queue.rate is None:
            return -1
        free = self._share(queue, queue.rate.count) - self.starting
        if free <= 0 or len(self.begun) < free:
            return -1 if free > 0 else math.inf
        return queue.rate.per - (time_ns() - self.begun[-free]) / 1e9

    def _share(self, queue: Queue, limit: int) -> int:
        """This shard's part of a limit."""
        each, rest = divmod(limit, queue.shards)
        return each + (int(self.shard.partition("/")[2] or 0) < rest)

    def _began(self, run_id: str, key: str, reports: bool) -> None:
        if reports:
            self.running[run_id] = (key, False)
            self.starting -= 1
            if kept := self.queue.rate.count if self.queue and self.queue.rate else 0:
                self.begun.append(time_ns())
            # Dropping at most two bounds the work, and still shrinks the log after a change.
            self.begun.drop(min(2, len(self.begun) - kept))
            if self.unstarted and (window := self.unstarted.pop(run_id, None)):
                self._return_at(time_ns() + window[1] + 1000, window)

    def _withdrew(self, run_id: str, _: str, reports: bool) -> None:
        """An admission was not used, so it does not count against any rate."""
        self.starting -= reports
        if window := self.unstarted.pop(run_id, None):
            self._return_token(window)

    def _step_aside(self, run_id: str) -> None:
        if admitted := self.running.pop(run_id, None):
            self._withdrew(run_id, *admitted)
            self.parents.pop(run_id, None)
            self.number += 1
            self.aside[run_id] = (admitted[0], self.number - _AHEAD)
            self._line_up(admitted[0])
        elif waiting := self.places.get(run_id):  # it had joined again, and was paused
            key, _, number = waiting
            self._remove(waiting)
            self.aside[run_id] = (key, number)
            self._line_up(key, +1)

    def _add(self, place: Place, workflow_id: str, run_id: str, ticket: int) -> None:
        key, rank, number = self.places[run_id] = place
        self.lines[place] = (workflow_id, run_id, ticket)
        self.arrivals[number] = time_ns()
        _, turn = self.keys.get(key, (0, None))
        if turn is None or rank < turn[0]:
            self._line_up(key)

    def _remove(self, place: Place) -> tuple[str, str, int]:
        run = self.lines.pop(place)
        del self.places[run[1]], self.arrivals[place[2]]
        return run

    def _next_of(self, key: str, admitted: int) -> Place | None:
        """The first waiting run of a key, unless the key is at its limit."""
        per_key, _ = self._limits_of(key)
        if (per_key and admitted >= per_key) or self._is_throttled(key):
            return None
        place = next(self.lines.keys_from((key,)), None) if self.lines else None
        return place if place and place[0] == key else None

    def _line_up(self, key: str, change: int = 0) -> None:
        """Count the admitted runs of a key, and give it the turn that it is due."""
        admitted, turn = self.keys.get(key, (0, None))
        admitted += change
        if turn and change < 0:  # a free slot cannot cost a key its turn
            self.keys[key] = (admitted, turn)
            return
        place = self._next_of(key, admitted)
        if turn and (place is None or place[1] != turn[0]):
            del self.turns[turn]
            turn = None
        if place and turn is None:
            self.number += 1
            turn = (place[1], self.number)
            self.turns[turn] = key
        if admitted or turn or self._is_throttled(key):
            self.keys[key] = (admitted, turn)
        else:
            self.keys.pop(key, None)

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
        rate = self._limits_of(key)[1] if self.tokens else None
        return rate is not None and self.tokens.get(_window(key, rate), 0) >= rate.count

    def _hold(self, key: str, until_ns: int) -> None:
        if until_ns > self.held.get(key, 0):
            self.held[key] = until_ns
            self._return_at(until_ns, (key, 0))
            self._line_up(key)

    def _return_at(self, due_ns: int, window: Window) -> None:
        self.number += 1
        self.returns[due_ns, self.number] = window

    def _return_token(self, window: Window) -> None:
        if taken := self.tokens.pop(window) - 1:
            self.tokens[window] = taken

    def _return_tokens(self) -> None:
        """Return the tokens and end the holds that are due, and set a reminder for the others."""
        now_ns = time_ns()
        due = takewhile(lambda at: at[0] <= now_ns, self.returns)
        for at in list(islice(due, AT_ONCE_MAX)):
            key, window_ns = window = self.returns.pop(at)
            if window_ns:
                self._return_token(window)
            elif self.held.get(key) == at[0]:
                del self.held[key]
            self._line_up(key)
        if first := next(iter(self.returns), None):
            seconds = max(first[0] - now_ns, 0) / 1e9 + 1e-9
            remind(self.admit, after=seconds, key="keys")

    # -- parents that wait for children in this queue ---------------------------------------------

    def _note_child(self, workflow_id: str, run_id: str, child: str) -> None:
        if run_id in self.running:
            _, children, _ = self.parents.get(run_id, ("", [], False))
            self.parents[run_id] = (workflow_id, [*children, child][-CHILDREN_MAX:], False)

    def _watch(self) -> None:
        if self.parents and not self.is_watching:
            self.is_watching = True
            remind(self.look_for_deadlock, after=DEADLOCK_SECONDS)

    @signal
    def look_for_deadlock(self) -> None:
        """Warn once about each run whose child needs a slot that will never be free."""
        self.is_watching = False
        if self.queue is None:
            return
        new = []
        for run_id, child in self._deadlocked(self.queue).items():
            workflow_id, children, is_reported = self.parents[run_id]
            if not is_reported:
                self.parents[run_id] = (workflow_id, children, True)
                new.append((workflow_id, self.lines[child][0]))
        if new:
            logger.warning(
                "queue %s is deadlocked: %r holds a slot while it waits for its child %r, but all"
                " slots that the child could use belong to runs that wait for children%s. Raise"
                " the limit with `flowactor queues change`, or cancel the parent. To prevent this,"
                " give the children a queue of their own",
                self.queue.name,
                *new[0],
                f" ({len(new)} runs are stuck like this)" if len(new) > 1 else "",
            )

    def _deadlocked(self, queue: Queue) -> dict[str, Place]:
        """The runs that can never end, each with the place of a child that can never begin."""
        stuck = {
            run_id: places
            for run_id, (_, children, _) in self.parents.items()
            if (places := [self.places[child] for child in children if child in self.places])
        }
        # If these parents hold all slots, they are all stuck. Otherwise keep only those whose child
        # needs a key that stuck parents have filled, until nothing changes.
        while not (queue.concurrency and len(stuck) >= self._share(queue, queue.concurrency)):
            held = Counter(self.running[run_id][0] for run_id in stuck)
            full = {key for key in held if held[key] >= (self._limits_of(key)[0] or math.inf)}
            remaining = {
                run_id: blocked
                for run_id, places in stuck.items()
                if (blocked := [place for place in places if place[0] in full])
            }
            if remaining == stuck:
                break
            stuck = remaining
        return {run_id: places[0] for run_id, places in stuck.items()}


def _window(key: str, rate: Rate) -> Window:
    return key, round(rate.per * 1e9)


def _moment(time_ns: int) -> dt.datetime:
    return dt.datetime.fromtimestamp(time_ns / 1e9, dt.UTC)


def _with_limits(queue: Queue, source: Queue, names: list[str]) -> Queue:
    return evolve(queue, **{name: getattr(source, name) for name in names})


built_in(QueueActor)
