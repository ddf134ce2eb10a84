"""Executes a test once for the crash test, either without faults or with faults at chosen points.

The first trial is *clean*. It collects every ``FaultPoint`` at which a fault could happen, such as
"after the second effect of the first attempt of ``ship``". The plugin then repeats the test with a
point as its *target*. A target that is actually reached is *struck*. There are two kinds of fault.

In a **crash**, the attempt dies after an effect. The engine is told that it was lost, and retries
the step.

An **overlap** simulates an old attempt that is still running when its retry begins:

1. Attempt 1 is about to write. ``before_write`` blocks its thread.
2. The engine is told that the attempt was lost, and starts attempt 2.
3. When attempt 2 has finished, or after ``OVERLAP_SECONDS``, attempt 1 continues with its write.

Each trial records the messages that were sent and the final contents of the stores, which
``verdicts`` compares with the clean trial.

Effects, lines and outcomes arrive here as strings, and ``EffectSite``, ``innermost_line`` and
``CallOutcome`` interpret them for ``verdicts``.

A change must preserve these rules (see ``tests/ext/crashes/test_crash_test.py``):

- A ``FaultPoint`` must be equal in every trial, or its target is never struck. So it cannot contain
  a run id, a time, or a counter that concurrent attempts share.
- ``_reach_point`` counts and records a point, so it must come last in a condition.
- ``real_code``, ``real_savepoints``, ``store_notes`` and ``_threaded`` are shared with the clean
  trial, not copied, because later trials depend on what earlier ones have found out.
"""

import inspect
import re
import sys
import threading
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from fnmatch import fnmatchcase
from functools import partial
from itertools import chain, count
from typing import Any, Final, Literal, NamedTuple

import trio
from attrs import evolve, frozen

from flowactor.cluster.attempts.step_probe import CRASHED, ProbedStep, RunBody
from flowactor.cluster.system_clock import SystemClock
from flowactor.errors import ConfigurationError, FlowactorError
from flowactor.machine.failures import Failure
from flowactor.simulation.real_steps.states import State, read_state, without_ids
from flowactor.steps import Outcome
from flowactor.testing.crashes.advice import AT_MOST_ONCE, STEP, Advice, LockKind
from flowactor.testing.crashes.effects import (
    ENCLOSING,
    IS_COVERED,
    ON_BEGIN,
    Crash,
    Effect,
    ObservedAttempt,
    Store,
    covered,
    observing,
)
from flowactor.testing.crashes.mock_effects import plain
from flowactor.testing.crashes.observers.fakes import find_fake_classes, find_fakes
from flowactor.testing.crashes.sources import add_to_app
from flowactor.testing.crashes.stopping import stopped_when_dead, tasks_stopped_when_dead
from flowactor.workflow import StepCall, StepInfo
from flowactor.workflow.engine.signatures import looks_async
from flowactor.workflow.steps.function_handle import FunctionHandle
from flowactor.workflow.steps.lifespans import resources

EXTRA_FAILURES_MAX: Final = 3
"""After a crash, a step may fail this many more times than without one. Then its run fails."""
OVERLAP_SECONDS: Final = 1.0
"""For how long a held attempt waits for the next one, which may be waiting for its locks."""
_CATCH_UP_SECONDS: Final = 10.0
"""For how long the second attempt of an overlap then waits for the held attempt to end."""

# These must agree with how ``observers.files`` names a file and the effects of writing it.
_FILE_PREFIX: Final = "the file "
_FILE_WRITE_VERBS: Final = ("opening", "writing")


class AttemptKey(NamedTuple):
    """Identifies an attempt in every trial.

    Attributes:
        step: the name of the step.
        key: the workflow type, and the step's key in its run.
        call: counts the calls with that key, which different runs make.
        attempt: the number of the attempt.
    """

    step: str
    key: tuple[str, str]
    call: int
    attempt: int


class FaultPoint(NamedTuple):
    """A point at which a fault can be injected: after an effect, at the end of an attempt that has
    had none, or, for an overlap, before a write. ``index`` counts the points of that kind in the
    attempt.
    """

    attempt_key: AttemptKey
    kind: Literal["effect", "end", "overlap"]
    index: int  # type: ignore[assignment]  # hides a method of tuples


@frozen
class EffectSite:
    """The effect at a point, and the user's line."""

    what: str
    line: str
    is_at_most_once: bool = False

    @property
    def is_file_write(self) -> bool:
        """True if the effect opens a file for writing, or writes to it."""
        return self.what.startswith(_FILE_WRITE_VERBS)

    def mentions(self, name: str) -> bool:
        """True if the effect's description contains the name of this table, file or message."""
        return name.removeprefix(_FILE_PREFIX) in self.what

    def mentions_as_word(self, name: str) -> bool:
        """Like ``mentions``, but "order" does not match an effect on "order_items"."""
        word = re.escape(name.removeprefix(_FILE_PREFIX))
        return re.search(rf"(?<!\w){word}(?!\w)", self.what) is not None


def innermost_line(line: str) -> str:
    """Shorten "mail.py:3, called from steps.py:9" (see ``effects.user_line``) to "mail.py:3"."""
    return line.partition(", called")[0]


@frozen
class CallOutcome:
    """How a direct call has ended. ``direct`` records "returns VALUE" or "raises TYPE: MESSAGE"."""

    text: str

    @property
    def has_raised(self) -> bool:
        """True if the call has ended with an exception."""
        return self.text.startswith("raises")

    def is_like(self, usual: "CallOutcome") -> bool:
        """True for the usual result, or the usual type of error with any message."""
        if usual.has_raised:
            without_message, _, _ = usual.text.partition(":")
            return self.text.startswith(without_message)
        return self.text == usual.text


@frozen
class Sent:
    """An effect that is a message."""

    effect: Effect
    step: str
    line: str


class Trial:
    """Implements ``StepProbe`` for the engine, and ``Recorder`` for the attempts.

    Args:
        targets: the points at which faults strike.
        clean: the trial without faults, if this is a repetition.
        harmless: patterns for the messages, tables and files that may be repeated.

    Attributes:
        points, struck: the points that were passed, and the targets among them.
        notes: what could not be observed or compared.
        stuck: why a step has kept failing after the fault, or a run did not end.
        state: the contents of the stores, once ``read_stores`` has been called.
        tables_read: the names of the tables in each store that was read.
        writes: the tables that each effect is known to have written to.
        in_fixtures: the attempts that ran before the test's own body.
        contents: what the messages have said, as a table for each kind of message.
        sequences: the numbers that each sequence of a database has handed out.
        touched: (step, subject) for each kind of message that a step has sent, and for each table
            of a store that it has written to.
        steps: the advice for each step that has run.
        outcomes: how each direct call has ended.
        is_on_node: a node has run a step, so there are not only direct calls.
        is_in_wide_fixture: a fixture is being set up that repetitions do not set up again.
        alive: the attempts whose bodies are executing.
        clients: the clients of the nodes that have run steps.
        has_timed_out: the watchdog has given up, so no attempt may begin.
        error, statement: why the test has failed, if it has, and the source of that statement.
        left_lock: the kind of lock that dead attempts still held at the end, or "" for none.
        real_code: the names of supposed stand-ins that have turned out to have effects inside.
        real_savepoints: the calls in which releasing an SQL savepoint does not count as a commit.
        store_notes: what observers remember about each store, by its identity.
        answers_reads: a retry's reads get their earlier answers, even from a live stand-in.
    """

    def __init__(
        self,
        targets: Collection[FaultPoint] = (),
        clean: "Trial | None" = None,
        harmless: Collection[str] = (),
    ) -> None:
        # The dicts whose values are None serve as ordered sets.
        self.points: Final[dict[FaultPoint, EffectSite]] = {}
        self.struck: Final[dict[FaultPoint, EffectSite]] = {}
        self.sent: Final[list[Sent]] = []
        self.notes: Final[dict[str, None]] = {}
        self.steps: Final[dict[str, Advice]] = {}
        self.outcomes: Final[dict[AttemptKey, str]] = {}
        self.real_code: set[str] = clean.real_code if clean else set()
        self.is_on_node = self.is_in_wide_fixture = self._has_fakes = False
        self.has_timed_out = self.answers_reads = False
        self.left_lock: LockKind = ""
        self.real_savepoints: set[Hashable] = clean.real_savepoints if clean else set()
        self.store_notes: dict[Hashable, Any] = clean.store_notes if clean else {}
        self.tables_read: Final[list[set[str]]] = []
        self.writes: Final[dict[tuple[str, ...], None]] = {}
        self.in_fixtures: Final[set[AttemptKey]] = set()
        self.alive: Final[dict[ObservedAttempt, None]] = {}
        self.clients: Final[dict[Any, None]] = {}
        self._attempts: Final[list[ObservedAttempt]] = []
        self.stuck = self.error = self.statement = self.traceback = ""
        self.state: State = {}
        self.contents: State = {}
        self.sequences: Final[dict[str, range]] = {}
        self.touched: Final[set[tuple[str, str]]] = set()
        # The names of the steps that may have written to each store, by the store's identity.
        self._writers: Final[dict[Hashable, set[str]]] = {}
        self._targets: Final = targets
        self._clean: Final = clean
        self._harmless: Final = ("DELETE /*", *harmless)  # HTTP defines DELETE as idempotent
        # For each call, the attempts that a fault is aimed at, including both sides of an overlap.
        self._targeted_attempts: Final[dict[AttemptKey, list[ObservedAttempt]]] = {}
        # The attempts that have effects in other threads than their own, and so may die there.
        self._threaded: Final[set[AttemptKey]] = clean._threaded if clean else set()  # noqa: SLF001
        self._stores: Final[dict[Hashable, Store]] = {}
        # For each ``AttemptKey.key``, the ``AttemptKey.call`` that each run id has been given.
        self._calls: Final[dict[Hashable, dict[Hashable, int]]] = {}
        # The same numbers by key and workflow id, from which later trials number their runs.
        self._callers: Final[dict[Hashable, list[int]]] = {}
        # The number of failed attempts of each call.
        self._failures: Final = Counter[Hashable]()
        # Counts two things: direct calls by step name, and points by (attempt key, kind).
        self._counts: Final = Counter[Hashable]()
        self._at_most_once: Final[set[Hashable]] = set()
        # By attempt key, a function that makes the engine stop waiting for the thread of a plain
        # step.
        self._abandon: Final[dict[Hashable, Callable[[], object]]] = {}
        # In an overlap: the attempt that waits before its write, and the event that releases it.
        self._blocked: ObservedAttempt | None = None
        self._overtaken: Final = threading.Event()
        self._lock: Final = threading.RLock()

    # -- for the engine ---------------------------------------------------------------------------

    def wrap(self, step: ProbedStep, run: RunBody) -> RunBody:
        """Wrap the engine's function for running a step, so that its attempts are observed. The
        relay of an outbox, and a step that the test has replaced, are left alone.
        """
        is_ours = getattr(_function_of(step), "__module__", "") == "flowactor.ext.outbox.relay"
        return run if is_ours or step.declared.is_replaced else partial(self._run, step, run)

    async def _run(
        self,
        step: ProbedStep,
        run: RunBody,
        call: StepCall,
        info: StepInfo,
        seconds: float | None,
        ended: Callable[[], None],
    ) -> Outcome | None:
        """Run an attempt for the engine under observation. Return ``CRASHED`` if a fault struck
        it.
        """
        attempt_key = self._attempt_key_of(call, info)
        attempt = self._attempt_at(attempt_key, _function_of(step))
        outcome = None
        self.is_on_node = True
        if step.is_at_most_once:
            self._at_most_once.add(attempt_key)
        if info.client is not None:
            self.clients[info.client()] = None
        if where := step.elsewhere:  # such as "on a worker", and empty for this process
            self.note(f"{attempt.line}: step `{call.name}` runs {where}, which cannot be observed")
        else:
            function = _function_of(step)
            call = evolve(call, around=(lambda _: self.living(attempt, function), *call.around))
        with trio.CancelScope() as scope:
            # A plain step is not async and runs in a thread, which continues after the
            # cancellation.
            if call.is_plain and not step.is_at_most_once:
                token = trio.lowlevel.current_trio_token()
                self._abandon[attempt_key] = partial(token.run_sync_soon, scope.cancel)
            outcome = await run(call, info, seconds, ended)
        # Bytes are the encoded result of a successful attempt.
        if isinstance(outcome, bytes) and attempt is not self._blocked:
            self.reach_end(attempt, _function_of(step))
        if attempt.is_dead or attempt is self._blocked:
            return CRASHED
        await self._let_blocked_attempt_finish(attempt_key)
        return (
            self._limit_retries(attempt_key, outcome) if isinstance(outcome, Failure) else outcome
        )

    def _attempt_key_of(self, call: StepCall, info: StepInfo) -> AttemptKey:
        """Identify an attempt in a way that is the same in each trial, although run ids are not."""
        key = info.workflow_type, info.name
        with self._lock:
            runs = self._calls.setdefault(key, {})
            if info.run_id not in runs:
                # Concurrent runs arrive in any order, so each tries to get its earlier number.
                caller = key, without_ids(info.workflow_id)
                usual = self._clean._callers.get(caller, []) if self._clean else []  # noqa: SLF001
                number = next(x for x in chain(usual, count()) if x not in runs.values())
                runs[info.run_id] = number
                self._callers.setdefault(caller, []).append(number)
            self.steps[call.name] = STEP
            return AttemptKey(call.name, key, runs[info.run_id], info.attempt)

    def _limit_retries(self, attempt_key: AttemptKey, failure: Failure) -> Failure:
        """Adjust the failure of an attempt. If the clean trial did not have it, it is retried
        without backoff, and ``EXTRA_FAILURES_MAX`` such failures end the step.
        """
        call = _call_at(attempt_key)
        self._failures[call] += 1
        if self._clean is None or not self.struck:
            return failure
        extra = self._failures[call] - self._clean._failures[call]  # noqa: SLF001  # its own class
        if extra <= 0:
            return failure
        is_last = extra >= EXTRA_FAILURES_MAX or not failure.retryable
        if is_last:
            kind = failure.error_type.removeprefix("builtins.")
            self.stuck = (
                self.stuck or f"step `{attempt_key.step}` then fails with {kind}: {failure.message}"
            )
        return evolve(failure, retryable=not is_last, retry_after_ns=0, retry_at_ns=0)

    async def _let_blocked_attempt_finish(self, attempt_key: AttemptKey) -> None:
        """If this attempt has overtaken a blocked attempt, let the blocked one finish."""
        blocked: Any = self._blocked
        if (
            blocked is not None
            and blocked.attempt_key._replace(attempt=attempt_key.attempt) == attempt_key
        ):
            self._overtaken.set()
            with trio.move_on_after(_CATCH_UP_SECONDS):
                while not blocked.has_ended:  # noqa: ASYNC110  # it is in another thread
                    await trio.sleep(0.005)

    # -- for the engine and for direct calls ------------------------------------------------------

    def direct_attempts(
        self, name: str, function: Any, advice: Advice
    ) -> Iterator[ObservedAttempt]:
        """The attempts of a call that the test makes itself."""
        with self._lock:
            call = self._counts[name]
            self.steps[name] = advice
            self._counts[name] += 1
        for number in count(1):
            if self.has_timed_out:
                raise Crash
            # A direct call has no workflow type, so that part of its key is empty.
            attempt = self._attempt_at(AttemptKey(name, ("", name), call, number), function)
            attempt.is_direct = True
            yield attempt
            # The caller asks for another attempt only after a crash.
            if advice.never_repeated or advice.is_periodic:  # the next call comes much later
                has_expired = self.release_locks(only_expiring=True)
                if has_expired and advice.is_periodic:
                    self.note(f"after a crash, task `{name}` is locked out until its lock expires")

    def _attempt_at(self, attempt_key: AttemptKey, function: Any) -> ObservedAttempt:
        """Create the object that observes an attempt, and note whether a fault is aimed at it."""
        attempt = ObservedAttempt(self, attempt_key.step, attempt_key)
        attempt.line = _definition(function) or attempt_key.step
        self._attempts.append(attempt)
        # The step's package counts as the user's code, even if it is installed like a library.
        add_to_app(attempt.line.rpartition(":")[0])
        # This makes observers prepare for a retry. It is unrelated to the marker's ``may_repeat``
        # option, which is called ``harmless`` here.
        attempt.may_repeat = any(
            x.attempt_key == attempt_key
            or (x.kind == "overlap" and _call_at(x.attempt_key) == _call_at(attempt_key))
            for x in self._targets
        )
        if attempt.may_repeat:
            self._targeted_attempts.setdefault(_call_at(attempt_key), []).append(attempt)
        return attempt

    @contextmanager
    def living(self, attempt: ObservedAttempt, function: Any) -> Iterator[None]:
        """Surround the body of an attempt, and its hooks."""
        attempt.thread = threading.get_ident()
        self.alive[attempt] = None
        is_threaded = attempt.may_repeat and attempt.attempt_key in self._threaded
        # An eager task runs inside an effect of another task, but must be observed by itself.
        covered_token = IS_COVERED.set(False)
        enclosing_token = ENCLOSING.set(())
        try:
            # Fakes must be wrapped to be observed. Their classes are searched once in each trial.
            if not self._has_fakes:
                self._has_fakes = True
                find_fake_classes()
            find_fakes([sys.modules.get(function.__module__)])
            with suppress(FlowactorError):
                find_fakes([resources(object)])
            for begin in ON_BEGIN:
                begin(attempt)
            with (
                tasks_stopped_when_dead(attempt) if looks_async(function) else nullcontext(),
                stopped_when_dead(attempt, may_die_elsewhere=is_threaded),
            ):
                try:
                    with observing(attempt):
                        yield
                finally:
                    attempt.end()
        finally:
            del self.alive[attempt]
            IS_COVERED.reset(covered_token)
            ENCLOSING.reset(enclosing_token)

    def reach_end(self, attempt: ObservedAttempt, function: Any) -> None:
        """The attempt has succeeded. If it has had no effects, this is its crash point."""
        if not self._counts[attempt.attempt_key, "effect"]:
            line = _definition(function) or attempt.step
            attempt.is_dead |= self._reach_point(attempt, "end", "its last line", line)

    # -- for the attempts -------------------------------------------------------------------------

    def record(self, attempt: ObservedAttempt, effect: Effect, line: str) -> bool:
        """Note an effect that is about to happen. Return True if the attempt must die after it."""
        if attempt.has_ended:  # a thread has outlived it, and may outlive the test
            return False
        if threading.get_ident() != attempt.thread:
            self._threaded.add(attempt.attempt_key)
        if effect.unchecked:
            self.note(f"{line}: step `{attempt.step}` {effect.unchecked}")
        if effect.is_message:
            self.sent.append(Sent(effect, attempt.step, line))
            self.touched.add((attempt.step, effect.what))
        if effect.store is not None:
            self._stores[effect.store.identity] = effect.store
            self.watch(attempt, effect.store)
            self.writes[effect.tables] = None
        return self._reach_point(attempt, "effect", effect.what, line)

    def watch(self, attempt: ObservedAttempt, store: Store) -> None:
        """Include a store in the comparison. This does not replace the ``Store`` that an effect has
        supplied, which may be able to see uncommitted rows.
        """
        self._stores.setdefault(store.identity, store)
        self._writers.setdefault(store.identity, set()).add(attempt.step)

    def before_write(self, attempt: ObservedAttempt, what: str, line: str) -> None:
        """Hold the attempt here if this write is the target of an overlap. Only a step with a
        thread of its own can be held.
        """
        abandon = self._abandon.get(attempt.attempt_key)
        has_thread = abandon is not None and not trio.lowlevel.in_trio_run()
        if abandon and has_thread and self._reach_point(attempt, "overlap", what, line):
            self._blocked = attempt
            abandon()
            self._overtaken.wait(OVERLAP_SECONDS)

    def earlier_calls(self, attempt: ObservedAttempt) -> Sequence[Any]:
        """Return the calls of stand-ins that were made by the attempts that this one repeats."""
        return [call for other in self._replaced_by(attempt) for call in other.calls]

    def _replaced_by(self, attempt: ObservedAttempt) -> list[ObservedAttempt]:
        """The earlier attempts whose work this attempt repeats. If a retry enqueues a task again,
        that task repeats the one that the crashed attempt enqueued.
        """
        targeted = self._targeted_attempts.get(_call_at(attempt.attempt_key), ())
        replaced = [other for other in targeted if other is not attempt]
        if attempt.parent is not None and (parents := self._replaced_by(attempt.parent)):
            replaced += [
                x for x in self._attempts if x.parent in parents and x.step == attempt.step
            ]
        return replaced

    def is_harmless(self, what: str) -> bool:
        """True if this effect may be repeated. A pattern may omit the parentheses of a call."""
        names = what, what.removesuffix("()")
        return any(x == each or fnmatchcase(x, each) for each in self._harmless for x in names)

    def note(self, text: str) -> None:
        """Tell the user about something that the crash test cannot judge."""
        self.notes[text] = None

    def _reach_point(self, attempt: ObservedAttempt, kind: Any, what: str, line: str) -> bool:
        """Record that the attempt has reached its next point. Return True if a fault strikes
        there.
        """
        if self.steps[attempt.step] is AT_MOST_ONCE and attempt.is_direct:
            return False  # only a workflow could handle its unknown outcome
        attempt_key = attempt.attempt_key
        with self._lock:
            point = FaultPoint(attempt_key, kind, self._counts[attempt_key, kind])
            self._counts[attempt_key, kind] += 1
        self.points[point] = site = EffectSite(what, line, attempt_key in self._at_most_once)
        if point in self._targets:
            self.struck[point] = site
        return point in self._targets

    # -- for the plugin ---------------------------------------------------------------------------

    def read_stores(self) -> None:
        """Copy what the steps have written. Tables with the same name are merged."""
        tables: dict[str, list[Any]] = {"": []}  # an empty dict would count as one table
        for store in list(self._stores.values()):
            try:
                contents = store.read()
                self.tables_read.append(set(contents))
                for name, rows in contents.items():
                    if rows is None:
                        self.note(f"the table {name} was not compared: its rows are not visible")
                    elif isinstance(rows, range):
                        self.sequences[name] = rows
                    else:
                        tables.setdefault(name, []).extend(rows)
                        self.touched.update((x, name) for x in self._writers[store.identity])
            except Exception as error:  # noqa: BLE001  # the test may have stopped its server
                self.note(f"a store could not be read, so it was not compared: {error!r:.200}")
        now_seconds = SystemClock().now_ns() / 1e9
        for name, rows in tables.items():
            # Times are masked, but with ``keeps_days`` future times must still agree to the day.
            self.state |= read_state(name, rows, now_seconds, keeps_days=True)
        for what in {each.effect.what for each in self.sent}:
            rows = [x.effect.content for x in self.sent if x.effect.what == what]
            with suppress(ConfigurationError):  # it is nested too deeply
                self.contents |= read_state(what, list(filter(None, rows)), now_seconds)

    def outcome_at(self, attempt_key: AttemptKey) -> CallOutcome | None:
        """Return how this attempt's call has ended, or None unless it is a finished direct call."""
        text = self.outcomes.get(_call_at(attempt_key))
        return CallOutcome(text) if text else None

    def has_written(self, table: str) -> bool:
        """True if an effect has named this table. A trigger or a cascade may change others too."""
        names = {table.lower(), table.lower().rpartition(".")[2]}  # statements may omit the schema
        return any(name.lower() in names for tables in self.writes for name in tables)

    def unread_in(self, other: "Trial") -> set[str]:
        """The tables of the stores that this trial has read, and the other one has not."""
        theirs = set[str]().union(*other.tables_read)
        return {name for tables in self.tables_read if not tables & theirs for name in tables}

    def remove_locks(self) -> None:
        """At the end of the test, remove the locks that are left, and remember their kind."""
        if self.release_locks(only_expiring=True):
            self.left_lock = "expiring"
        if self.release_locks(only_expiring=False):
            self.left_lock = "permanent"

    def release_locks(self, *, only_expiring: bool) -> bool:
        """Release the locks that dead attempts hold in other services. True if there were any."""
        has_released = False
        for attempt in list(self._attempts):
            if not attempt.is_dead:
                continue
            for release in list(attempt.locks):
                with suppress(Exception), covered():  # the test may have stopped its server
                    if release(only_expiring):
                        attempt.locks.remove(release)
                        has_released = True
        return has_released

    def abandon(self, attempt: ObservedAttempt) -> None:
        """Let the node continue without the thread of this attempt."""
        self._abandon.get(attempt.attempt_key, lambda: None)()

    def prevented(self) -> list[EffectSite]:
        """The effects that the dead attempt would still have had."""
        attempt_keys = {point.attempt_key for point in self.struck}
        usual = self._clean._effects(attempt_keys.__contains__) if self._clean else []  # noqa: SLF001
        return _without(usual, self._effects(attempt_keys.__contains__))

    def skipped(self) -> list[EffectSite]:
        """The prevented effects that the retry did not have either."""
        attempt_keys = {point.attempt_key for point in self.struck}
        calls = set(map(_call_at, attempt_keys))
        later = self._effects(lambda x: x not in attempt_keys and _call_at(x) in calls)
        return _without(self.prevented(), later)

    def _effects(self, is_wanted: Callable[[AttemptKey], bool]) -> list[EffectSite]:
        points = self.points.items()
        return [site for x, site in points if x.kind == "effect" and is_wanted(x.attempt_key)]

    def has_only_reread(self) -> bool:
        """True if a retry has repeated reads of live stand-ins, and got the same answers."""
        calls = (call for attempt in self._attempts for call in attempt.calls if call.is_read)
        pairs = [(x, x.earlier) for x in calls if x.earlier and x.earlier.source == "live"]
        return bool(pairs) and all(plain(x.values) == plain(y.values) for x, y in pairs)


def _without(sites: list[EffectSite], others: list[EffectSite]) -> list[EffectSite]:
    """Subtract ``others`` from ``sites``, counting duplicates. Sites are compared by their line and
    the first word of their description, because the rest may contain a generated name.
    """
    counts = Counter((x.what.split()[0], x.line) for x in others)
    left = []
    for site in sites:
        key = (site.what.split()[0], site.line)
        counts[key] -= 1
        if counts[key] < 0:
            left.append(site)
    return left


def _call_at(attempt_key: AttemptKey) -> AttemptKey:
    """Return the key that all attempts of a call share, which has the attempt number 0."""
    return attempt_key._replace(attempt=0)


def _definition(function: Any) -> str:
    """Return the "file:line" at which a function is defined, or "" if it has no Python code."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    return f"{code.co_filename}:{code.co_firstlineno}" if code else ""


def _function_of(step: ProbedStep) -> Any:
    """The user's own function. For a ``compute``, the engine has only a handle to it."""
    function = step.declared.function
    return function.__wrapped__ if isinstance(function, FunctionHandle) else function
