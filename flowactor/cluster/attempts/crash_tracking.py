"""Calls the user code of one group's runs, and tracks each call in the flight recorder.

Each call has an entry in the recorder, whose first byte says what the code is doing. An async step
spends most of its time suspended, and can hardly crash the process then. So its entry switches
between ``RUNNING`` and ``WAITING`` at every suspension.
"""

import inspect
from collections.abc import Awaitable, Callable, Coroutine, Generator
from functools import partial, update_wrapper
from types import CoroutineType, coroutine
from typing import Any, Final, TypeVar, TypeVarTuple, cast

from flowactor.cluster.attempts.crash_isolation import IsolationTrial
from flowactor.cluster.attempts.flight_recorder import FlightRecorder, Work, pack
from flowactor.cluster.runs.trio_isolation import without_trio
from flowactor.identity import GroupId, RunId
from flowactor.machine.operations import Suspect
from flowactor.steps.inline import REAL_STEPS
from flowactor.workflow import CallUserCode, StepCall

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class TrackedCalls:
    """Calls user code for one group.

    Args:
        recorder: the node's flight recorder. By default, nothing outlives the process.
        may_execute: see ``NodeConfig``.
    """

    def __init__(
        self,
        group: GroupId,
        recorder: FlightRecorder | None = None,
        may_execute: Callable[[], bool] | None = None,
    ) -> None:
        self._may_execute: Final = may_execute
        recorder = recorder or FlightRecorder()
        self._recorder: Final = recorder
        self._group: Final = group
        self.trials: Final = recorder.trials

    @property
    def suspects(self) -> tuple[Suspect, ...]:
        """The unreported runs that may have killed earlier processes of this node."""
        return self._recorder.suspects(self._group)

    def reported(self) -> None:
        """Record that the group has applied the report."""
        self._recorder.reported(self._group)

    def must_wait(self, run_id: RunId) -> bool:
        """True if workflow code of the run may have killed an earlier process, and the group does
        not know it yet. If the code ran now, it might kill this process, too, before the report.
        It is also True for every run while the node may not execute runs.
        """
        if self._may_execute is not None and not self._may_execute():
            return True
        return any(suspect.run_id == run_id and not suspect.step for suspect in self.suspects)

    def caller(self, run_id: RunId) -> CallUserCode:
        """Return a function that calls workflow code of the run, with Trio out of reach."""
        packed = pack(self._group, run_id, "", Work.RUNNING)
        return cast("CallUserCode", partial(_call_recorded, self._recorder, packed))

    def begin_step(
        self, call: StepCall, run_id: RunId, trial: IsolationTrial | None
    ) -> tuple[StepCall, Callable[[], None]]:
        """Record that a step body starts. Return the call to make instead, and a function to call
        when the body has ended.
        """
        # ``call.on`` is a step's label, if any.
        recorder = self._recorder
        # A body in a process of its own cannot kill this one. Nor is a real step in a simulation
        # to blame for the crashes that are aimed at it.
        may_kill = call.is_plain and not call.in_process and REAL_STEPS.get() is None
        work = Work.BLOCKING if may_kill else Work.WAITING
        state, retrial = (IsolationTrial.NONE, 0) if trial is None else (trial.state, trial.retrial)
        entry = recorder.begin(pack(self._group, run_id, call.name, work, state, retrial))
        if trial is not None:
            trial.entries.add(entry)
        if not call.is_plain:
            tracked = partial(_call_tracked, recorder.memory, entry, call.function)
            if call.on:  # an executor may have to import the function by its name
                update_wrapper(tracked, call.function)
            call = call.calling(tracked)
        return call, partial(self._end_step, entry, trial)

    def _end_step(self, entry: int, trial: IsolationTrial | None) -> None:
        if trial is not None:
            trial.entries.discard(entry)
        self._recorder.end(entry)


def _call_recorded(
    recorder: FlightRecorder, packed: bytes, function: Callable[[*Ts], T], /, *args: *Ts
) -> T:
    entry = recorder.begin(packed)
    try:
        return without_trio(function, *args)
    finally:
        recorder.end(entry)


def _call_tracked(
    memory: memoryview, entry: int, function: Callable[..., Any], *args: Any, **kwargs: Any
) -> Any:
    """Call the function of an async step. Its entry says at each moment whether its code runs."""
    memory[entry] = Work.RUNNING
    try:
        result = function(*args, **kwargs)
    finally:
        memory[entry] = Work.WAITING
    if type(result) is CoroutineType:
        return _await_tracked(memory, entry, result)
    if inspect.isawaitable(result):
        return _await_tracked(memory, entry, _awaited(result))
    return result


async def _awaited(result: Awaitable[T]) -> T:
    return await result


@coroutine
def _await_tracked(
    memory: memoryview, entry: int, body: Coroutine[Any, Any, T]
) -> Generator[Any, Any, T]:
    """The equivalent of ``await body``, which updates the entry each time the body resumes or
    waits.
    """
    resume: Callable[[Any], Any] = body.send
    value: Any = None
    try:
        while True:
            memory[entry] = Work.RUNNING
            try:
                request = resume(value)
            except StopIteration as end:
                result: T = end.value
                return result
            finally:
                memory[entry] = Work.WAITING
            if _waits_for_a_thread(request):
                memory[entry] = Work.BLOCKING
            resume = body.send
            try:
                value = yield request
            except GeneratorExit:
                raise
            except BaseException as error:  # noqa: BLE001  # the body handles it
                resume = body.throw
                value = error
    finally:
        value = None  # an error would refer to this frame, and the frame to the error
        body.close()


def _waits_for_a_thread(request: object) -> bool:
    """True if the body asks Trio to wait for ``trio.to_thread.run_sync``."""
    abort = getattr(request, "abort_func", None)
    return getattr(abort, "__module__", "") == "trio._threads"
