"""``run``: runs one workflow from a script, on a temporary node that needs no configuration.

An outcome is *delivered* when ``run`` hands it to the script. From the start of a call until then,
its workflow id is *awaited*. For example, a script is killed during ``fa.run(greet, "Ada")``. Its
next execution computes the same id, finds it awaited, and continues the run. After the delivery,
the same call starts a new run.

Each main script has its own data directory under ``.flowactor/scripts/``. The workflow id is the
workflow type and a digest of the arguments (``script_journal.awaited_runs``). The runs of other
interrupted calls stay paused (``script_journal.other_runs``).

The script's journal (``script_journal``) remembers the outcomes of the calls that have finished,
and which interrupted run belongs to which context. Calls that differ only in their context then get
different ids.

**Why.** After a crash, a script must find its unfinished run without being given an id. With one
directory for all scripts, two workflows named ``main`` would collide. With one for each call,
actors would lose their state. Replacing every finished run would repeat a run that
finished just before the script was killed.

**Costs.** A script can make only one call at a time, unless it passes ``data=``. Renaming the
script, or running it from another directory, starts over. Whether a process is a script is
inferred; when in doubt, a call starts a new run.

**What a change must preserve.** A crash may come between any two of these steps, so their order
matters: list the id as awaited, record it in the journal, start the run, store its outcome in the
journal, mark the run as delivered, and remove the id from the list. The format of ids and the names
of the variables are stored, so changing them would repeat interrupted runs. See
``tests/processes/test_script.py``.
"""

import logging
import multiprocessing
import os
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from threading import Event
from typing import Any, Final, Literal, TypeVar, TypeVarTuple, Unpack, overload

from attrs import evolve, frozen

from flowactor import sync
from flowactor.client import Call, call
from flowactor.client.calls.results import outcome
from flowactor.client.connection.system import SystemEntropy
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.sealing import Sealer, missing_key_of
from flowactor.errors import (
    DeadlineExceeded,
    DeterminismViolation,
    InvalidInput,
    KeyMissing,
    NotFound,
    StorageRefused,
    WorkflowMisuse,
)
from flowactor.machine.forks.decisions import doubtful_call, is_confirmation, offers_reuse
from flowactor.machine.replies import RunStatus
from flowactor.machine.requests.control import Choice
from flowactor.node_config import NodeConfig
from flowactor.observability.event_log import event_text
from flowactor.observability.events import AttemptFailed, LogTimeLeapt, StepsCutOff
from flowactor.protocol.requests import Ended
from flowactor.protocol.run_views import RunView
from flowactor.script_journal.awaited_runs import (
    AwaitedRuns,
    Start,
    deliver,
    forget,
    is_awaited,
    is_delivered,
    short_digest,
)
from flowactor.script_journal.entries import FinishedCall
from flowactor.script_journal.failed_runs import FailedRun, advice_to_discard, retry
from flowactor.script_journal.journal import ScriptJournal, journal_in
from flowactor.script_journal.other_runs import OtherRuns
from flowactor.script_journal.retries import VARIABLE, parse_variable
from flowactor.security.key_file import read_ring
from flowactor.security.keys import Keys
from flowactor.storage.file_locks import Locked
from flowactor.workflow import App, RunOptions, Signature, definition_of
from flowactor.workflow.discovery import collect_app
from flowactor.workflow.engine.context import inside
from flowactor.workflow.engine.retries.call_matching import AfterRepair
from flowactor.workflow.functions import Startable
from flowactor.workflow.names import ALL_LABELS
from flowactor.workflow.starting.keywords import (
    OMITTED_FALSE,
    OMITTED_NONE,
    check_keywords,
    value_of,
)

R = TypeVar("R")
Ts = TypeVarTuple("Ts")

_FOLDER: Final = Path(".flowactor")
_CHECK_SECONDS: Final = 0.5
"""How often a waiting call checks whether its run is parked."""
_LOGGER: Final = logging.getLogger("flowactor")
_RETRY_ADVICE: Final = (
    "The step will be retried, by default until it succeeds. To stop the retries, press Ctrl-C, fix"
    " the step, and run the script again: it continues with this step. To let the step fail"
    " instead, use @fa.step(retry=fa.RetryPolicy(maximum_attempts=3)), or raise"
    " fa.NonRetryableError."
)
_STOPS_AT_RUN: Final = ContextVar("stops at run", default=False)


class RunCalled(BaseException):
    """Ends an import at a call of ``fa.run``. The script's ``except Exception`` lets it pass."""

    def __init__(self, workflow: object, app: App | None) -> None:
        self.workflow = workflow
        self.app = app

    @property
    def module_frames(self) -> list[traceback.FrameSummary]:
        """The lines of the modules that were being imported, outermost first."""
        frames = traceback.extract_tb(self.__traceback__)
        return [frame for frame in frames if frame.name == "<module>"]

    def advice(self) -> str:
        """A message that says where the call is, and how to make its file safe to import."""
        caller = self.module_frames[-1]
        return (
            f"{caller.filename}:{caller.lineno} calls fa.run while it is being imported: put the"
            ' call under if __name__ == "__main__":'
        )


@contextmanager
def stopping_at_run() -> Iterator[None]:
    """Make ``run`` raise ``RunCalled``, so that a command which imports a script does not execute
    its workflow, with real side effects.
    """
    token = _STOPS_AT_RUN.set(True)
    try:
        yield
    finally:
        _STOPS_AT_RUN.reset(token)


@overload
def run(
    workflow: Startable[*Ts, R],
    /,
    *args: *Ts,
    id: str | None = None,
    app: App | None = None,
    data: str | os.PathLike[str] | None = None,
    if_running: Literal["attach", "replace"] = "attach",
    keys: str | os.PathLike[str] | None = None,
    compress: bool = False,
    **options: Unpack[RunOptions],
) -> R: ...
@overload
def run(
    workflow: type[object],
    /,
    *args: object,
    id: str | None = None,
    app: App | None = None,
    data: str | os.PathLike[str] | None = None,
    if_running: Literal["attach", "replace"] = "attach",
    keys: str | os.PathLike[str] | None = None,
    compress: bool = False,
    **options: Unpack[RunOptions],
) -> Any: ...
def run(  # type: ignore[misc]  # mypy compares *Ts with *Any argument by argument
    workflow: Any,
    /,
    *args: Any,
    id: str | None = OMITTED_NONE,  # noqa: A002 - the name in the public API
    app: App | None = OMITTED_NONE,
    data: str | os.PathLike[str] | None = OMITTED_NONE,
    if_running: Literal["attach", "replace"] = "attach",
    keys: str | os.PathLike[str] | None = OMITTED_NONE,
    compress: bool = OMITTED_FALSE,
    **options: Unpack[RunOptions],
) -> Any:
    """Run a workflow in this process and return its result: ``fa.run(greet, "Ada")``.

    If the program is killed or interrupted, the next call with the same workflow and arguments
    continues where it stopped. Once a call has returned the result or raised the run's error, the
    next one starts a new run. But if a script is cut short, its next execution with the same
    command line gets the outcomes of the calls that had finished, so that it does not repeat them.
    If a script repeats a failed call, that run is retried with its idempotency keys.
    Interrupted runs of other calls are not executed.

    The call starts a node, blocks until the run ends, and stops the node. In async code, use
    ``await asyncio.to_thread(fa.run, ...)``. A service should keep a ``Node`` open instead.

    **Interrupted runs.** Before it executes anything, a call pauses what another interrupted call
    has left open: its run, its children, its busy actors, and the runs that its steps have started.
    They continue if the current run waits for them, and an actor then first finishes its earlier
    messages. A paused run's timeout still expires. It also keeps its slot in a queue, because the
    slot may protect work that is half done. The open children of a finished call continue during
    the next call, and are paused with it if it is interrupted.

    **What counts as a script.** An installed command counts if its own package calls ``fa.run`` or
    defines the workflow. A process that listens on a socket at its first call counts as a server,
    and stores no outcomes. If two executions of a script run at the same time, the calls of the
    second raise ``StorageError``, unless each has its own ``data``. With the musl C library, a
    script's exit code is unknown, so the next execution of an unfinished job asks.

    **Special cases of questions**, which ``FLOWACTOR_RETRY`` answers:

    - A call may have undone work if it was made while an error was being handled, or if it came
      after the loop and had only values of one earlier call, as ``refund(receipt)`` has. A single
      step that declares ``after_repair`` does not count, and neither does a repetition of the
      failed call. If such an execution stops at another question, either answer also confirms that
      nothing was undone.
    - A name in the context causes no question once it has had the same value in two executions,
      because it is then not a request id.
    - To decide whether a new call belongs to a failed item, ``fa.run`` also considers whether it is
      made inside the loop that had the failure.
    - After ``reuse-remaining`` or ``rerun-remaining``, you are still asked directly after a call
      that had failed, because new work is expected there.
    - Calls that are no longer made are reported after the ``atexit`` handlers have run. They are
      not reported if the script also skips its very first call, because it then evidently selects
      the remaining work itself.
    - A run that had failed before its first call is not retried. A new run starts instead.

    Args:
        workflow: a workflow function, a workflow class or its ``run``.
        args: the arguments of the workflow.
        id: the workflow id. With an id the workflow runs only once, and later calls get the stored
            outcome. By default the id is derived from the workflow and its arguments.
        app: the app of the node. By default it has the workflows of the workflow's module and those
            that they use, and async steps run under asyncio.
        data: the data directory. By default each script has its own, below ``.flowactor`` in the
            current directory. Only one call can use a directory at a time.
        if_running: ``"replace"`` terminates an unfinished run and starts over.
        keys: a key file, with which the stored values are encrypted (``flowactor keys add``).
        compress: compress stored values of 1 KiB or more.
        options: as for ``fa.call``, for example ``timeout``.

    Raises:
        WorkflowFailed: the workflow raised an error, which is the ``__cause__``. For other ways in
            which a run can end, see ``WorkflowHandle.result``.
        DeterminismViolation: the unfinished run cannot continue, usually because the code has
            changed. The run is kept, and continues when you restore the code. Or the call needs
            a decision, because it may repeat finished work or get an outdated outcome, or because
            an interrupted run holds the slot that it needs in a queue.
        ConfigurationError: the data directory is encrypted, and ``keys`` is missing.
        InvalidInput: ``workflow`` is not a workflow, or does not accept the arguments.
        KeyMissing: the run is encrypted with a key that is not in ``keys``. The run is kept.
        StorageRefused: another call or node is using the data directory.
    """
    # The ``OMITTED`` defaults let ``check_keywords`` see which options the caller has passed.
    named: dict[str, Any] = {"id": id, "app": app, "data": data, "keys": keys, "compress": compress}
    id, app, data, keys, compress = map(value_of, named.values())  # noqa: A001
    if _STOPS_AT_RUN.get():
        raise RunCalled(workflow, app)
    _check_caller()
    if if_running not in ("attach", "replace"):
        raise InvalidInput(
            f"if_running is {if_running!r:.80}, but it must be 'attach' or 'replace'"
        )
    definition = definition_of(workflow)
    request = call(workflow, *args, **options)
    if if_running != "attach":
        named["if_running"] = if_running
    check_keywords(workflow, args, named)
    if app is None:
        app = collect_app(sys.modules.get(definition.cls.__module__), workflow, schedules=False)
    script = getattr(sys.modules.get("__main__"), "__file__", None)
    directory = (
        default_directory("scripts", script and Path(script)) if data is None else Path(data)
    )
    # No worker knows the port of this node, so it executes all steps itself.
    config = NodeConfig(
        data=directory,
        listen="127.0.0.1:0",
        bootstrap=True,
        labels=(ALL_LABELS,),
        keys=keys,
        compress=compress,
        drain=0,
    )
    journal = journal_in(directory, definition.cls.__module__)
    script_call = _ScriptCall(app, config, request, if_running, journal)
    start = partial(_start, request)
    # A single step can declare whether to run again after a failed call is repaired.
    declared = getattr(workflow, "after_repair", None)
    try:
        with _noting_interruption(journal):
            if id is None:
                ended = script_call.run_or_continue(start, definition.run, declared)
            else:
                ended = script_call.run_once(start, id, declared)
            return outcome(ended, request.result_type)
    except KeyboardInterrupt as interrupt:
        interrupt.add_note("The workflow's progress is saved. Run it again to continue.")
        raise interrupt.with_traceback(None) from None  # where it was waiting does not matter


def _start(request: Call, client: sync.Client, **more: Any) -> sync.WorkflowHandle[Any]:
    return client.start(request, **more)


@contextmanager
def _noting_interruption(journal: ScriptJournal | None) -> Iterator[None]:
    """Set ``is_in_call`` during a call, and leave it set after Ctrl-C or ``SystemExit``.

    A script that catches Ctrl-C during a call, and then exits, has not ended normally. That is why
    the flag is not cleared in a ``finally`` block.
    """
    if journal is None:
        yield
        return
    journal.is_in_call = True
    try:
        yield
    except Exception:
        journal.is_in_call = False
        journal.has_failed_call = True
        raise
    journal.is_in_call = False


@frozen
class _ScriptCall:
    """One call of ``run``."""

    app: App
    config: NodeConfig
    request: Call
    if_running: str
    journal: ScriptJournal | None

    def run_once(self, start: Start, workflow_id: str, declared: AfterRepair | None) -> Ended:
        """Get the outcome of the run with this id, which is started if necessary."""
        if self.journal is not None:
            self.journal.begin_with_id(self._sealer(), declared)
        policy = self.if_running if self.if_running == "replace" else None
        with self._node() as (client, may_execute):
            begin = partial(start, client, id=workflow_id, if_running=policy)
            return self._execute(client, may_execute, workflow_id, begin)

    def run_or_continue(
        self, start: Start, signature: Signature, declared: AfterRepair | None
    ) -> Ended:
        """Get the outcome from the journal, or else from an interrupted run or a new one."""
        journal = self.journal
        if journal is None:
            with self._node() as (client, may_execute):
                workflow_id = self._awaited(client, start).claim(self._choice)
                finished = self._finish(client, may_execute, start, workflow_id)
                deliver(client, workflow_id, finished.ended.run_id)
                return finished.ended
        sealer = self._sealer()
        reuses = self.if_running != "replace"
        begun = journal.begin(self.request, signature, sealer, reuses=reuses, declared=declared)
        stored = begun.finished
        # A stored outcome needs a node only if the script was killed before its delivery.
        if stored is None or not journal.is_delivered(stored):
            with self._node() as (client, may_execute):
                if stored is None:
                    own_id, failed = begun.match.workflow_id, begun.match.failed
                    workflow_id = self._awaited(client, start).claim(
                        self._choice, journal.command, own_id, begun.foreign_ids, failed
                    )
                    journal.claimed(begun, workflow_id)
                    stored = self._finish(client, may_execute, start, workflow_id, failed)
                    # Store the outcome before the delivery, or a crash in between would repeat the
                    # run.
                    journal.finished(begun, stored)
                deliver(client, stored.workflow_id, stored.ended.run_id)
                journal.delivered(stored.ended.run_id)
        return stored.ended

    def _sealer(self) -> Sealer:
        keys = None if self.config.keys is None else Keys(read_ring(self.config.keys))
        return Sealer(keys, compress=self.config.compress, token_hex=SystemEntropy().token_hex)

    @property
    def _choice(self) -> str:
        """The user's choice in the environment, unless it answers a question in the journal."""
        is_taken = self.journal is not None and self.journal.is_answered
        return "" if is_taken else parse_variable(os.environ.get(VARIABLE, ""))

    def _awaited(self, client: sync.Client, start: Start) -> AwaitedRuns:
        replaces = self.if_running == "replace"
        return AwaitedRuns(client, start, self.request, self.config.keys, replaces)

    def _finish(
        self,
        client: sync.Client,
        may_execute: Event,
        start: Start,
        workflow_id: str,
        failed: FailedRun | None = None,
    ) -> FinishedCall:
        """Continue the last run with this id. If its outcome was delivered, retry the ``failed``
        run, or else start a new one.

        A run can end without its caller, just before a crash. Starting it again would repeat its
        steps, so a variable records the last delivered run.
        """

        def begin() -> sync.WorkflowHandle[Any]:
            if failed and not is_awaited(client, workflow_id):
                fork = retry(client, failed, workflow_id, self.request.version)
                if fork is not None:
                    return fork
            # With "attach", this returns the last run even if it has ended.
            policy = self.if_running
            handle = start(client, id=workflow_id, if_running=policy, if_closed=policy)
            if is_delivered(client, workflow_id, handle.run_id):
                return start(client, id=workflow_id, if_closed="replace")
            return handle

        ended = self._execute(client, may_execute, workflow_id, begin)
        return FinishedCall(
            self.request.name, without_context(self.request.arguments), workflow_id, ended
        )

    def _execute(
        self,
        client: sync.Client,
        may_execute: Event,
        workflow_id: str,
        begin: Callable[[], sync.WorkflowHandle[Any]],
    ) -> Ended:
        """Set the runs of other calls aside, start or attach to this call's, and wait for it."""
        others = OtherRuns(client, workflow_id)
        if discarded := others.set_aside():
            forget(client, discarded, is_claimed=discarded == workflow_id)
        # A run that is replaced must execute nothing first. Otherwise a new run need not wait.
        if self.if_running != "replace":
            may_execute.set()
        handle = begin()
        may_execute.set()
        ended = _wait(client, handle, others, self._choice, self.config.data)
        others.finish()
        return ended

    @contextmanager
    def _node(self) -> Iterator[tuple[sync.Client, Event]]:
        """Run a temporary node. Yield its client, and the event that lets it execute runs."""
        may_execute = Event()
        node = sync.Node(self.app, evolve(self.config, may_execute=may_execute.is_set))
        with ExitStack() as stack:
            log_filter = _LogFilter()
            _LOGGER.addFilter(log_filter)
            stack.callback(_LOGGER.removeFilter, log_filter)
            try:
                client = stack.enter_context(node).client
            except StorageRefused as error:
                if not isinstance(error.__cause__, Locked):
                    raise
                raise StorageRefused(
                    f"another fa.run call or node is using {self.config.data}: wait until it has"
                    " finished, or give each call its own directory with data=..."
                ) from None
            yield client, may_execute


class _LogFilter(logging.Filter):
    """Adapts the log of a node to somebody who is watching a script."""

    def __init__(self) -> None:
        super().__init__()
        self._shown: Final[set[tuple[str, ...]]] = set()

    def filter(self, record: logging.LogRecord) -> bool:
        """Show the traceback of a step that is retried only once, together with advice. Drop the
        warning that log time has jumped, which it does whenever a script is run again.
        """
        event = getattr(record, "event", None)
        if isinstance(event, StepsCutOff):
            return False  # its advice names settings that a script does not have
        if isinstance(event, AttemptFailed) and event.retry_seconds is not None:
            failure = (event.run_id, event.step, event.error.partition(":")[0])
            shown = "" if failure in self._shown else f"{event.traceback.rstrip()}\n{_RETRY_ADVICE}"
            record.msg = event_text(evolve(event, traceback=shown))
            self._shown.add(failure)
        return not isinstance(event, LogTimeLeapt)


def _check_caller() -> None:
    if inside():
        raise WorkflowMisuse(
            "fa.run does not work inside a workflow: use await fa.execute_child(...)"
        )
    # multiprocessing sets this private flag while a new child process imports the main module.
    if getattr(multiprocessing.current_process(), "_inheriting", False):
        raise WorkflowMisuse(
            "a worker process is importing this script, and must not run the workflow again: call"
            ' fa.run under if __name__ == "__main__":'
        )


def default_directory(kind: str, file: Path | None) -> Path:
    """A data directory for this file alone, since two files may use the same workflow names."""
    name = "interactive"
    if file:
        script = file.resolve()
        here = Path.cwd().resolve()
        name = script.name
        if script.parent != here:
            name += f"-{short_digest(os.fsencode(os.path.relpath(script, here)))}"
    with suppress(OSError):  # it exists already, or the node reports why it cannot be created
        _FOLDER.mkdir()
        (_FOLDER / ".gitignore").write_text("*\n")
    return (_FOLDER / kind / name).absolute()


def _wait(
    client: sync.Client,
    handle: sync.WorkflowHandle[Any],
    others: OtherRuns,
    choice: str,
    directory: Path,
) -> Ended:
    """Wait for the end of the run. Nobody else would resume a parked run on this node, so try that
    once, in case the code has been fixed, and raise if the run is parked again. ``choice`` answers
    the question of a run that was parked before this call.
    """
    resumed: set[str] = set()
    while True:
        with suppress(DeadlineExceeded):
            return handle.wait(_CHECK_SECONDS)
        if not (others.are_paused or client.list(status=RunStatus.PARKED, limit=1).runs):
            continue
        awaited = list(_awaited_by(client, handle.id))
        others.resume_needed(awaited)
        others.check_slots(awaited)
        for view in (each for each in awaited if each.status is RunStatus.PARKED):
            has_asked = bool(doubtful_call(view.reason))
            was_parked = view.run_id in others.were_parked
            if view.run_id in resumed or (has_asked and not was_parked):
                raise _parking_error(view, handle.id, directory)
            resumed.add(view.run_id)
            parked = client.get_handle(view.workflow_id, view.run_id)
            decision, _, scope = choice.partition("-")
            if has_asked and decision in _answers_to(view.reason):
                parked.decide(decision, remaining=bool(scope))
            else:
                parked.resume()


def _answers_to(question: str) -> tuple[Choice, ...]:
    """The choices that a parked run accepts."""
    if is_confirmation(question):
        return ("reuse",)
    return ("reuse", "rerun") if offers_reuse(question) else ("rerun",)


def _parking_error(
    view: RunView, call_id: str, directory: Path
) -> KeyMissing | DeterminismViolation:
    message = f"run {view.workflow_id!r} cannot continue: {view.reason}"
    if key_id := missing_key_of(view.reason):
        return KeyMissing(message, key_id)
    if doubtful_call(view.reason):
        answers = " or ".join(f"{VARIABLE}={choice}" for choice in _answers_to(view.reason))
        return DeterminismViolation(
            f"{message}\nTo answer, execute the script again with {answers}."
            f" {advice_to_discard(call_id)}"
        )
    advice = "If you have changed the code since the run started, restore it to finish the run"
    return DeterminismViolation(
        f'{message}\n{advice}. To start over instead, pass if_running="replace" to fa.run once, or'
        f" delete {directory}"
    )


def _awaited_by(client: sync.Client, workflow_id: str) -> Iterator[RunView]:
    """A run, and the children, actors and other runs that it is waiting for."""
    waiting = [workflow_id]
    seen = {workflow_id}
    while waiting:
        try:
            view = client.get_handle(waiting.pop()).describe()
        except NotFound:  # a child that is being started
            continue
        yield view
        family = view.family
        others = {child.workflow_id for child in family.children if child.pending}
        others |= {message.target for message in (*family.messages, *family.awaited)}
        waiting += sorted(others - seen)
        seen |= others
