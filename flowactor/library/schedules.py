"""The actor of a schedule, which starts a run for each time in its calendar.

A *time* is one occurrence in the calendar. ``_plan`` sets the reminder for ``go_on``, so it must
follow every change to the waiting times. ``go_on`` takes a due time, and ``_keep`` starts, buffers
or skips it. The run's workflow id contains the time.

A schedule has one reminder, and handles one scheduled time per message. When it is changed or
paused, it first handles the times that were already due under the old calendar.

The signals follow the app's deploys (``machine.queues.declarations``), and the updates come from
operators.

**Late starts.** By default, the newest missed time starts however late it is. After a restore, the
lost cluster may have started it already, so the usual limit applies. The signal ``restored`` can
arrive behind a reminder that was already in the inbox. So a late time first moves to ``overdue``,
and is judged again by the next message.

**Missing time zones.** A handler that raised would leave the schedule without a reminder. So
``_plan`` and ``go_on`` first check that this node can compute the times. If it cannot, they note
the ``problem`` for ``flowactor status``, and try again later.
"""

import datetime as dt
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import islice, takewhile
from typing import Any, Final

from flowactor.errors import AlreadyExists, FlowactorError, InvalidInput, NotFound, Refused
from flowactor.identity import SCHEDULE_TYPE
from flowactor.levels import (
    APP_ROLLBACKS,
    DUE_TIMES_STAY,
    LATE_STARTS,
    NEWEST_TIME_ONLY,
    SCHEDULE_BOUNDS,
)
from flowactor.workflow import (
    Log,
    Map,
    RunHandle,
    Schedule,
    ScheduleEvent,
    ScheduleView,
    actor,
    built_in,
    get_handle,
    has_level,
    has_same_settings,
    logger,
    now,
    query,
    remind,
    serve,
    signal,
    start_child,
    update,
    worded,
)

RECENT_MAX: Final = 20
BUFFERED_MAX: Final = 10_000
MISSED_AT_ONCE_MAX: Final = 500
ON_TIME_SECONDS: Final = 1
"""No reminder is exact, so even ``catch_up=0`` allows this much."""
RETRY_SECONDS: Final = 10
"""How often a schedule tries again while it cannot compute its times."""
_SUPERSEDED: Final = "a later time has come"

_CLOCK_SKEW: Final = dt.timedelta(minutes=1)
"""The node that declares a schedule may have a clock that is ahead of the actor's."""


@dataclass
class DueTimes:
    """The times of ``schedule`` from ``next`` to ``until``. They were due when the schedule was
    changed or paused.
    """

    schedule: Schedule
    next: dt.datetime
    until: dt.datetime

    @property
    def following(self) -> dt.datetime | None:
        """The time after ``next``, if there is one."""
        time = next(self.schedule.times_after(self.next), None)
        return time if time is not None and time <= self.until else None


@actor(name=SCHEDULE_TYPE)
@dataclass
class ScheduleActor:
    """The actor that starts the runs of one schedule. Its key is the name of the schedule.

    Attributes:
        schedule: None once it is deleted, or a deploy has removed it.
        declared: the latest settings from an app, until a deploy removes them.
        is_withdrawn: a deploy has removed the schedule, so a rollback brings it back.
        changed_in: the release under which an operator has replaced or deleted the schedule.
        next: the first time that has not been dealt with.
        overdue: times before ``next`` that were due at a change or a pause, oldest first.
        strict_until: the latest restore or resumption. Earlier times never exceed ``catch_up``.
        problem, problem_since: why the times cannot be computed, and since when.
        counted: the runs that it has started at their times while it had the limit ``runs``.
        running: the workflow ids of its open runs, by run id.
        buffer, backlog: times that wait: those that have come, and times from backfills.
    """

    name: str
    schedule: Schedule | None = None
    declared: Schedule | None = None
    # Here and in ``changed_in``, -1 means none.
    release: int = -1
    is_withdrawn: bool = False
    changed_in: int = -1
    paused: bool = False
    note: str = ""
    next: dt.datetime | None = None
    overdue: list[DueTimes] = field(default_factory=list)
    strict_until: dt.datetime | None = None
    problem: str = ""
    problem_since: dt.datetime | None = None
    # The number of manual triggers, which makes their workflow ids unique.
    triggers: int = 0
    counted: int = 0
    # How many times were started, skipped, missed and refused.
    counts: dict[str, int] = field(default_factory=dict)
    running: Map[str, str] = field(default_factory=Map)
    buffer: Log[dt.datetime] = field(default_factory=Log)
    backlog: Log[dt.datetime] = field(default_factory=Log)
    recent: Log[ScheduleEvent] = field(default_factory=Log)

    # -- deploys ----------------------------------------------------------------------------------

    @signal
    def follow(self, schedule: Schedule, release: int) -> None:
        """Adopt the declaration in force. An operator's change lasts until it is another one."""
        # ``since=datetime.now(UTC)`` differs at each start of a node, but is not an edit.
        at = now() + _CLOCK_SKEW
        is_edited = self.declared is None or not has_same_settings(self.declared, schedule, at)
        if is_edited and self.declared is not None and self.changed_in != -1:
            logger.warning(
                "schedule %s follows its app again: its declaration has changed, which undoes an"
                " operator's change",
                self.name,
            )
        if is_edited or self.is_withdrawn or self.changed_in == -1:
            self.changed_in = -1
            self._replace(schedule, paused=False)
        self.declared, self.release = schedule, release
        self.is_withdrawn = False

    @signal
    def recall(self, schedule: Schedule, release: int) -> None:  # noqa: ARG002  # as for ``follow``
        self.declared = schedule
        if self.schedule is None or not has_same_settings(self.schedule, schedule):
            self._note_change()  # the earliest releases did not note it

    @signal
    def suspend(self) -> None:
        """A deploy has removed the schedule. It keeps its pause and its counts for a rollback."""
        if self.is_withdrawn:
            return  # the signal is repeated after a move, and an operator may have put it since
        if self.schedule is not None:
            logger.info("schedule %s has stopped, because no app declares it any more", self.name)
        self._stop()
        self.declared = None
        self.is_withdrawn = True

    @signal
    def restored(self) -> None:
        self.strict_until = now()

    @signal
    def replan(self) -> None:
        if self.schedule is not None:
            self._plan()

    # -- deploys below level 13 (``machine.queues.old_deploys``) -----------------------------------

    @signal
    def declare(self, schedule: Schedule | None, release: int) -> None:
        """With None, a simulation pauses the schedule in order to end."""
        if release > self.release and (wanted := schedule or self.schedule):
            self._follow(wanted, release, paused=schedule is None)

    @signal
    def redeclare(self, schedule: Schedule, release: int) -> None:
        """The nodes now run this release, which may be an earlier one."""
        if release != self.release or self.is_withdrawn:
            self._follow(schedule, release, paused=False)

    def _follow(self, schedule: Schedule, release: int, paused: bool) -> None:
        """Adopt the schedule that an app declares, unless an operator's change overrides it."""
        if release > self.changed_in or self.is_withdrawn:
            self.changed_in = -1
            self._replace(schedule, paused)
        self.release = release
        self.is_withdrawn = False

    @signal
    def withdraw(self) -> None:
        # A later release lacks the schedule. Unlike after ``retire``, it keeps starting runs.
        self.is_withdrawn = True

    @signal
    def revise(self, schedule: Schedule, release: int) -> None:
        """A deploy has edited a schedule that follows deploys. This undoes an operator's change."""
        self.changed_in = -1
        self._follow(schedule, release, paused=False)

    @signal
    def confirm(self, schedule: Schedule, release: int) -> None:
        """This actor has moved to another group, and may have missed a ``revise`` meanwhile."""
        self._follow(schedule, release, paused=False)

    @signal
    def retire(self) -> None:
        """A deploy has removed a schedule that follows deploys."""
        if not self.is_withdrawn:
            self.remove()
            self.is_withdrawn = True

    # -- what operators ask for -------------------------------------------------------------------

    @update
    def put(self, schedule: Schedule, paused: bool) -> None:
        if schedule.has_bounds and not has_level(SCHEDULE_BOUNDS):
            raise Refused(
                f"since, until, runs and skip need level {SCHEDULE_BOUNDS}: upgrade all nodes of"
                " the cluster first"
            )
        if self.schedule is None:
            self._forget()  # what a removed schedule has kept for a rollback
        self._replace(schedule, paused)
        self._note_change()

    @update
    def reset(self) -> bool:
        # Clients send this only from the level ``FOLLOWED_DEPLOYS`` on.
        if self.declared is None:
            raise NotFound(f"no app declares a schedule {self.name!r}")
        was_changed = self.changed_in != -1
        self.changed_in = -1
        self._replace(self.declared, paused=False)
        return was_changed

    def _note_change(self) -> None:
        """Protect an operator's change from a repetition of the same declaration."""
        if has_level(APP_ROLLBACKS):
            self.changed_in = max(self.changed_in, self.release)

    def _replace(self, schedule: Schedule, paused: bool) -> None:
        """Switch to a new schedule. ``paused`` can pause it, but False never resumes it."""
        if self.schedule is not None and (paused or _timing(self.schedule) != _timing(schedule)):
            self._save_due_times()
        if self.schedule is None or _calendar(self.schedule) != _calendar(schedule):
            self.next = None
        if schedule.runs is None:
            self.counted = 0
        # A schedule that only an operator has created counts as release 0.
        self.schedule, self.release = schedule, max(self.release, 0)
        self.paused |= paused
        self._plan()

    @update
    def pause(self, paused: bool, note: str) -> bool:
        if paused:
            self._save_due_times()
        elif self.paused:
            self.strict_until = now()
        before = self.paused
        self.paused = paused
        self.note = note
        self._plan()
        return before != paused

    @update
    async def trigger(self) -> tuple[str, str]:
        self.triggers += 1
        run = await self._start(now().replace(microsecond=0), f"~{self.triggers}")
        return run.id, run.run_id

    @update
    def backfill(self, start: dt.datetime, end: dt.datetime) -> int:
        room = BUFFERED_MAX - len(self.backlog)
        end = min(end, now())
        times_from_start = self._schedule.times_after(start - dt.timedelta.resolution)
        times = list(islice(takewhile(lambda time: time <= end, times_from_start), room + 1))
        if len(times) > room:
            raise InvalidInput(f"more than {BUFFERED_MAX} times would wait: backfill in parts")
        for time in times:
            self.backlog.append(time)
        self._plan()
        return len(times)

    @update
    def stop_backfill(self) -> int:
        # Clients send this only from the level ``STOPPED_BACKFILLS`` on.
        dropped = len(self.backlog)
        if dropped:
            self._drop_backlog()
        return dropped

    def _drop_backlog(self) -> None:
        self.backlog = Log()
        self._plan()

    @query
    def backfill_left(self) -> int:
        return len(self.backlog)

    @update
    def remove(self) -> bool:
        before = self.schedule
        self._stop()
        self._forget()
        self._note_change()
        return before is not None

    def _stop(self) -> None:
        """Drop the settings and the waiting times. ``running`` stays, because the open runs
        continue and will report their ends.
        """
        self.schedule = None
        self.next = None
        self.overdue = []
        self.buffer, self.backlog = Log(), Log()
        self.problem, self.problem_since = "", None
        remind(self.go_on, after=None)

    def _forget(self) -> None:
        self.counted = 0
        self.paused = False
        self.note = ""
        self.counts = {}
        self.recent = Log()

    @query
    def view(self) -> ScheduleView | None:
        if self.schedule is None:
            return None
        return ScheduleView(
            self.name,
            self.schedule,
            self.next,
            self.paused,
            self.note,
            len(self.running),
            len(self.buffer) + len(self.backlog),
            tuple(self.recent),
            release=self.release,
            runs_left=self._runs_left,
            declared=self.declared is not None,
            changed=self.changed_in != -1,
            problem=self.problem,
            **self.counts,
        )

    # -- time -------------------------------------------------------------------------------------

    # The ``on_end`` handler of each run. The schedule may have been removed in the meantime.
    @signal
    def ended(self, run: RunHandle[Any]) -> None:
        self.running.pop(run.run_id, None)
        if self.schedule is not None:
            self._plan()

    @signal
    async def go_on(self) -> None:
        """Deal with one time, so that a pause or the end of a run never waits long."""
        if self.problem or _problem_of(self._schedule):
            self._plan()
            return
        # ``serve`` makes the identity of the start depend on the scheduled time, rather than on the
        # message that happens to handle it.
        ready = self._ready()
        if ready is not None:
            is_backfill = ready is not self.buffer
            if not is_backfill:  # a backfill repeats a time on purpose, with new idempotency keys
                serve(self._id(ready[0]))
            await self._try_to_start(ready[0], counts=not is_backfill)
            ready.drop(1)
        else:
            time = self._take_overdue() if self._has_overdue else self._take_due()
            if time:
                serve(self._id(time))
                await self._keep(time)
        self._plan()

    @property
    def _schedule(self) -> Schedule:
        if self.schedule is None:
            raise NotFound(f"there is no schedule {self.name!r}")
        return self.schedule

    def _after(self, time: dt.datetime) -> dt.datetime | None:
        return next(self._schedule.times_after(time), None)

    @property
    def _runs_left(self) -> int | None:
        runs = self._schedule.runs
        return None if runs is None else max(runs - self.counted, 0)

    def _plan(self) -> None:
        """Update ``next``, and set the reminder for ``go_on``, or cancel it if nothing is ahead."""
        has_ended = self._runs_left == 0
        if has_ended:
            self.overdue, self.buffer = [], Log()
        is_active = not (self.paused or has_ended)
        since = self.problem_since or now()
        self.problem = _problem_of(self._schedule)
        self.problem_since = since if self.problem and is_active else None
        if not is_active:
            self.next = None
        if self.problem:
            remind(self.go_on, after=RETRY_SECONDS)
            return
        if is_active:
            self.next = self.next or self._after(since)
        wait = None if self.next is None else self._due(self.next, self._schedule) - now()
        is_busy = self._has_overdue or self._ready() is not None
        remind(self.go_on, after=0 if is_busy else wait)

    def _save_due_times(self) -> None:
        """Before a change or a pause, move the times that have passed but are unhandled to
        ``overdue``. They may be waiting for their jitter, or be left over from an outage.
        """
        if has_level(DUE_TIMES_STAY) and self.next is not None and self.next <= now():
            self.overdue.append(DueTimes(self._schedule, self.next, now()))
            self.next = None

    @property
    def _has_overdue(self) -> bool:
        return bool(self.overdue) and not self.paused

    def _ready(self) -> Log[dt.datetime] | None:
        """Return ``buffer`` or ``backlog`` if its first time may start now, and otherwise None."""
        if self._schedule.overlap != "allow_all" and self.running:
            return None
        if self.buffer and not self.paused:
            return self.buffer
        return self.backlog or None  # a backfill continues during a pause

    def _due(self, time: dt.datetime, schedule: Schedule) -> dt.datetime:
        """The time with its jitter, which is the same whenever it is computed."""
        jitter_max = dt.timedelta(seconds=schedule.jitter)
        if jitter_max and (following := next(schedule.times_after(time), None)):
            jitter_max = min(jitter_max, following - time)
        digest = blake2b(self._id(time).encode(), digest_size=4).digest()
        return time + jitter_max * (int.from_bytes(digest) / 2**32)

    def _take_due(self) -> dt.datetime | None:
        """Advance ``next`` past the times to leave out, and take the first that should run now."""
        left_out = list[ScheduleEvent]()
        taken = None
        while taken is None and len(left_out) < MISSED_AT_ONCE_MAX:
            if self.next is None or not self._is_due(self.next):
                break
            if event := self._verdict_on_next():
                left_out.append(event)
            elif self._is_late(self._due(self.next, self._schedule), self._schedule.catch_up):
                self.overdue.append(DueTimes(self._schedule, self.next, self.next))
            else:
                taken = self.next
            self.next = self._after(self.next)
        self._leave_out(left_out)
        return taken

    def _take_overdue(self) -> dt.datetime | None:
        """Like ``_take_due``. These times do not wait for the rest of their jitter, which could
        reach past the first time of the new schedule.
        """
        times = self.overdue[0]
        if _problem_of(times.schedule):  # as when a deploy has replaced a zone that is gone
            times.schedule = self._schedule
        left_out = list[ScheduleEvent]()
        taken = None
        while taken is None and len(left_out) < MISSED_AT_ONCE_MAX:
            if event := self._verdict_on_overdue():
                left_out.append(event)
            else:
                taken = times.next
            if (following := times.following) is None:
                del self.overdue[0]
                break
            times.next = following
        self._leave_out(left_out)
        return taken

    def _is_due(self, time: dt.datetime | None) -> bool:
        return time is not None and self._due(time, self._schedule) <= now()

    def _verdict_on_next(self) -> ScheduleEvent | None:
        """Return the reason to leave out ``next``, or None if it may run or is not due."""
        if self.next is None or not self._is_due(self.next):
            return None
        due = self._due(self.next, self._schedule)
        is_newest = not self._is_due(self._after(self.next))
        return self._verdict(self.next, due, self._schedule.catch_up, is_newest=is_newest)

    def _verdict_on_overdue(self) -> ScheduleEvent | None:
        """Return the reason to leave out the first time in ``overdue``, or None if it may run."""
        times, *later = self.overdue
        due = self._due(times.next, times.schedule)
        catch_up = max(times.schedule.catch_up, self._schedule.catch_up)
        is_newest = not (times.following or later or self._is_due(self.next))
        return self._verdict(times.next, due, catch_up, is_newest=is_newest)

    def _verdict(
        self, time: dt.datetime, due: dt.datetime, catch_up: float, *, is_newest: bool
    ) -> ScheduleEvent | None:
        if self._is_late(due, catch_up) and not (is_newest and self._may_start_late(time)):
            return ScheduleEvent(time, "missed", f"{(now() - due).total_seconds():.0f} s late")
        # Otherwise it would depend on the speed of the runs how many of these times get one.
        if not is_newest and self._schedule.overlap == "skip" and has_level(NEWEST_TIME_ONLY):
            return ScheduleEvent(time, "skipped", _SUPERSEDED)
        return None

    def _is_late(self, due: dt.datetime, catch_up: float) -> bool:
        return (now() - due).total_seconds() > max(catch_up, ON_TIME_SECONDS)

    def _may_start_late(self, time: dt.datetime) -> bool:
        is_ruled_out = self.strict_until is not None and time <= self.strict_until
        return self._schedule.has_default_catch_up and has_level(LATE_STARTS) and not is_ruled_out

    def _leave_out(self, events: list[ScheduleEvent]) -> None:
        """Record times that get no run. A long outage takes several messages, and only the last of
        them logs a warning.
        """
        if not events:
            return
        has_earlier = bool(self.recent) and _is_left_out(self.recent[-1])
        for event in events:
            self._note(event)
        is_unfinished = len(events) == MISSED_AT_ONCE_MAX and (
            self._verdict_on_overdue() if self.overdue else self._verdict_on_next()
        )
        if is_unfinished or self._schedule.is_polling:
            return
        times = f"its time {events[0].time}"
        if len(events) > 1 or has_earlier:
            count = f"{'more than ' if has_earlier else ''}{len(events)}"
            times = f"{count} of its times, up to {events[-1].time}"
        logger.warning(
            "schedule %s has left out %s (%s). To run the missed times, use `flowactor schedules"
            " backfill`",
            self.name,
            times,
            events[-1].detail,
        )

    # -- runs -------------------------------------------------------------------------------------

    async def _keep(self, time: dt.datetime) -> None:
        """Start, buffer or skip a due time, according to the overlap policy."""
        overlap = self._schedule.overlap
        if overlap in ("cancel_other", "terminate_other"):
            for run_id, workflow_id in list(self.running.items()):
                run = get_handle(workflow_id, run_id=run_id)
                end = run.cancel if overlap == "cancel_other" else run.terminate
                with suppress(FlowactorError):  # it has ended, and the news is on its way
                    await end(f"{self._id(time)} is due")
            for earlier in self.buffer:
                self._note(ScheduleEvent(earlier, "skipped", _SUPERSEDED))
            self.buffer = Log()
        # ``cancel_other`` buffers one time too, which starts once the cancelled run has ended.
        room = {"skip": 0, "buffer_all": BUFFERED_MAX}.get(overlap, 1)
        if not self.running or overlap in ("allow_all", "terminate_other"):
            await self._try_to_start(time)
        elif len(self.buffer) < room:
            self.buffer.append(time)
        else:
            other = next(iter(self.running.values()))
            self._note(ScheduleEvent(time, "skipped", f"{other} is still open"))

    async def _try_to_start(self, time: dt.datetime, *, counts: bool = True) -> None:
        """Start a run, or record why that failed. With ``counts``, it uses up one of ``runs``."""
        try:
            await self._start(time)
            if counts and self._schedule.runs is not None:
                self.counted += 1
        except AlreadyExists:
            # The event is stored, so ``worded`` keeps the old phrase at older levels.
            self._note(ScheduleEvent(time, "skipped", f"this time {worded('already has a run')}"))
        except FlowactorError as error:
            logger.error("schedule %s could not start its run: %s", self.name, error)
            self._note(ScheduleEvent(time, "refused", str(error)))

    async def _start(self, time: dt.datetime, suffix: str = "") -> RunHandle[Any]:
        run = await start_child(
            self._schedule.call,
            id=self._id(time) + suffix,
            attributes={"schedule": self.name},
            on_parent_close="abandon",
            on_end=self.ended,
        )
        self.running[run.run_id] = run.id
        self._note(ScheduleEvent(time, "started", run.id))
        return run

    # The format must not change: a taken id is what keeps a time from starting twice.
    def _id(self, time: dt.datetime) -> str:
        return f"{self.name}@{time.isoformat().replace('+00:00', 'Z')}"

    def _note(self, event: ScheduleEvent) -> None:
        self.counts[event.what] = self.counts.get(event.what, 0) + 1
        self.recent.append(event)
        self.recent.drop(len(self.recent) - RECENT_MAX)


def _problem_of(schedule: Schedule) -> str:
    """Why this node cannot compute the times of a schedule. Empty if it can."""
    try:
        next(schedule.times_after(now()), None)
    except InvalidInput as error:
        return str(error)
    return ""


def _is_left_out(event: ScheduleEvent) -> bool:
    return event.what == "missed" or event.detail == _SUPERSEDED


def _calendar(schedule: Schedule) -> tuple[object, ...]:
    """The settings that decide which times a schedule has."""
    return schedule.when, schedule.since, schedule.until, schedule.skip


def _timing(schedule: Schedule) -> tuple[object, ...]:
    """The calendar, and the settings that decide when and whether a time starts its run."""
    return _calendar(schedule), schedule.jitter, schedule.catch_up


built_in(ScheduleActor)
