"""``Schedule``: starts a run at each time of a calendar."""

import datetime as dt
from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from heapq import merge
from itertools import count, groupby
from typing import Any, Final, Literal, cast, get_args

from attrs import evolve, field, fields, frozen

from flowactor.codec.changes.envelope import without_descriptions
from flowactor.codec.old_wording import worded
from flowactor.codec.payloads.compact_form import comparable
from flowactor.codec.payloads.context_envelope import context_of, without_context
from flowactor.errors import InvalidInput
from flowactor.levels import LATE_STARTS, ONE_CRON
from flowactor.limits import CRON_EXPRESSIONS_MAX, SKIPPED_DATES_MAX
from flowactor.machine.retention.attributes import Filing, decode_attributes
from flowactor.workflow.engine.run_level import has_level
from flowactor.workflow.scopes import Span
from flowactor.workflow.starting.calls import Call, Enqueueable, adapted_call
from flowactor.workflow.starting.checks import checked_count, checked_label, checked_seconds
from flowactor.workflow.starting.cron import Cron, checked_cron, zone_named
from flowactor.workflow.starting.old_cron import old_schedule_times

Overlap = Literal[
    "skip", "buffer_one", "buffer_all", "cancel_other", "terminate_other", "allow_all"
]

_EPOCH: Final = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
YEARS: Final = range(1900, 9999)
"""Far enough from the ends of the calendar for any time zone."""
CATCH_UP_SECONDS: Final = 3600.0
"""By default, this limits how late any time but the newest one may start."""
DEFAULT_CATCH_UP: Final = CATCH_UP_SECONDS + 0.001
"""The stored ``catch_up`` of a schedule that was given none. A separate field would park the actor
on a node of 0.9.0, whereas such a node simply takes this value for an hour.
"""


class _EncodedStart(bytes):
    """Carries the parts of a ``Call`` that are not stored from the converter of a schedule's field
    to the schedule.
    """

    origin: dict[str, Any]


def _start(start: Call | bytes | Enqueueable) -> bytes:
    given: object = adapted_call(start, (), {}) or start
    if not isinstance(given, Call | bytes):
        raise InvalidInput(f"Schedule: write fa.call(Workflow.run, arguments), not {given!r:.80}")
    if isinstance(given, bytes):
        return given
    encoded = _EncodedStart(given.to_bytes(described=True))
    encoded.origin = {"meant": given.meant, "declared": given.declared}
    return encoded


def _cron(cron: str | Sequence[str]) -> tuple[str, ...]:
    return tuple(map(str, cron)) if isinstance(cron, list | tuple) else (str(cron),)


def _every(span: Span | None) -> float | None:
    return None if span is None else checked_seconds("Schedule: every", span, 0.1)


def _catch_up(span: Span) -> float:
    if span == DEFAULT_CATCH_UP and not has_level(LATE_STARTS):
        return CATCH_UP_SECONDS
    return checked_seconds("Schedule: catch_up", span)


def _jitter(span: Span) -> float:
    return checked_seconds("Schedule: jitter", span)


def first_moment(bound: dt.date, zone: dt.tzinfo) -> dt.datetime:
    """The beginning of a day in a time zone. A ``datetime`` is returned as it is."""
    if type(bound) is not dt.date:
        return cast("dt.datetime", bound)
    return dt.datetime.combine(bound, dt.time(), zone).astimezone(dt.UTC)


def last_moment(bound: dt.date, zone: dt.tzinfo) -> dt.datetime:
    """Like ``first_moment``, for the end of a range that includes the whole day."""
    if type(bound) is not dt.date:
        return cast("dt.datetime", bound)
    if bound == dt.date.max:
        return dt.datetime.max.replace(tzinfo=dt.UTC)
    return first_moment(bound + dt.timedelta(1), zone) - dt.timedelta.resolution


def _bound(time: dt.date | None) -> Any:
    given: object = time
    if given is None or (type(given) is dt.date and given.year in YEARS):
        return given  # a date is converted once the time zone is known
    if not isinstance(given, dt.datetime) or given.utcoffset() is None or given.year not in YEARS:
        raise InvalidInput(
            f"Schedule: since and until must be datetimes with a time zone, in the years {YEARS[0]}"
            f" to {YEARS[-1]}, such as datetime(2030, 1, 1, tzinfo=UTC), not {given!r:.80}"
        )
    return given.astimezone(dt.UTC)


def _dates(dates: Iterable[dt.date]) -> tuple[dt.date, ...]:
    given: object = dates
    # ``[None]`` makes a value that is not iterable fail the check below.
    found: list[Any] = [*given] if isinstance(given, Iterable) else [None]
    if not all(type(each) is dt.date and each.year in YEARS for each in found):
        raise InvalidInput(
            f"Schedule: skip is {given!r:.80}, but it must be a list of dates without a time,"
            " such as [date(2030, 12, 25)]"
        )
    checked_count("Schedule: the number of dates to skip", len(found), 0, SKIPPED_DATES_MAX)
    return tuple(sorted(set(found)))


class _DefaultZone(str):
    """Marks the default of ``timezone``, so that it can be told from an explicit ``"UTC"``."""

    __slots__ = ()


DEFAULT_ZONE: Final[str] = _DefaultZone("UTC")


class _Unstored:
    """The attributes of a schedule that, unlike its fields, are neither stored nor compared."""

    __slots__ = ("_is_zone_omitted", "_origin")


@frozen
class Schedule(_Unstored):
    """Starts runs on a cron schedule or at a fixed interval. Each run's id is ``NAME@TIME``.

    ``overlap`` decides what happens when a run is due while an earlier run is still open. The
    examples show when runs start if one is due every minute and each takes 150 seconds.

    - ``"skip"`` (the default) skips the new run: 0, 180, 360 s.
    - ``"buffer_one"`` lets one run wait and skips later ones: 0, 150, 300 s, for minutes 0,
      1 and 3.
    - ``"buffer_all"`` lets up to 10,000 runs wait: 0, 150, 300 s, for minutes 0, 1 and 2.
    - ``"cancel_other"`` cancels the open run and starts the newest due run once the cleanup
      has finished: 0, 60, 120 s, plus the cleanup time.
    - ``"terminate_other"`` terminates the open run: 0, 60, 120 s.
    - ``"allow_all"`` lets the runs overlap: 0, 60, 120 s.

    If the runs only poll an outside system, give the call ``attributes={"polling": True}``.
    Simulations then leave the schedule out, and time skipping runs the call once for each skip.

    Each run has the attribute ``schedule``. A ``since`` in the past starts no past runs, and a
    ``datetime`` needs a time zone. ``skip`` takes up to 1,000 dates, which are in UTC with
    ``every``.

    The count of ``runs`` begins when the schedule gets the limit, so raising it from 14 to 20
    allows six more runs. To start again, delete the schedule first. A schedule that has ended stays
    in the list, and its ``next`` time is None. A schedule that a deploy removes and a later deploy
    restores keeps its pause and its count, and does not make up for the times in between. Deploys
    leave a schedule alone if it was only created with ``put``, and a node whose app is empty
    changes nothing. ``flowactor status`` names the schedules that no node declares.

    A run that is already due is not lost if you change or pause the schedule. It starts after the
    change, with the new arguments, or when you resume, unless it is then too late for both the old
    and the new ``catch_up``. During a deploy, a run may still get the old arguments.

    The log has one warning for each outage in which times were missed. If a node does not know the
    time zone, ``flowactor status`` names the schedule. Upgrade the package ``tzdata`` or change the
    zone, and the schedule continues.

    Attributes:
        start: the workflow to start, given as ``fa.call(Report.run, "eu")``. The ``call`` property
            returns it in that form. A task without arguments needs no ``fa.call``.
        cron: up to 100 cron expressions, in the local time of ``timezone``. Syntax from other
            tools is stored in standard form, so ``SAT-SUN`` becomes ``SAT,SUN``.
        every: an interval to use instead of ``cron``. Runs are due at its multiples since 1970, in
            UTC.
        overlap: the overlap policy, described above.
        catch_up: how many seconds late a run may still start if it could not start on time. After
            that, it counts as missed. By default, the limit is an hour, but the newest missed time
            starts however late it is.
        jitter: delays each start by up to this many seconds, but always to before the next
            scheduled time.
        since, until: no run is due before or after these times. Both are inclusive. A ``date``
            stands for that whole day in ``timezone``.
        runs: the schedule ends after it has started this many runs. Triggers and backfills do not
            count. Replacing the schedule keeps the count, unless the new one has no such limit.
        skip: the dates, in ``timezone``, on which no run is due.

    Raises:
        InvalidInput: a setting is invalid.
    """

    name: str
    # The encoded call. Equality ignores the descriptions of its arguments' classes.
    start: bytes = field(
        converter=_start, eq=without_descriptions, repr=lambda data: Call.from_bytes(data).name
    )
    cron: tuple[str, ...] = field(default=(), kw_only=True, converter=_cron)
    every: float | None = field(default=None, kw_only=True, converter=_every)
    timezone: str = field(default=DEFAULT_ZONE, kw_only=True)
    overlap: Overlap = field(default="skip", kw_only=True)
    catch_up: float = field(default=DEFAULT_CATCH_UP, kw_only=True, converter=_catch_up)
    jitter: float = field(default=0, kw_only=True, converter=_jitter)
    since: dt.datetime | None = field(default=None, kw_only=True, converter=_bound)
    until: dt.datetime | None = field(default=None, kw_only=True, converter=_bound)
    runs: int | None = field(default=None, kw_only=True)
    skip: tuple[dt.date, ...] = field(default=(), kw_only=True, converter=_dates)

    def __attrs_post_init__(self) -> None:
        where = f"schedule {checked_label('schedule', self.name)}"
        if isinstance(self.start, _EncodedStart):
            object.__setattr__(self, "_origin", self.start.origin)
            object.__setattr__(self, "start", bytes(self.start))
        Call.from_bytes(self.start)  # raises if the call is invalid
        if isinstance(self.timezone, _DefaultZone):
            object.__setattr__(self, "timezone", "UTC")
            object.__setattr__(self, "_is_zone_omitted", True)
        if bool(self.cron) == bool(self.every):
            raise InvalidInput(f"{where}: give either cron='0 2 * * *' or every=SECONDS")
        if self.every and self.timezone != "UTC":
            raise InvalidInput(f"{where}: an interval has no time zone; use cron for local times")
        if self.overlap not in get_args(Overlap):
            known = ", ".join(get_args(Overlap))
            raise InvalidInput(
                f"{where}: overlap is {self.overlap!r}, {worded('but it must be')} one of {known}"
            )
        for name, edge in (("since", first_moment), ("until", last_moment)):
            if bound := getattr(self, name):
                object.__setattr__(self, name, edge(bound, zone_named(self.timezone)))
        if self.since and self.until and self.since > self.until:
            raise InvalidInput(f"{where}: since ({self.since}) is after until ({self.until})")
        if self.runs is not None:
            checked_count(f"{where}: runs", self.runs)
        standard = (checked_cron(expression, f"{where}: cron") for expression in self.cron)
        crons = [Cron(expression, self.timezone) for expression in standard]
        object.__setattr__(self, "cron", tuple(cron.expression for cron in crons))

    @property
    def call(self) -> Call:
        """The workflow call that the schedule starts."""
        return evolve(Call.from_bytes(self.start), **getattr(self, "_origin", {}))

    @property
    def is_polling(self) -> bool:
        """True if the call has the attribute ``polling``, so that tests do not follow its times."""
        filing = self.call.filing
        return filing is not None and decode_attributes(filing.attributes).get("polling") is True

    @property
    def has_default_catch_up(self) -> bool:
        """True if it was given no ``catch_up``, and so starts its newest missed time at any age."""
        return self.catch_up == DEFAULT_CATCH_UP

    @property
    def has_default_timezone(self) -> bool:
        """True if it was given no ``timezone``, although its ``cron`` names hours or days."""
        # The last four fields are the hour and the three fields of the date.
        fields_named = (Cron(each, "UTC").fields[-4:] != ["*"] * 4 for each in self.cron)
        return hasattr(self, "_is_zone_omitted") and any(fields_named)

    @property
    def has_bounds(self) -> bool:
        """True if it has ``since``, ``until``, ``runs`` or ``skip``."""
        return bool(self.since or self.until or self.runs or self.skip)

    @property
    def when(self) -> str:
        """A human-readable description of when the schedule fires."""
        return (
            f"every {self.every} s".replace(".0 ", " ")
            if self.every
            else (f"{'; '.join(self.cron)} {self.timezone}")
        )

    def times_after(self, moment: dt.datetime) -> Iterator[dt.datetime]:
        """The scheduled times after the given moment, in UTC and without jitter. They respect
        ``since``, ``until`` and ``skip``, but not ``runs``.
        """
        if self.since:
            moment = max(moment, self.since - dt.timedelta.resolution)
        zone = zone_named(self.timezone)
        times = self._all_times_after(moment)
        while time := next(times, None):
            if self.until and time > self.until:
                return
            if not self.skip or (day := time.astimezone(zone).date()) not in self.skip:
                yield time
            else:  # a short interval has too many times to try them all
                times = self._all_times_after(max(time, last_moment(day, zone)))

    def _all_times_after(self, moment: dt.datetime) -> Iterator[dt.datetime]:
        """Like ``times_after``, but ignores ``since``, ``until`` and ``skip``."""
        if self.every:
            step = dt.timedelta(seconds=self.every)
            first = (moment - _EPOCH) // step + 1
            return (_EPOCH + step * number for number in count(first))
        # Code that began at an older level must replay with the earlier daylight saving rule.
        rule = Cron.times_after if has_level(ONE_CRON) else old_schedule_times
        times = merge(*(rule(Cron(each, self.timezone), moment) for each in self.cron))
        return (time for time, _ in groupby(times) if time > moment)


def with_call(schedule: Schedule, call: Call) -> Schedule:
    """Like ``evolve``, but validates nothing. The constructor may refuse a stored schedule, for
    example on a machine that lacks its time zone.
    """
    changed = copy(schedule)
    object.__setattr__(changed, "start", call.to_bytes(described=True))
    return changed


def has_same_settings(one: Schedule, other: Schedule, at: dt.datetime | None = None) -> bool:
    """True if two declarations differ only in what an upgrade from 0.9.0 has changed, or in the
    order of dicts and cron expressions. That order can differ between processes with the same code.

    A ``since`` that is not after the time ``at`` is ignored, because it no longer affects any run.
    """
    return _settings(one, at) == _settings(other, at)


def _settings(schedule: Schedule, at: dt.datetime | None) -> dict[str, object]:
    settings = {each.name: getattr(schedule, each.name) for each in fields(Schedule)}
    if at and schedule.since and schedule.since <= at:
        settings["since"] = None
    if schedule.has_default_catch_up:
        settings["catch_up"] = CATCH_UP_SECONDS
    settings["cron"] = sorted(schedule.cron)
    call = schedule.call
    filing = call.filing or Filing()
    # Version 0.9.0 marked the calls of periodic Django tasks with this attribute.
    attributes = tuple(each for each in filing.attributes if each[0] != "follows_deploys")
    start = evolve(call, arguments=b"", filing=evolve(filing, attributes=attributes))
    settings["start"] = start.as_child()
    settings["arguments"] = comparable(without_context(without_descriptions(call.arguments)))
    settings["context"] = context_of(call.arguments)
    return settings


def check_new_schedule(schedule: Schedule) -> None:
    """Raise ``InvalidInput`` if a schedule is too large to be declared or put.

    The constructor cannot check this, because it also rebuilds the schedules that earlier releases
    have stored.
    """
    if len(schedule.cron) > CRON_EXPRESSIONS_MAX:
        raise InvalidInput(
            f"schedule {schedule.name} has {len(schedule.cron)} cron expressions, but the limit is"
            f" {CRON_EXPRESSIONS_MAX}: combine them with lists and ranges, as in '0 8-17 * * *', or"
            " split them among several schedules"
        )


@frozen
class ScheduleEvent:
    """The outcome of a scheduled time. ``detail`` is the id of its run, or the reason why it has
    none.
    """

    time: dt.datetime
    what: Literal["started", "skipped", "missed", "refused"]
    detail: str


@frozen
class ScheduleView:
    """The current state of a schedule.

    Attributes:
        next: the next scheduled time, without jitter. None if the schedule is paused or has ended.
        note: the note given when the schedule was last paused or resumed.
        running: how many of its runs are open.
        buffered: how many scheduled runs are waiting for the open runs to finish.
        started, skipped, missed, refused: how many scheduled times had each outcome.
        recent: the latest outcomes, oldest first.
        release: the release of the app whose declaration was applied most recently.
        runs_left: how many more runs it may start, if it has the limit ``runs``.
        declared: an app declares the schedule, so a deploy without it would remove it.
        changed: an operator has put these settings.
        problem: why the schedule cannot compute its times at the moment. Usually empty.
    """

    name: str
    schedule: Schedule
    next: dt.datetime | None
    paused: bool
    note: str
    running: int
    buffered: int
    recent: tuple[ScheduleEvent, ...]
    started: int = 0
    skipped: int = 0
    missed: int = 0
    refused: int = 0
    release: int = 0
    runs_left: int | None = None
    declared: bool = False
    changed: bool = False
    problem: str = ""


def schedule_name(schedule: object) -> str:
    """The name of a schedule that is given as itself or by name."""
    return schedule.name if isinstance(schedule, Schedule) else checked_label("schedule", schedule)
