"""Records the results of ``fa.compute`` in the body of a step. Later attempts reuse the recorded
results.

A call's key consists of its name, the number of earlier calls with that name, and the key of the
enclosing call: ``plan``, ``plan#1``, ``plan#1/search``. Each task of a LangGraph graph counts
like an enclosing call (``graph_tasks``).

**Resuming.** A step fetches pages 0 to 2, sends a heartbeat after each, and crashes. The next
attempt reads the heartbeat and begins at page 3, so its first call must get the key ``fetch#3``.
For that, a heartbeat's note has a *resume position*: its own number (``beat``) and the counts by
name. A checkpoint's note has the number of the heartbeat before it, and digests of its arguments.

A call gets a checkpoint only if their data is equal. Otherwise the attempt stops with a question
(``checkpoint_matching``), because the next item looks exactly like a fresh request id. The
same goes for the idempotency key of a call that was interrupted. So a call with data commits a
start record before its function runs, which stands in for its checkpoint until it has one.

**What a change must preserve.** ``test_checkpoints.py`` and ``test_checkpoint_positions.py`` in
``tests/workflow/steps`` test the numbering.

- A call returns, and uses up its number, only after its result is committed. So a position never
  counts a result that could be lost, and the repetition of a failed call gets the same key.
- Calls are skipped only after the body has read its heartbeat (``resume``). A body that only sends
  heartbeats starts from the beginning.
- The digests are computed before the function runs, because it may change its arguments.
- The first attempt also returns the decoded payload, so that all attempts see the same value.
"""

import inspect
import logging
from collections import ChainMap
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from hashlib import blake2b
from typing import Any, Final, Protocol, cast
from urllib.parse import unquote

from attrs import evolve

from flowactor.codec.payloads import api as payloads
from flowactor.errors import NonRetryableError, WorkflowMisuse
from flowactor.levels import AGENT_KEYS, CHECKPOINT_POSITIONS, COMPARED_CHECKPOINTS
from flowactor.limits import (
    CHECKPOINT_OVERHEAD_BYTES,
    CHECKPOINTS_BYTES_MAX,
    LEVEL,
    NAME_BYTES_MAX,
    PAYLOAD_BYTES_MAX,
)
from flowactor.workflow.engine.signatures import signature_of
from flowactor.workflow.names import checked_name
from flowactor.workflow.steps import checkpoint_positions as positions
from flowactor.workflow.steps.call_data import captured_objects, named_inputs
from flowactor.workflow.steps.calls import (
    StepInfo,
    current_step,
    derived_key,
    described_by,
    outside_a_step,
)
from flowactor.workflow.steps.checkpoint_matching import (
    CallData,
    CallStopped,
    CheckpointMismatch,
    Doubt,
    Matching,
    Place,
)
from flowactor.workflow.steps.graph_tasks import GraphTask, announce_task, graph_task
from flowactor.workflow.steps.old_checkpoints import OldMatching, digest_of, old_origin
from flowactor.workflow.steps.task_calls import COUNTS, TaskCalls

_LOGGER: Final = logging.getLogger("flowactor")
_ESCAPES: Final = str.maketrans({"%": "%25", "/": "%2F", "#": "%23"})
_NAME_BYTES: Final = 16
"""The size of a count in a position, in addition to its name."""


class CheckpointStore(Protocol):
    """The further methods of a ``Reporter`` whose step has ``StepInfo.checkpoints``. The body
    awaits them in its own event loop.
    """

    async def load_checkpoints(self) -> dict[str, bytes]:
        """Return the payloads that earlier attempts have recorded, by key."""

    async def save_checkpoint(self, key: str, value: bytes) -> None:
        """Record a payload, and return once it is committed. Saving a key twice is harmless."""


def checkpoint_bytes(key: str, value: bytes) -> int:
    """How much a checkpoint counts towards ``CHECKPOINTS_BYTES_MAX``."""
    return len(key) + len(value) + CHECKPOINT_OVERHEAD_BYTES


class _Results:
    """The results that all attempts of a step have recorded so far.

    ``values`` has the payloads by key. A key is ``uncommitted`` until the store confirms it. If a
    call is cancelled while saving, its repetition saves again without calling the function.
    ``starts`` has the start records of the calls that had no result, by the keys of those calls.
    """

    def __init__(self, store: CheckpointStore, values: dict[str, bytes]) -> None:
        self.values: Final[dict[str, bytes]] = {}
        self.starts: Final[dict[str, bytes]] = {}
        for key, value in values.items():
            call_key = key.removeprefix(positions.START_PREFIX)
            if call_key == key:
                self.values[key] = value
            elif call_key not in values:
                self.starts[call_key] = value
        self.uncommitted: Final[set[str]] = set()
        self.has_grown = False  # this attempt has added a result
        self._started: Final[set[str]] = set()  # the calls whose starts this attempt has recorded
        self._store: Final = store
        self._size = sum(checkpoint_bytes(*item) for item in self.values.items())

    def add(self, key: str, value: bytes) -> None:
        size = self._size + checkpoint_bytes(key, value)
        if size > CHECKPOINTS_BYTES_MAX:
            raise NonRetryableError(
                f"compute {key}: the results of fa.compute in one step may have"
                f" {CHECKPOINTS_BYTES_MAX >> 20} MiB in total, and this result does not fit. Split"
                " the step, or store large results with fa.Blobs and return the reference"
            )
        self._size = size
        self.has_grown = True
        self.values[key] = value
        self.uncommitted.add(key)

    async def commit_start(self, key: str, call: CallData) -> None:
        """Record the data of a call that is about to use its idempotency key."""
        if key not in self.starts and key not in self._started:
            origin = positions.CheckpointOrigin(positions.NO_BEAT, b"", call.digest, call.parts)
            start = positions.with_note(payloads.encode_payload(None, None, key), origin)
            await self._store.save_checkpoint(positions.START_PREFIX + key, start)
            self._started.add(key)

    async def commit(self, key: str) -> None:
        await self._store.save_checkpoint(key, self.values[key])
        self.uncommitted.discard(key)


class _Name:
    """The calls with one name in one scope.

    Attributes:
        count: the number of the next call. All calls before it have returned or were skipped.
        failed: the last call, if it failed or was cancelled.
        first_beat, last_beat: the heartbeats after which the first and the last call returned.
            Both are -1 until a call has returned.
        matching: compares the calls with their checkpoints. None until the first call.
    """

    __slots__ = ("count", "failed", "first_beat", "is_running", "last_beat", "matching")

    def __init__(self) -> None:
        self.count = 0
        self.failed: CallData | None = None
        self.is_running = False
        self.first_beat = self.last_beat = -1
        self.matching: Matching | OldMatching | None = None


class _Attempt:
    """The state that all calls in one attempt share: the results, and the counts for its
    heartbeats.

    Attributes:
        results: None until the first call has loaded them.
        uses_heartbeats: the body has sent details with a heartbeat, or asked for the last ones.
        saved: the position in the heartbeat of earlier attempts, once the body has read it. It
            decides which calls are skipped. New heartbeats advance only ``_position``.
        beat: the number of the latest heartbeat.
        recent: the names that the next position may need, with the keys of their enclosing calls.
        skipped: the keys of recorded results that no call shall receive.
        digests: see ``TaskCalls``.
        restarted: the prefixes of the scopes in which ``saved`` does not apply.
        doubt: the question at which this attempt has stopped.
    """

    def __init__(self) -> None:
        self.results: _Results | None = None
        self.uses_heartbeats = False
        self.saved: positions.Position | None = None
        self.beat = 0
        self.recent: Final[dict[str, _Name]] = {}
        # That module imports asyncio, which a process that only defines steps does not need.
        from flowactor.workflow.steps.running_calls import RunningCalls

        self.running: Final = RunningCalls()
        self.skipped: Final[set[str]] = set()
        self.digests: Final[dict[str, list[bytes]]] = {}
        self.restarted: tuple[str, ...] = ()
        self.doubt: Doubt | None = None
        # The position and the details of the latest heartbeat, which may be an earlier attempt's.
        self._position: positions.Position | None = None
        self._details = b""

    async def load(self, store: CheckpointStore) -> _Results:
        values = await store.load_checkpoints()
        if self.results is None:  # a concurrent call may have been faster
            self.results = _Results(store, values)
        return self.results

    def use_heartbeats(self, last_details: bytes) -> None:
        """On the first call, continue from the last heartbeat of earlier attempts."""
        if not self.uses_heartbeats:
            self.uses_heartbeats = True
            self._details = positions.without_note(last_details)
            self._position = positions.position_in(last_details)
            self.beat = self._position.beat if self._position else 0

    def returned(self, name: str, calls: _Name) -> None:
        if calls.first_beat < 0:
            calls.first_beat = self.beat
        calls.last_beat = self.beat
        self.recent.pop(name, None)  # the newest names come last
        self.recent[name] = calls

    def with_position(self, details: bytes) -> bytes:
        """Add the position to these details. Details that are repeated, as by a timer, keep the
        position that they had at first.
        """
        if details != self._details:
            has_calls = self.beat or self.results is not None
            position = self._next_position() if has_calls else None
            self._details, self._position = details, position
        return details if self._position is None else positions.with_note(details, self._position)

    def _next_position(self) -> positions.Position:
        """Begin the next beat. Its position has the names that are running, have returned since
        the last beat, or were used in several beats. If they do not all fit, the newest win.

        Dropping a name from ``recent`` does not reset its count, which ``Checkpoints._names``
        keeps, and its next call adds it again. If a position lacks a name, a resumed attempt treats
        it as setup that is repeated. If the arguments contradict that, it derives the count from
        the beats in the checkpoints' origins.
        """
        counts = dict(self.saved.counts) if self.saved else {}
        for name, calls in list(self.recent.items()):  # heartbeats may come from another thread
            spans_beats = calls.first_beat < calls.last_beat
            if spans_beats or calls.last_beat == self.beat or calls.is_running:
                # ``pop`` moves the name to the end, among the newest.
                counts[name] = max(calls.count, counts.pop(name, 0))
            else:
                self.recent.pop(name, None)
        room = positions.POSITION_BYTES_MAX - _NAME_BYTES * 2
        fitting = {}
        for name in reversed(counts):
            room -= len(name.encode()) + _NAME_BYTES
            if room >= 0:
                fitting[name] = counts[name]
            else:
                self.recent.pop(name, None)
        self.beat += 1
        return positions.Position(self.beat, dict(reversed(fitting.items())))


class _GraphTasks:
    """The scopes of the graph tasks inside one scope.

    Attributes:
        latest: the scope that each name has now. A graph without a checkpointer has the same names
            whenever it is invoked, and its tasks then continue the counts.
        starts: the counts with which each task began. A retry of the task goes back to them.
        executions: the scope of each execution, which may outlive its retry.
    """

    def __init__(self) -> None:
        self.latest: Final[dict[str, Checkpoints]] = {}
        self.starts: Final[dict[tuple[str, object], dict[str, int]]] = {}
        self.executions: Final[dict[GraphTask, Checkpoints]] = {}


class Checkpoints:
    """Numbers the calls of ``fa.compute`` in one attempt of a step, inside one such call, or in one
    task of a graph.

    Args:
        level: the level at which the run started.

    Attributes:
        prefix: what the keys of these calls begin with.
        key_prefix: takes the place of ``prefix`` in their idempotency keys. The two differ only
            inside ``using_key``, and in a task of a graph that an earlier step has begun.
        key_source: in such a task, the idempotency key of that step.
    """

    __slots__ = (
        "__weakref__",
        "_names",
        "_shared",
        "_task",
        "_task_calls",
        "_tasks",
        "key_prefix",
        "key_source",
        "level",
        "prefix",
    )

    def __init__(
        self, level: int = LEVEL, prefix: str = "", attempt: _Attempt | None = None, task: str = ""
    ) -> None:
        self.level: Final = level
        self.prefix: Final = prefix
        self.key_prefix = prefix
        self.key_source = ""
        self._shared = attempt
        self._names: Final[dict[str, _Name]] = {}
        # The graph task whose calls this object numbers (empty outside graphs), and the objects
        # that ``here`` has created for the tasks inside it.
        self._task: Final = task
        self._tasks: _GraphTasks | None = None
        self._task_calls: TaskCalls | None = None

    @property
    def _attempt(self) -> _Attempt:
        if self._shared is None:  # most steps never need it
            self._shared = _Attempt()
        return self._shared

    @property
    def is_innermost(self) -> bool:
        """False if the caller is in a task of a graph that runs inside this scope."""
        task = graph_task() if self.level >= CHECKPOINT_POSITIONS else None
        return task is None or task.name == self._task

    def here(self) -> "Checkpoints":
        """The object that numbers the caller's calls: ``self``, or its graph task's object."""
        task = graph_task() if self.level >= CHECKPOINT_POSITIONS else None
        if task is None or task.name == self._task:
            return self
        if self._tasks is None:
            self._tasks = _GraphTasks()
        if task not in self._tasks.executions:
            self._tasks.executions[task] = self._scope_for(task, self._tasks)
        return self._tasks.executions[task]

    def _scope_for(self, task: GraphTask, tasks: _GraphTasks) -> "Checkpoints":
        """The scope for an execution of a graph task that has not made any call yet."""
        name = task.name if self.level >= AGENT_KEYS else task.old_name
        start = tasks.starts.get((task.name, task.task_id))  # only a retry has one
        if start is not None and self.level < AGENT_KEYS:
            start = None
            _LOGGER.warning(
                "LangGraph executes the node %s again, and its calls of fa.compute are repeated"
                " with new idempotency keys, because this run began before flowactor 0.8.0",
                name.rpartition("@")[0],
            )
        if start is not None or name not in tasks.latest:
            tasks.latest[name] = self._inner(name.translate(_ESCAPES), task.name)
            tasks.latest[name]._announce()  # noqa: SLF001  # the same class
        names = tasks.latest[name]._names  # noqa: SLF001  # the same class
        for each, count in (start or {}).items():
            names.setdefault(each, _Name()).count = count
        tasks.starts[task.name, task.task_id] = {each: x.count for each, x in names.items()}
        return tasks.latest[name]

    def _announce(self) -> None:
        """Let ``invoke`` watch the calls in this scope of a task."""
        # ``invoke`` is itself a call, so it has loaded the results.
        if (results := self._attempt.results) is not None:
            calls = TaskCalls(self, results.values, self._attempt.digests)
            calls.watcher = announce_task(calls)
            self._task_calls = calls

    def _inner(self, part: str, task: str) -> "Checkpoints":
        inner = Checkpoints(self.level, f"{self.prefix}{part}/", self._attempt, task)
        inner.key_prefix = f"{self.key_prefix}{part}/"
        inner._task_calls = self._task_calls
        return inner

    async def compute(
        self,
        info: StepInfo,
        name: str,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        returns: Any,
        may_differ: frozenset[str],
    ) -> Any:
        """Return the recorded result of this call, or call the function and record its result.

        ``info`` describes the caller, and ``returns`` is the type hint of the result.

        Raises:
            CallStopped: this call, or an earlier call of the attempt, needs a decision.
        """
        if self._task:  # the graph's state selects the work, and a node's clients change with use
            may_differ |= captured_objects(function, args)
        call = CallData(function, args, may_differ)
        calls = self._begin(name, call)
        attempt = self._attempt
        full_name = self.prefix + name.translate(_ESCAPES)
        running_key = ""
        try:
            results = await self._results(info)
            # The old digest is for older runs, and for workers of version 0.9.0.
            old_digest = digest_of(call.values) if attempt.uses_heartbeats else b""
            place = await self._take_place(info, full_name, calls, call, results)
            key = running_key = positions.key_of(full_name, place.number)
            where = f"result of compute {key}"
            if self._task_calls is not None:
                await self._task_calls.begin(key, function, args, call.digest)
            if key not in results.values:
                # A graph's state selects its work, and its own rules decide what is repeated.
                is_compared = self.level >= COMPARED_CHECKPOINTS and not self._task
                if is_compared and call.compared(call.parts):
                    await results.commit_start(key, call)
                value = await self._execute(info, key, partial(function, *args), results)
                payload = payloads.encode_payload(value, returns, where)
                results.add(key, self._with_origin(payload, old_digest, call))
            if key in results.uncommitted:
                await results.commit(key)
            calls.count = place.next_count
            calls.failed = None
        except BaseException:
            calls.failed = call
            raise
        finally:
            calls.is_running = False
            attempt.running.end(running_key)
        attempt.returned(full_name, calls)
        return payloads.decode_payload(
            positions.without_note(results.values[key]), returns, where, keeps_type=True
        )

    async def _take_place(
        self, info: StepInfo, full_name: str, calls: _Name, call: CallData, results: _Results
    ) -> Place:
        """Number a call and register it as running, or stop the attempt if it is doubtful."""
        attempt = self._attempt
        if calls.matching is None:
            if self.level >= COMPARED_CHECKPOINTS:
                recorded = ChainMap(results.values, results.starts)
                calls.matching = Matching(full_name, recorded, attempt.skipped)
            else:
                calls.matching = OldMatching(full_name, results.values, attempt.skipped)
        saved = None if full_name.startswith(attempt.restarted) else attempt.saved
        while True:
            place = calls.matching.place(calls.count, call, saved)
            if isinstance(place, Doubt):
                attempt.doubt = attempt.doubt or place
                raise CallStopped(place.text)
            calls.count = place.retry_count
            key = positions.key_of(full_name, place.number)
            was_recorded = key in results.values
            await attempt.running.begin(key, (info.checkpoints or self).prefix.removesuffix("/"))
            if was_recorded or key not in results.values:
                return place
            # A call that an earlier try has left running has recorded it meanwhile.
            attempt.running.end(key)

    def _with_origin(self, payload: bytes, old_digest: bytes, call: CallData) -> bytes:
        """Attach the origin to a checkpoint, unless it would not fit."""
        if self.level < COMPARED_CHECKPOINTS:
            origin = old_origin(self.level, self._attempt.beat, old_digest, call)
            if not (self._attempt.uses_heartbeats or origin.data):
                return payload
        else:
            origin = positions.CheckpointOrigin(
                self._attempt.beat, old_digest, call.digest, call.parts
            )
        noted = positions.with_note(payload, origin)
        return noted if len(noted) <= PAYLOAD_BYTES_MAX else payload

    async def _execute(
        self, info: StepInfo, key: str, function: Callable[[], Any], results: _Results
    ) -> Any:
        """Call the function in a scope of its own, with the call's idempotency key."""
        inner = self._inner(key.removeprefix(self.prefix), self._task)
        source = self.key_source or info.idempotency_key
        own_key = derived_key(source, inner.key_prefix.removesuffix("/"))
        counting = self._task_calls.counting() if self._task_calls else nullcontext(list[int]())
        with (
            described_by(evolve(info, idempotency_key=own_key, checkpoints=inner)),
            counting as counts,
        ):
            value = function()
            if inspect.isawaitable(value):
                value = await value
        if any(counts):  # before the result, which must not be used without them
            if key + COUNTS not in results.values:
                results.add(key + COUNTS, payloads.encode_payload(counts, list[int], key))
            await results.commit(key + COUNTS)
        return value

    async def end_body(self, error: BaseException | None) -> None:
        """The body has returned, or raised this error. After a failure, wait for the calls that it
        has left running, and begin no others.

        Raises:
            CheckpointMismatch: a call needs a decision, even if the body has caught its stop.
        """
        if self._shared is None and error is None:
            return
        is_stop = error is None or isinstance(error, Exception | CallStopped | BaseExceptionGroup)
        has_stopped = is_stop and self._attempt.doubt is not None
        if has_stopped or isinstance(error, Exception):
            await self._attempt.running.finish()
        if is_stop:
            self.raise_doubt()

    def raise_doubt(self) -> None:
        """Raise ``CheckpointMismatch`` if a call needs a decision."""
        if self._shared is not None and (doubt := self._shared.doubt):
            mismatch = CheckpointMismatch(doubt.text)
            mismatch.add_note(doubt.id)
            raise mismatch from None

    def start_over(self) -> None:
        """See ``extending.CheckpointScope``."""
        self._attempt.restarted += (self.prefix,)

    @property
    def has_resumed(self) -> bool:
        """See ``extending.CheckpointScope``, which also describes the following methods."""
        return self._attempt.saved is not None

    async def recorded(self, info: StepInfo) -> list[tuple[str, int]]:
        """The names and numbers of the calls in this scope that have recorded something."""
        keys = (key for key in (await self._results(info)).values if key.startswith(self.prefix))
        parts = {key.removeprefix(self.prefix).partition("/")[0] for key in keys}
        split = (part.partition("#") for part in parts)
        return sorted((unquote(name), int(number or 0)) for name, _, number in split)

    def payload(self, name: str, number: int) -> bytes | None:
        """The recorded result of a call, with its note."""
        results = self._attempt.results
        return None if results is None else results.values.get(self._key_of(name, number))

    def count(self, name: str) -> int:
        """How many calls with this name have returned or were skipped."""
        return self._names[name].count if name in self._names else 0

    def next_number(self, name: str) -> int:
        """The number of the next call with this name, unless it resumes from a heartbeat."""
        number = self.count(name)
        while self._key_of(name, number) in self._attempt.skipped:
            number += 1
        return number

    def is_pending(self, name: str, number: int) -> bool:
        """True if this attempt has yet to make a recorded call."""
        if calls := self._names.get(name):
            has_begun = calls.is_running or calls.failed is not None
            if number < calls.count + has_begun:
                return False
        if (saved := self._attempt.saved) is None:
            return True
        return positions.origin_in(self.payload(name, number) or b"").beat >= saved.beat

    def skip(self, name: str, number: int) -> None:
        """Let no call of this attempt have this number."""
        self._attempt.skipped.add(self._key_of(name, number))

    async def last_progress(self, info: StepInfo, *, includes_this: bool) -> int:
        """The last attempt that had recorded a new result when it called this, or else 1."""
        if info.attempt == 1:
            return 1
        results = await self._results(info)
        # A fork counts its attempts from 1 again. No call's key begins with a slash.
        prefix = f"/progress of run {info.run_id} in attempt "
        key = f"{prefix}{info.attempt}"
        if includes_this and results.has_grown and key not in results.values:
            results.add(key, payloads.encode_payload(None, None, key))
            await results.commit(key)
        attempts = (int(x.removeprefix(prefix)) for x in results.values if x.startswith(prefix))
        return max(attempts, default=1)

    async def _results(self, info: StepInfo) -> _Results:
        attempt = self._attempt
        return attempt.results or await attempt.load(cast("CheckpointStore", info.reporter))

    def _key_of(self, name: str, number: int) -> str:
        return positions.key_of(self.prefix + name.translate(_ESCAPES), number)

    def upcoming(self, ending: str) -> Iterator[bytes]:
        """For each name with this ending, the payload that its next call will receive, if any.

        The Pydantic AI integration looks ahead with this, to restore the recorded changes of tool
        calls in their original order. No count advances.
        """
        values = {} if self._attempt.results is None else self._attempt.results.values
        ending = ending.translate(_ESCAPES)
        # The key of a name's first call has no number, so it equals the full name.
        for full_name in values:
            if full_name.endswith(ending) and full_name.startswith(self.prefix):
                name = full_name.removeprefix(self.prefix)
                if "/" not in name and (
                    payload := values.get(
                        self._key_of(unquote(name), self.next_number(unquote(name)))
                    )
                ):
                    yield positions.without_note(payload)

    def with_position(self, details: bytes, last_details: bytes) -> bytes:
        """The details of a heartbeat, with the counts if the step has any checkpoints."""
        if self.level < CHECKPOINT_POSITIONS:
            return details
        self._attempt.use_heartbeats(last_details)
        return self._attempt.with_position(details)

    def resume(self, last_details: bytes) -> None:
        """The body has read its last heartbeat, so it may skip calls from now on."""
        if self.level >= CHECKPOINT_POSITIONS:
            self._attempt.use_heartbeats(last_details)
            self._attempt.saved = positions.position_in(last_details)
            others = (x for x in self._attempt.restarted if not self.prefix.startswith(x))
            self._attempt.restarted = tuple(others)

    def _begin(self, name: str, call: CallData) -> _Name:
        """Refuse a call that a later attempt could mistake for another one."""
        if (doubt := self._attempt.doubt) is not None:
            raise CallStopped(doubt.text)
        calls = self._names.get(name) or self._names.setdefault(name, _Name())
        if calls.is_running:
            raise WorkflowMisuse(
                f"two calls of fa.compute({name!r}, ...) run at the same time, so a later attempt"
                " could swap their results. Give each call its own name, such as"
                f' f"{name} {{item.id}}"'
            )
        if calls.failed is not None and _differ(calls.failed, call):
            raise WorkflowMisuse(
                f"fa.compute({name!r}, ...) has failed, and is now called with other arguments."
                " Errors are not recorded, so a later attempt would mix up the two calls. Give"
                " each call its own name, or catch the error inside the function and return it as"
                " a value. If this is the same call, list what has changed in may_differ="
            )
        calls.is_running = True
        return calls


def _fitting(name: object) -> object:
    """Shorten a name that could not be stored, such as one with a long id of a tool call."""
    if not isinstance(name, str):
        return name
    given = name.encode(errors="surrogatepass")
    if len(given) <= NAME_BYTES_MAX and given == name.encode(errors="replace"):
        return name
    return f"{given[:64].decode(errors='ignore')}...{blake2b(given, digest_size=16).hexdigest()}"


async def compute_in_step(
    name: str, function: object, args: tuple[Any, ...], retry: object, may_differ: Collection[str]
) -> Any:
    """``fa.compute`` for a caller that is not workflow code."""
    info = current_step()
    name = checked_name(_fitting(name), "compute")
    where = f"compute {name}"
    if info is None:
        raise outside_a_step(f"{where} works only inside a workflow's run and handlers, or")
    if info.checkpoints is None:
        advice = (
            "only async steps have checkpoints: write 'async def'"
            if info.is_plain
            else "the process that executes it cannot record checkpoints"
        )
        raise WorkflowMisuse(f"{where} does not work in step {info.name}, because {advice}")
    if retry is not None:
        raise WorkflowMisuse(
            f"{where} takes no retry= inside a step. An error fails the attempt, so set the retry"
            " policy on the step"
        )
    if not callable(function):
        if inspect.iscoroutine(function):
            function.close()
        raise WorkflowMisuse(
            f"{where} needs a function and then its arguments, not {function!r:.80}"
        )
    signature = signature_of(function, f"arguments of {where}", len(args))
    returns = signature and signature.returns
    scope = info.checkpoints.here()
    from flowactor.workflow.steps.running_calls import run_call  # as in ``_Attempt``

    exempt = _checked_names(may_differ, function, args, where)
    call = partial(scope.compute, info, name, function, args, returns, exempt)
    return await run_call(scope, name, call)


def _checked_names(
    may_differ: Collection[str], function: object, args: tuple[Any, ...], where: str
) -> frozenset[str]:
    """Refuse a ``may_differ`` with a name that the call does not have."""
    names = frozenset([may_differ] if isinstance(may_differ, str) else may_differ)
    if names and (unknown := names - (inputs := named_inputs(function, args)).keys()):
        raise WorkflowMisuse(
            f"{where}: may_differ has {', '.join(sorted(map(repr, unknown)))}, but the arguments"
            f" and captured variables of this call are: {', '.join(inputs) or 'none'}"
        )
    return names


def using_key(key: str) -> AbstractContextManager[None]:
    """Inside a call of ``fa.compute``: give the call this idempotency key, also in a fork. The keys
    of the calls inside it then derive from that key, and no longer from the call's name.

    Raises:
        WorkflowMisuse: the caller is not inside ``fa.compute``.
    """
    info = current_step()
    if info is None or info.checkpoints is None or not info.checkpoints.prefix:
        raise WorkflowMisuse("using_key works only in a function that a step passes to fa.compute")
    info.checkpoints.key_prefix = f"{key}/"
    return described_by(evolve(info, idempotency_key=key, original_run_id=""))


def _differ(before: CallData, call: CallData) -> bool:
    """True if two calls have different values as arguments. Objects that are compared by identity,
    such as connections, do not count.
    """
    pairs = list(zip(before.values, call.values, strict=False))
    if call.may_differ:
        names = (before.inputs.keys() & call.inputs.keys()) - call.may_differ
        pairs = [(before.inputs[name], call.inputs[name]) for name in names]
    for one, other in pairs:
        equality: object = type(one).__eq__
        if one is not other and equality is not object.__eq__:
            with suppress(TypeError, ValueError):  # arrays have no truth value
                if one != other:
                    return True
    return False
