"""Worker processes for plain functions that compute for long. They run beside each other, and are
killed when they are cancelled.
"""

import os
import sys
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from importlib import import_module
from multiprocessing import parent_process
from threading import Thread
from typing import TYPE_CHECKING, Any, Final

import trio
from attrs import evolve

from flowactor.errors import Unavailable
from flowactor.limits import STEP_GRACE_SECONDS
from flowactor.machine.events import Failure
from flowactor.steps.outcomes import Outcome, failure_of
from flowactor.steps.process_reports import ReportLine, with_reports
from flowactor.workflow import Signature, Step, StepCall, StepInfo, encode_failure, step_context

if TYPE_CHECKING:
    from trio_parallel import WorkerContext

__all__ = ["WORKER_SETUP", "WorkerProcesses"]

WORKER_SETUP: Final = "FLOWACTOR_WORKER_SETUP"
"""An environment variable: ``MODULE:FUNCTION`` that each worker process calls at its start."""


class WorkerProcesses:
    """As many processes as there are processors. They are kept for the next steps.

    Args:
        tasks: runs the task that ends the processes with the node.
    """

    def __init__(self, tasks: trio.Nursery) -> None:
        self._tasks: Final = tasks
        self._processors: Final = trio.CapacityLimiter(os.cpu_count() or 1)
        self._opening: Final = trio.Lock()
        self._context: WorkerContext | None = None

    async def run(
        self, call: StepCall, info: StepInfo, seconds: float | None, ended: Callable[[], None]
    ) -> Outcome | None:
        """See ``StepExecutor``. The time limit begins when a process is ready."""
        from trio_parallel import BrokenWorkerError  # slow to import, and rarely needed

        try:
            async with self._processors:
                return await self._run(await self._workers(), call, info, seconds)
        except BrokenWorkerError as error:
            code = getattr(error.args[-1], "exitcode", None)
            text = f"the process of step {info.name} ended with code {code}"
            return encode_failure(Unavailable(text))
        finally:
            ended()

    async def _run(
        self, workers: "WorkerContext", call: StepCall, info: StepInfo, seconds: float | None
    ) -> Outcome | None:
        name = call.function.__module__, call.function.__qualname__
        run = partial(workers.run_sync, kill_on_cancel=True, limiter=nullcontext())
        reporter, info = info.reporter, evolve(info, reporter=None)
        perform = partial(run, _perform, *name, call.arguments, info)
        # What this returns comes from a process that the next call gets, without a checkpoint in
        # between.
        outcome: Outcome | None = await run(_prepare, *name, info)
        if outcome is None:
            with trio.CancelScope() if seconds is None else trio.move_on_after(seconds):
                outcome = await (with_reports(reporter, perform) if reporter else perform(None))
        return outcome

    async def _workers(self) -> "WorkerContext":
        async with self._opening:
            if self._context is None:
                self._context = await self._tasks.start(self._keep_workers)
            return self._context

    async def _keep_workers(
        self, *, task_status: trio.TaskStatus["WorkerContext"] = trio.TASK_STATUS_IGNORED
    ) -> None:
        from trio_parallel import BrokenWorkerError, open_worker_context

        try:
            async with open_worker_context(
                init=_end_with_node, grace_period=STEP_GRACE_SECONDS
            ) as context:
                task_status.started(context)
                await trio.sleep_forever()
        except BrokenWorkerError:
            pass  # some had to be killed


# -- in the process --------------------------------------------------------------------------------


def _end_with_node() -> bool:
    """End this process when that of the node ends, however it does."""
    node = parent_process()
    assert node is not None, "a worker is a child"

    def watch() -> None:
        node.join()
        os._exit(1)

    Thread(target=watch, name="end with the node", daemon=True).start()
    if setup := os.environ.get(WORKER_SETUP):
        module, _, name = setup.partition(":")
        getattr(import_module(module), name)()
    return True


def _found(module: str, name: str) -> Callable[..., Any]:
    found: Any = import_module(module)
    for part in name.split("."):
        found = getattr(found, part)
    function: Callable[..., Any] = found.function if isinstance(found, Step) else found
    return function


def _prepare(module: str, name: str, info: StepInfo) -> Failure | None:
    """Import the function. That may take longer than a step."""
    try:
        _found(module, name)
    except BaseException as error:  # noqa: BLE001  # users' modules may raise anything
        return encode_failure(error, level=info.level)
    return None


def _perform(
    module: str, name: str, arguments: bytes, info: StepInfo, line: ReportLine | None
) -> Outcome:
    with nullcontext() if line is None else line.opened() as reporter:
        return _call(module, name, arguments, evolve(info, reporter=reporter))


def _call(module: str, name: str, arguments: bytes, info: StepInfo) -> Outcome:
    step_name = info.step[1]
    where = f"step {step_name}"
    try:
        function = _found(module, name)
        signature = Signature(function, f"arguments of {where}")
        call = StepCall(step_name, function, arguments, signature, where, is_plain=True)
        with step_context(info):
            return call.invoke_plainly()
    except BaseException as error:  # noqa: BLE001  # any error of the user's body is its outcome
        return failure_of(error, info, ())
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
