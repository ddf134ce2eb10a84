"""The actor of a queue's shard: it keeps the settings, serves operators, and answers queries.

Which run begins next is decided by ``machine.queues.policy``, on the attributes of this actor.
Since level 13, the state machine usually calls that policy itself while this actor is idle
(``machine.queues.direct``). The actor calls it after a change of the settings, and for the messages
that the machine leaves to it.

All attributes and the names of the handlers are stored, so they must not be renamed.
"""

import datetime as dt
from contextlib import suppress
from dataclasses import dataclass, field
from heapq import merge
from itertools import groupby, islice, takewhile
from typing import cast

from attrs import evolve

from flowactor.errors import InvalidInput, NotFound, Refused
from flowactor.identity import QUEUE_TYPE
from flowactor.levels import APP_ROLLBACKS, KEY_LIMITS
from flowactor.machine.queues.policy import AT_ONCE_MAX, QueuePolicy, window_of
from flowactor.machine.queues.state import Expected, News, Place, Position, QueueState, Turn, Window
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
    logger,
    query,
    remind,
    signal,
    time_ns,
    update,
)

OwnLimits = tuple[list[str], int | None, Rate | None]
"""The names of the limits that were set for a key, its ``per_key``, and its ``rate_per_key``."""


@actor(name=QUEUE_TYPE)
@dataclass
class QueueActor(QueueState):
    """One shard of a queue. Its key is the queue's name, or ``NAME/1`` and so on for other shards.

    Attributes:
        declared: the latest limits from an app, without an operator's changes.
        changed: the names of the limits that an operator has set, separated by spaces.
        is_withdrawn, changed_in: for the signals of older levels (``machine.queues.old_deploys``).
        actors: the highest number of shards that was ever declared.

    ``QueueState`` describes the others.
    """

    shard: str
    queue: Queue | None = None
    declared: Queue | None = None
    # Here and in ``changed_in``, -1 means none.
    release: int = -1
    is_withdrawn: bool = False
    changed: str = ""
    changed_in: int = -1
    actors: int = 1
    pause_note: str | None = None
    number: int = 0
    starting: int = 0
    places: Map[str, Place] = field(default_factory=Map)
    lines: Map[Place, tuple[str, str, int]] = field(default_factory=Map)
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
            if self.changed and self.declared is not None:
                logger.warning(
                    "queue %s follows its app again: its declaration has changed, which undoes an"
                    " operator's change",
                    queue.name,
                )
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
        await self._review_key(key)
        return before != self.own_limits.get(key)

    @update
    async def resume_key(self, key: str) -> bool:
        """End the suspension of a key. Returns False if it has none."""
        until_ns = self.held.pop(key, 0)
        await self._review_key(key)
        return until_ns > time_ns()

    async def _review_key(self, key: str) -> None:
        policy = self._policy()
        policy.line_up(key)
        policy.admit()
        await self._carry_out(policy)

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
            len(self._policy().deadlocked(self.queue)),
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
        policy = self._policy()
        common = {}
        if self.pause_note is not None:
            common["paused"] = f"the queue is paused: {self.pause_note}".removesuffix(": ")
        if policy.is_full(queue):
            share = policy.share(queue, queue.concurrency or 0)
            common["concurrency"] = f"{whole} has reached its concurrency of {share:,}"
        if queue.rate and policy.rate_seconds(queue) >= 0:
            rate = f"{policy.share(queue, queue.rate.count)}/{queue.rate.per:.12g}s"
            common["rate"] = f"{whole} has reached its rate of {rate}"
        return [(view, self._reached_by(view) | common) for view in map(self._view_key, keys)]

    def _view_key(self, key: str) -> QueueKeyView:
        per_key, rate = self._policy().limits_of(key)
        own_names, _, _ = self.own_limits.get(key, ((), None, None))
        admitted, _ = self.keys.get(key, (0, None))
        return QueueKeyView(
            key,
            per_key,
            cast("Rate | None", rate),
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
        if rate and self.tokens.get(window_of(view.key, rate), 0) >= rate.count:
            reached["rate_per_key"] = f"the key has reached its rate_per_key of {rate}"
        if until := view.held_until:
            reached["RetryAfter"] = f"a RetryAfter holds the key until {until:%Y-%m-%d %X} UTC"
        return reached

    async def _configure(self, queue: Queue) -> None:
        """Adopt new limits. If the limits for keys have changed, every key is reviewed."""
        before = self.queue
        self.queue = queue
        policy = self._policy()
        policy.watch()
        key_limits = ["per_key", "rate_per_key"]
        if before and before != _with_limits(before, queue, key_limits):
            policy.review("")  # all keys, from the first one
        else:
            policy.admit()
        await self._carry_out(policy)

    # -- the messages of the policy, which documents them -----------------------------------------

    @signal
    async def hear(self, news: list[News], heard_ns: int = 0) -> None:
        policy = self._policy()
        policy.hear(news, heard_ns)
        await self._carry_out(policy)

    @signal
    async def admit(self) -> None:
        policy = self._policy()
        policy.admit()
        await self._carry_out(policy)

    @signal
    async def review(self, first: str) -> None:
        policy = self._policy()
        policy.review(first)
        await self._carry_out(policy)

    @signal
    async def join_deferred(self, scope: str) -> None:
        policy = self._policy()
        policy.join_deferred(scope)
        await self._carry_out(policy)

    @signal
    async def end_overstay(self, run_id: str, attempt: int) -> None:
        policy = self._policy()
        policy.end_overstay(run_id, attempt)
        await self._carry_out(policy)

    @signal
    def restore_order(self, run_ids: list[str], began_ns: int) -> None:
        self._policy().restore_order(run_ids, began_ns)

    @signal
    async def look_for_missing(self, waited_seconds: int) -> None:
        policy = self._policy()
        for overdue in policy.look_for_missing(waited_seconds):
            await ask_about_overdue(*overdue)
        await self._carry_out(policy)

    @signal
    def look_for_deadlock(self) -> None:
        newly_stuck = self._policy().look_for_deadlock()
        if self.queue and newly_stuck:
            logger.warning(
                "queue %s is deadlocked: %r holds a slot while it waits for its child %r, but all"
                " slots that the child could use belong to runs that wait for children%s. Raise"
                " the limit with `flowactor queues change`, or cancel the parent. To prevent this,"
                " give the children a queue of their own",
                self.queue.name,
                *newly_stuck[0],
                f" ({len(newly_stuck)} runs are stuck like this)" if len(newly_stuck) > 1 else "",
            )

    def _policy(self) -> QueuePolicy:
        return QueuePolicy(self, time_ns())

    async def _carry_out(self, policy: QueuePolicy) -> None:
        """Log, set and send what the policy has decided."""
        for workflow_id in policy.lost:
            logger.warning(
                "queue %s no longer waits for the delayed run %r, because a restore has lost the"
                " run or its messages, or because the clocks of their groups differ by over a"
                " minute. Check the run, and start it again if it is lost",
                self.shard,
                workflow_id,
            )
        for (name, key), (arguments, seconds) in policy.reminders.items():
            remind(getattr(self, name), *arguments, after=seconds, key=key)
        for workflow_id, entry, ticket, reports in policy.admissions:
            await admit(workflow_id, entry, ticket, reports=reports)


def _moment(time_ns: int) -> dt.datetime:
    return dt.datetime.fromtimestamp(time_ns / 1e9, dt.UTC)


def _with_limits(queue: Queue, source: Queue, names: list[str]) -> Queue:
    """Return ``queue`` with the named limits taken from ``source``."""
    return evolve(queue, **{name: getattr(source, name) for name in names})


built_in(QueueActor)
