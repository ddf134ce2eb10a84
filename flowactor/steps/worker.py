"""The code of a worker process: it takes jobs from the node and runs one at a time.

It serves the steps with ``process=True``. The node sends ``preparation()``, and then pickled
``WorkerJob`` objects (``processes.tickets``). The first job for each module only loads the code,
and is answered with ``LOADED``. For an attempt, the worker reports ``READY``, which starts the
timeout, and then its ``Ending``. If anything fails before ``READY``, it reports ``SETUP_FAILED``
and exits.

Like a thread of the node, the worker passes database sessions on from one attempt to the next,
after a reset.
"""

import asyncio
import multiprocessing
import os
import pickle
import resource
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from contextvars import copy_context
from functools import lru_cache, partial
from importlib import import_module
from inspect import isfunction
from multiprocessing import resource_tracker, spawn
from pathlib import Path
from threading import Event
from typing import Any, Final, NamedTuple, NoReturn, Self

from attrs import define, evolve

from flowactor._support.decimal_settings import STANDARD_SETTINGS, current_settings, use_settings
from flowactor._support.fork_safety import FORKS
from flowactor._support.garbage import GrowthCollector, share_one_arena
from flowactor._support.lazy_classes import frozen
from flowactor.codec.truncation import shortened
from flowactor.concurrency.gil.system import monotonic
from flowactor.concurrency.trio_runs import run_trio
from flowactor.errors import ConfigurationError, NonRetryableError, Unavailable, WorkflowMisuse
from flowactor.limits import BRIEF_FAILURE_BYTES_MAX
from flowactor.machine.failures import Failure
from flowactor.orms.attempts import (
    add_attempt,
    close_idle_connections,
    invoke_with_own_connections,
    with_own_connections,
)
from flowactor.orms.node_share import join_share
from flowactor.steps.attempts.stop_evidence import STOP_CHECK
from flowactor.steps.forked_bodies import exit_if_forked
from flowactor.steps.outcomes import Outcome, failure_of
from flowactor.steps.processes.logs import LogForwarder, LogLevels, current_levels
from flowactor.steps.processes.reports import PipeReporter, ReportKind, ReportWriter
from flowactor.steps.processes.setups import SetupFailure
from flowactor.steps.processes.signals import StopSignals
from flowactor.steps.processes.tickets import received_jobs
from flowactor.steps.shared_loop import SHARED_LOOP, LoopOfProcess
from flowactor.steps.signal_reach import children_of
from flowactor.steps.task_modules import (
    DECLARED_IN,
    import_declaration,
    import_task,
    load_project_in_own_process,
    needs_import,
    task_module,
)
from flowactor.transport.contacts import PARENT
from flowactor.workflow import (
    Hook,
    LoopKind,
    Signature,
    Step,
    StepCall,
    StepInfo,
    encode_failure,
    step_context,
)
from flowactor.workflow.steps.attempt_tasks import AttemptTasks
from flowactor.workflow.steps.calls import StopNote

WORKER_SETUP: Final = "FLOWACTOR_WORKER_SETUP"
"""An environment variable: ``MODULE:FUNCTION`` that each worker process calls at its start."""
IMPORTING_MAIN: Final = Event()
"""Set while this process is a worker that imports the main script of its node."""
HAS_STARTED_HOST: Final = Event()
"""Set once this process has begun to start a node or a worker."""
MAIN_GUARD_ADVICE: Final = (
    "A worker process imports the main module again, so a script must start its node under"
    ' `if __name__ == "__main__":`'
)
_MEASURE_SECONDS: Final = 0.02
"""The size of the process is measured at most this often. That is a tenth of a tiny attempt."""
_RAISED_BY_HANDLERS: Final = ("builtins.SystemExit", "builtins.KeyboardInterrupt")
"""The errors with which users' own signal handlers usually end a body."""


@frozen
class Recycling:
    """When a process is replaced: after so many attempts, or above a size. None means never."""

    attempts: int | None = None
    megabytes: int | None = None

    def is_due(self, attempts: int) -> bool:
        """True if the calling process must exit, now that it has run so many attempts."""
        is_old = self.attempts is not None and attempts >= self.attempts
        return is_old or (self.megabytes is not None and _resident_bytes() > self.megabytes * 2**20)


class Ending(NamedTuple):
    """How an attempt has ended.

    Attributes:
        outcome: None if the node has killed it.
        seconds, cpu_seconds: what it took without the imports. The CPU time includes its programs.
        is_last: the worker exits, to be replaced.
        was_signalled: a stop signal may have made the attempt fail.
    """

    outcome: Outcome | None
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    is_last: bool = False
    was_signalled: bool = False


@frozen
class WorkerJob:
    """An attempt, as the node sends it to a worker.

    Attributes:
        module, name: where the worker finds the function.
        last_details: the last heartbeat of earlier attempts. None if the attempt has no reporter.
        levels: the node's log levels.
        run_level: the level at which the run started.
        context: the ``fa.context`` of the code that called the step.
        hooks: the result of ``pickled_hooks``.
        shares_task_module: the sender has imported the module of the task too.
        decimals: the settings of the sender's decimal context.
        declared_in: the module that has declared the task in the sender, if this is a task.
        only_loads: the worker must import the code, but not call it.
    """

    module: str
    name: str
    arguments: bytes
    info: StepInfo
    last_details: bytes | None
    levels: LogLevels
    run_level: int
    context: dict[str, str]
    hooks: bytes
    shares_task_module: bool
    decimals: str
    declared_in: str = ""
    only_loads: bool = False

    @classmethod
    def of(cls, call: StepCall, info: StepInfo) -> Self:
        """Describe an attempt with values that can be pickled."""
        tasks = AttemptTasks(call.cancel_timeout)  # the sender cannot cancel them
        return cls(
            call.function.__module__,
            call.function.__qualname__,
            call.arguments,
            evolve(
                info, reporter=None, client=None, checkpoints=None, tasks=tasks, stop=StopNote()
            ),
            None if info.reporter is None else info.reporter.last_details,
            current_levels(),
            call.run_level,
            dict(call.context),
            pickled_hooks(call),
            task_module(info) in sys.modules,
            current_settings(),
            DECLARED_IN.get(info.task, ""),
        )

    def load(self) -> tuple[Callable[..., Any], tuple[Hook, ...]]:
        """Import the function and the hooks. Raises whatever their modules raise."""
        # The hooks come first: Django's hook sets up what the step's module needs for its imports.
        hooks = pickle.loads(self.hooks)  # noqa: S301  # from the node
        import_module(self.module)
        return _found(self.module, self.name), hooks

    def load_declaration(self, hooks: tuple[Hook, ...]) -> tuple[Hook, ...]:
        """Import the module that declares the task. Returns the hooks, or else a hook that fails
        the attempt with an explanation.
        """
        try:
            import_declaration(self.info.task, self.declared_in)
        except NonRetryableError as error:
            return (partial(_refuse, str(error), kind=NonRetryableError),)
        return hooks


def pickled_hooks(call: StepCall) -> bytes:
    """Pickle the hooks of a call for another process. If that is impossible, the result is a hook
    that fails the attempt with an explanation.
    """
    try:
        return pickle.dumps(call.around)
    except Exception as error:  # noqa: BLE001  # users' objects may raise anything
        text = (
            f"{call.where} runs in another process, which cannot import a hook of App(around=):"
            f" {error}. Define the hook at the top level of its module"
        )
        return pickle.dumps((partial(_refuse, text),))


def _refuse(text: str, _call: object, kind: type[Exception] = ConfigurationError) -> NoReturn:
    raise kind(text)


def preparation() -> dict[str, Any]:
    """Return the first message for a new worker: what ``multiprocessing`` gives to a process that
    it spawns, such as the main module and the working directory.

    Raises:
        RuntimeError: the caller is a worker that is still importing the main module.
    """
    start_method: object = multiprocessing.get_start_method(allow_none=True)
    data = spawn.get_preparation_data("flowactor worker")
    if start_method is None:  # the call above has chosen one, but the program still may
        multiprocessing.set_start_method(None, force=True)
    return data | {"authkey": bytes(data["authkey"]), "start_method": start_method}


def serve(
    notify_guard: Callable[[bool, set[int]], None],
    jobs_descriptor: int,
    tickets_descriptor: int,
    reports_descriptor: int,
    tracker_descriptor: int,
) -> None:
    """Run jobs until the node has no more. For ``notify_guard``, see ``_Descendants``."""
    share_one_arena()
    for descriptor in (jobs_descriptor, tickets_descriptor, reports_descriptor, tracker_descriptor):
        os.set_inheritable(descriptor, False)
    # As in a spawned process, shared memory and semaphores are cleaned up when the node ends.
    resource_tracker._resource_tracker._fd = tracker_descriptor  # type: ignore[attr-defined]  # noqa: SLF001
    signals = StopSignals()
    reports = ReportWriter(reports_descriptor)
    logs = LogForwarder(partial(reports.write, ReportKind.LOG))
    with open(jobs_descriptor, "rb") as jobs, suppress(EOFError, BrokenPipeError):
        descendants = _Descendants(notify_guard)
        data, recycling, share, PARENT.contact = pickle.load(jobs)  # noqa: S301  # from the node
        try:
            with logs.importing(), descendants.importing(), _setting_up():
                join_share(share)
                _prepare(data)
            pickled_jobs = received_jobs(tickets_descriptor, jobs)
            _run_jobs(pickled_jobs, recycling, reports, logs, descendants, signals)
        except _SetupError as error:
            _flush_output()
            reports.write(ReportKind.SETUP_FAILED, pickle.dumps(error.failure))
    close_idle_connections()


def _run_jobs(
    pickled_jobs: Iterator[bytes],
    recycling: Recycling,
    reports: ReportWriter,
    logs: LogForwarder,
    descendants: "_Descendants",
    signals: StopSignals,
) -> None:
    collector = GrowthCollector()
    measure_at = 0.0
    attempts = 0
    for number, pickled in enumerate(pickled_jobs):
        job = pickle.loads(pickled)  # noqa: S301  # from the node
        with descendants.attempt():
            function, hooks = _load(job, logs, descendants, is_first=number == 0)
            if job.only_loads:
                reports.write(ReportKind.LOADED)
                continue
            ending = _perform(function, hooks, job, reports, logs, signals)
        _flush_output()
        attempts += 1
        ending = ending._replace(is_last=recycling.is_due(attempts))
        reports.write(ReportKind.OUTCOME, pickle.dumps(ending))
        if ending.is_last:
            return
        # Here it counts toward no time limit. A thread for it would make forking unsafe.
        if monotonic() >= measure_at:
            measure_at = monotonic() + _MEASURE_SECONDS
            collector.collect_if_grown()


def _flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError, AttributeError):  # closed by the body
            stream.flush()


class _SetupError(Exception):
    """The worker cannot load what it needs, and must exit."""

    def __init__(self, failure: SetupFailure) -> None:
        self.failure: Final = failure


@contextmanager
def _setting_up() -> Iterator[None]:
    """Raise any error of the block as a ``_SetupError``."""
    try:
        yield
    except BaseException as error:  # users' modules may raise anything
        words = "".join(traceback.format_exception_only(error)).split()
        summary = shortened(" ".join(words), BRIEF_FAILURE_BYTES_MAX)
        final = None
        lacks_guard = HAS_STARTED_HOST.is_set() or isinstance(error, WorkflowMisuse)  # ``fa.run``
        # Any other module that lacks a step may be in the middle of a deploy.
        if isinstance(error, AttributeError) and error.obj is sys.modules["__main__"]:
            final = encode_failure(error)
        elif IMPORTING_MAIN.is_set() and lacks_guard:
            text = f"the process of a step could not start ({summary}). {MAIN_GUARD_ADVICE}"
            final = encode_failure(Unavailable(text))
        details = "".join(traceback.format_exception(error))
        raise _SetupError(SetupFailure(summary, details, final)) from error


def _resident_bytes() -> int:
    try:
        resident_pages = int(Path("/proc/self/statm").read_bytes().split()[1])
        return resident_pages * resource.getpagesize()
    except OSError:  # other systems report only the peak
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak if sys.platform == "darwin" else peak * 1024


def _prepare(data: dict[str, Any]) -> None:
    """Set this process up with the result of ``preparation``, and import the node's main module."""
    if setup := os.environ.get(WORKER_SETUP):
        module, _, name = setup.partition(":")
        getattr(import_module(module), name)()
    SHARED_LOOP.set(LoopOfProcess().running)
    # With this flag, a main module without ``if __name__ == "__main__"`` cannot start more workers.
    flags = vars(multiprocessing.current_process())
    flags["_inheriting"] = True
    IMPORTING_MAIN.set()
    spawn.prepare(data)
    IMPORTING_MAIN.clear()
    del flags["_inheriting"]


class _Descendants:
    """Tells the guard which processes to kill when this worker ends.

    These are the processes started by the current attempt, by imports, and by ``multiprocessing``.
    The last two kinds may be doing the work of any attempt. Other programs that finished attempts
    have left running are spared.

    ``notify_guard`` takes either True and the ids of the processes to spare, or False and the ids
    of the processes to kill.
    """

    def __init__(self, notify_guard: Callable[[bool, set[int]], None]) -> None:
        self._notify_guard: Final = notify_guard
        self._guard: Final = os.getppid()
        self._of_imports: set[int] = set()

    @contextmanager
    def importing(self) -> Iterator[None]:
        """Remember the processes that the block starts as having been started by an import."""
        before = self._all()
        try:
            yield
        finally:
            self._of_imports |= self._all() - before

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Surround an attempt. The processes that it will start are not known yet, so the guard
        gets a list of processes to spare. Afterwards it gets a list of processes to kill.
        """
        running = self._all()
        self._of_imports &= running
        self._notify_guard(True, running - self._own())
        yield
        self._notify_guard(False, self._own())

    def _own(self) -> set[int]:
        """Return the ids of the processes that imports and ``multiprocessing`` have started."""
        ids = [child.pid for child in multiprocessing.active_children()]
        if forkserver := sys.modules.get("multiprocessing.forkserver"):
            ids.append(forkserver._forkserver._forkserver_pid)  # noqa: SLF001
        return self._of_imports.union(filter(None, ids))

    def _all(self) -> set[int]:
        """This worker's children and the orphans that the guard has adopted. Empty if the system
        does not list them.
        """
        own = children_of("self") if _may_have_children() else set()
        return (children_of(self._guard) | own) - {os.getpid()}


def _may_have_children() -> bool:
    """Unlike listing the children of all threads, this takes a single system call."""
    if sys.platform == "linux":
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            return False
    return True


def _load(
    job: WorkerJob, logs: LogForwarder, descendants: _Descendants, *, is_first: bool
) -> tuple[Callable[..., Any], tuple[Hook, ...]]:
    """Import whatever the job still needs, and return its function and hooks."""
    with _setting_up():
        with ExitStack() as stack:
            if is_first or job.module not in sys.modules:
                stack.enter_context(logs.importing())
                stack.enter_context(descendants.importing())
            function, hooks = job.load()
            if is_first:
                load_project_in_own_process(hooks)
        if needs_import(job.info):
            with (
                logs.importing() if job.shares_task_module else nullcontext(),
                descendants.importing(),
            ):
                import_task(job.info, hooks)
        if job.declared_in and job.info.task not in DECLARED_IN:
            with logs.importing(), descendants.importing():
                hooks = job.load_declaration(hooks)
    return function, hooks


def _perform(
    function: Callable[..., Any],
    hooks: tuple[Hook, ...],
    job: WorkerJob,
    reports: ReportWriter,
    logs: LogForwarder,
    signals: StopSignals,
) -> Ending:
    logs.adopt(job.levels)
    reports.write(ReportKind.READY)
    reporter = PipeReporter(reports, job.last_details or b"")
    info = job.info if job.last_details is None else evolve(job.info, reporter=reporter)
    attempt = _ConnectionUser(info, reports)  # the share of connections holds it only weakly
    add_attempt(attempt)
    began, cpu_began, forks = monotonic(), _cpu_seconds(), FORKS.events
    try:
        with logs.forwarding_run_logs():
            outcome, was_signalled = copy_context().run(
                _call_reviewed, function, hooks, job, info, signals
            )
    finally:
        reporter.is_over = attempt.has_outcome = attempt.is_given_up = True
    if FORKS.events != forks:  # a fork may still use the session, or keep it alive after a kill
        close_idle_connections()
    return Ending(
        outcome, monotonic() - began, _cpu_seconds() - cpu_began, was_signalled=was_signalled
    )


def _cpu_seconds() -> float:
    """The CPU time of this process, and of the programs for which it has waited."""
    return sum(os.times()[:4])


@define(eq=False)
class _ConnectionUser:
    """An attempt, as a share of database connections sees it."""

    info: StepInfo
    _reports: ReportWriter
    is_plain: bool = True
    has_own_process: bool = True
    has_outcome: bool = False
    is_given_up: bool = False
    _is_waiting: bool = False

    def set_waiting(self, is_waiting: bool) -> None:
        """Tell the node, which keeps the clock of the time limit."""
        if is_waiting != self._is_waiting and not self.is_given_up:
            self._is_waiting = is_waiting
            self._reports.write(ReportKind.WAITING, bytes([is_waiting]))


def _call_reviewed(
    function: Callable[..., Any],
    hooks: tuple[Hook, ...],
    job: WorkerJob,
    info: StepInfo,
    signals: StopSignals,
) -> tuple[Outcome, bool]:
    """Run a body, and also return whether a stop signal may have made it fail."""
    evidence = signals.begin_attempt()
    STOP_CHECK.set(partial(evidence.blames_stop, set_waiting=None))
    outcome = call_body(function, hooks, job, info)
    if not isinstance(outcome, Failure):
        return outcome, False
    raised = outcome.cause and outcome.cause.error_type
    if raised in _RAISED_BY_HANDLERS and signals.is_replaced:
        evidence.note()
    return outcome, evidence.blames_stop(may_repeat=True, set_waiting=None)


def _found(module: str, name: str) -> Callable[..., Any]:
    """Look up a step's function by its qualified name in a module that is already imported."""
    found: Any = sys.modules[module]
    try:
        for part in name.split("."):
            found = getattr(found, part)
    except AttributeError:
        raise AttributeError(
            f"a worker process cannot find the step {name} in the module {module}. Define a step"
            " with process=True at the top level of a .py file, not in a notebook or the REPL. For"
            " an executor, that file must be a module that the executor's processes can import",
            obj=sys.modules[module],
        ) from None
    function: Callable[..., Any] = found.function if isinstance(found, Step) else found
    return function


_signature: Final = lru_cache(maxsize=1024)(Signature)


def call_body(
    function: Callable[..., Any],
    hooks: tuple[Hook, ...],
    job: WorkerJob,
    info: StepInfo,
    loop: LoopKind | None = None,
) -> Outcome:
    """Run a body in this thread. An async body gets a new event loop of the kind ``loop``."""
    # The sender has imported the whole program. If that has left no settings in its thread,
    # the imports of this process may still have.
    use_settings(current_settings() if job.decimals == STANDARD_SETTINGS else job.decimals)
    step_name = info.step[1]
    where = f"step {step_name}"
    try:
        # Other callables may not be hashable.
        read_signature = _signature if isfunction(function) else Signature
        signature = read_signature(function, f"arguments of {where}")
        call = StepCall(
            step_name,
            function,
            job.arguments,
            signature,
            where,
            is_plain=loop is None,
            run_level=job.run_level,
            context=job.context,
            around=hooks,
        )
        with step_context(info):
            if loop is None:
                result = invoke_with_own_connections(call)
            else:
                call = with_own_connections(call)
                result = run_trio(call.invoke) if loop == "trio" else asyncio.run(call.invoke())
    except BaseException as error:  # noqa: BLE001  # any error of the user's body is its outcome
        # The empty tuple means that no error ends the worker, not even ``SystemExit``.
        return failure_of(error, info, ())
    exit_if_forked(info)  # a process that the body has forked must not report an outcome too
    return result
