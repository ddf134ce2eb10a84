"""``run``: runs one workflow from a script, on a temporary node that needs no configuration.

An outcome is *delivered* when ``run`` hands it to the script. From the start of a call until then,
its workflow id is *awaited*. For example, a script is killed during ``fa.run(greet, "Ada")``. Its
next execution computes the same id, finds it awaited, and continues the run. After the delivery,
the same call starts a new run.

Each main script has its own data directory under ``.flowactor/scripts/``. The workflow id is the
workflow type and a digest of the arguments. A cluster variable records the last run whose outcome a
call has delivered, and only that run is replaced by a new one. Another variable lists the ids that
await delivery. If a call's own id is not among them, it tries to start under each of these ids, so
the node decides whether the input is the same.

The script's journal (``script_journal``) remembers the outcomes of the calls that have finished,
and which interrupted run belongs to which context. Calls that differ only in their context then get
different ids.

**Why.** After a crash, a script must find its unfinished run without being given an id. With one
directory for all scripts, two workflows named ``main`` would collide. With one for each call,
actors would lose their state. Replacing every finished run would repeat an interrupted run that
finished while the node was serving an earlier call.

**Costs.** A script can make only one call at a time, unless it passes ``data=``. Renaming the
script, or running it from another directory, starts over. Whether a process is a script is
inferred; when in doubt, a call starts a new run.

**What a change must preserve.** A crash may come between any two of these steps, so their order
matters: list the id as awaited, record it in the journal, start the run, store its outcome in the
journal, mark the run as delivered, and remove the id from the list. The format of ids and the names
of the variables are stored, so changing them would repeat interrupted runs. See
``tests/processes/test_script.py``.
"""

import hashlib
import hmac
import logging
import multiprocessing
import os
import re
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal, TypeVar, TypeVarTuple, Unpack, overload

from attrs import evolve, frozen

from flowactor import sync
from flowactor.client import Call, call
from flowactor.client.calls.results import outcome
from flowactor.client.connection.system import SystemEntropy
from flowactor.codec.payloads.context_envelope import context_of, without_context
from flowactor.codec.sealing import Sealer, missing_key_of
from flowactor.errors import (
    AlreadyExists,
    DeadlineExceeded,
    DeterminismViolation,
    InvalidInput,
    KeyMissing,
    NotFound,
    StorageRefused,
    UnsealError,
    WorkflowMisuse,
)
from flowactor.machine.replies import RunStatus
from flowactor.node_config import NodeConfig
from flowactor.observability.event_log import event_text
from flowactor.observability.events import AttemptFailed, LogTimeLeapt, StepsCutOff
from flowactor.protocol.requests import Ended
from flowactor.protocol.run_views import RunView
from flowactor.script_journal.entries import FinishedCall
from flowactor.script_journal.journal import ScriptJournal, journal_in
from flowactor.script_journal.matching import differing_names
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
_AWAITED: Final = "flowactor.run/awaited"
_CALLERS: Final = "flowactor.run/callers"
"""The context and the command line with which each awaited run was started."""
_COMMAND: Final = ""
"""The key of the command line there. No name in a context is empty."""
# Matches the end of a default workflow id, which ``_digest`` produces.
_HASH: Final = "-[0-9a-f]{16}"
_RETRY_ADVICE: Final = (
    "The step will be retried, by default until it succeeds. To stop the retries, press Ctrl-C, fix"
    " the step, and run the script again: it continues with this step. To let the step fail"
    " instead, use @fa.step(retry=fa.RetryPolicy(maximum_attempts=3)), or raise"
    " fa.NonRetryableError."
)
_Start = Callable[..., sync.WorkflowHandle[Any]]
"""Starts the workflow of a call. It takes a client, and further options of ``Client.start``."""

_STOPS_AT_RUN: Final = ContextVar("stops at run", default=False)

_DRAIN_SECONDS: Final = 5.0
"""How long a finished call waits for the steps of interrupted runs that its node has resumed. A
step that is cut off runs again.
"""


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

    The call starts a node, blocks until the run ends, and stops the node. In async code, use
    ``await asyncio.to_thread(fa.run, ...)``. A service should keep a ``Node`` open instead.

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
            changed. The run is kept, and continues when you restore the code. Or an earlier
            execution had a failed call, and this call may repeat its finished work.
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
    check_keywords(workflow, args, named, may_refuse=options.keys() <= RunOptions.__optional_keys__)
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
    )
    script_call = _ScriptCall(app, config, request, if_running)
    journal = journal_in(directory)
    start = partial(_start, request)
    try:
        with _noting_interruption(journal):
            if id is None:
                # A single step can declare whether to run again after a failed call is repaired.
                declared = getattr(workflow, "after_repair", None)
                ended = script_call.run_or_continue(start, definition.run, journal, declared)
            else:
                ended = script_call.run_once(start, id)
    except KeyboardInterrupt as interrupt:
        interrupt.add_note("The workflow's progress is saved. Run it again to continue.")
        raise interrupt.with_traceback(None) from None  # where it was waiting does not matter
    return outcome(ended, request.result_type)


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
        raise
    journal.is_in_call = False


@frozen
class _ScriptCall:
    """One call of ``run``."""

    app: App
    config: NodeConfig
    request: Call
    if_running: str

    def run_once(self, start: _Start, workflow_id: str) -> Ended:
        """Get the outcome of the run with this id, which is started if necessary."""
        policy = self.if_running if self.if_running == "replace" else None
        with self._node() as client:
            return _wait(client, start(client, id=workflow_id, if_running=policy), self.config.data)

    def run_or_continue(
        self,
        start: _Start,
        signature: Signature,
        journal: ScriptJournal | None,
        declared: AfterRepair | None,
    ) -> Ended:
        """Get the outcome from the journal, or else from an interrupted run or a new one."""
        if journal is None:
            with self._node() as client:
                workflow_id = self._claim(client, start)
                return _deliver(client, self._finish(client, start, workflow_id))
        keys = None if self.config.keys is None else Keys(read_ring(self.config.keys))
        sealer = Sealer(keys, compress=self.config.compress, token_hex=SystemEntropy().token_hex)
        reuses = self.if_running != "replace"
        begun = journal.begin(self.request, signature, sealer, reuses=reuses, declared=declared)
        finished = begun.finished
        # A stored outcome needs a node only if the script was killed before its delivery.
        if finished is None or not journal.is_delivered(finished):
            with self._node() as client:
                if finished is None:
                    own_id = begun.match.workflow_id
                    foreign_ids = begun.foreign_ids
                    workflow_id = self._claim(client, start, journal.command, own_id, foreign_ids)
                    journal.claimed(begun, workflow_id)
                    finished = self._finish(client, start, workflow_id)
                    # Store the outcome before the delivery, or a crash in between would repeat the
                    # run.
                    journal.finished(begun, finished)
                journal.delivered(_deliver(client, finished).run_id)
        return finished.ended

    def _claim(
        self,
        client: sync.Client,
        start: _Start,
        command: str = "",
        own_id: str = "",
        foreign_ids: frozenset[str] = frozenset(),
    ) -> str:
        """Choose the workflow id, and warn if it belongs to another caller's interrupted run."""
        awaited = _awaited_ids(client)
        # The journal knows interrupted runs: ``own_id`` is this call's, and ``foreign_ids`` are
        # those that it must not continue. The loop rehashes the id until it avoids them.
        workflow_id = (
            own_id if own_id in awaited else _default_id(client, self.request, self.config.keys)
        )
        while workflow_id in foreign_ids and workflow_id != own_id:
            workflow_id = f"{workflow_id.rpartition('-')[0]}-{_digest(workflow_id.encode())}"
        if workflow_id not in awaited:
            workflow_id = _claim_id(client, start, workflow_id, awaited, foreign_ids)
        self._record_caller(client, workflow_id, command, awaited)
        return workflow_id

    def _record_caller(
        self, client: sync.Client, workflow_id: str, command: str, awaited: list[str]
    ) -> None:
        """Store the context and the command line with which a run starts. If the run is
        being continued instead, warn if they differ from the stored ones.
        """
        variable = client.variable(_CALLERS, dict[str, dict[str, str]])
        callers = {x: each for x, each in (variable.read().value or {}).items() if x in awaited}
        caller = {**context_of(self.request.arguments), _COMMAND: command}
        if workflow_id not in callers or self.if_running == "replace":
            variable.set(callers | {workflow_id: caller})
        elif names := differing_names(callers[workflow_id], caller):
            _LOGGER.warning(
                "fa.run continues run %r, which was started with %s. If that selects other data,"
                " such as another tenant's, the outcome is wrong: pass the value as an argument, or"
                " put it into id=",
                workflow_id,
                " and ".join(
                    f"another value of {x!r} in fa.context" if x else "another command line"
                    for x in names
                ),
            )

    def _finish(self, client: sync.Client, start: _Start, workflow_id: str) -> FinishedCall:
        """Continue the last run with this id, or start a new one if its outcome was delivered.

        A run can end without its caller: just before a crash, or while the node serves another
        call. Starting it again would repeat its steps, so a variable records the last delivered
        run.
        """
        # With "attach", this returns the last run even if it has ended.
        handle = start(
            client, id=workflow_id, if_running=self.if_running, if_closed=self.if_running
        )
        # If that run was already delivered, this call is a new one, and needs a new run.
        if handle.run_id == _delivered(client, workflow_id).read().value:
            handle = start(client, id=workflow_id, if_closed="replace")
        ended = _wait(client, handle, self.config.data)
        return FinishedCall(
            self.request.name, without_context(self.request.arguments), workflow_id, ended
        )

    @contextmanager
    def _node(self) -> Iterator[sync.Client]:
        """Run a temporary node, and yield its client."""
        node = sync.Node(self.app, self.config)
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
            yield client
            if client.variable(_AWAITED, list[str]).read().value:
                # The node has also resumed other interrupted runs. Let their steps finish.
                with suppress(DeadlineExceeded):
                    node.drain(_DRAIN_SECONDS)


def _default_id(client: sync.Client, request: Call, keys: Path | None) -> str:
    """The workflow's name and a hash of its arguments. Ids are stored in plain text, so with keys
    the hash is keyed. Otherwise anyone could use it to confirm a guess of the arguments.
    """
    prefix = f"{request.name:.200}-"
    arguments = without_context(request.arguments)
    plain = prefix + _digest(arguments)
    if keys is None:
        return plain
    with suppress(NotFound):
        return client.get_handle(plain).describe().workflow_id  # it began before the keys existed
    return prefix + _digest(hmac.digest(read_ring(keys).hmac_key, arguments, "sha256"))


def _claim_id(
    client: sync.Client,
    start: _Start,
    workflow_id: str,
    awaited: list[str],
    foreign_ids: frozenset[str],
) -> str:
    """The id of an interrupted call with this input, or else ``workflow_id``, now awaited.

    The same input can have other bytes, and so another hash. Only a start can tell: it attaches to
    a run with the same input, and raises ``AlreadyExists`` otherwise.
    """
    prefix = workflow_id.rpartition("-")[0]
    others = [x for x in awaited if x.rpartition("-")[0] == prefix and _is_awaited(client, x)]
    for other in others:
        if other not in foreign_ids:
            with suppress(AlreadyExists, UnsealError):
                return start(client, id=other).id
    for other in others:
        # An argument that differs each time, such as a timestamp, would otherwise go unnoticed.
        if client.get_handle(other).describe().status is RunStatus.RUNNING:
            _LOGGER.warning(
                "run %r was interrupted earlier and has different arguments or another context. It"
                " continues in the background while %r runs",
                other,
                workflow_id,
            )
    client.variable(_AWAITED, list[str]).set([*awaited, workflow_id])
    return workflow_id


def _deliver(client: sync.Client, finished: FinishedCall) -> Ended:
    """Record that a call has its outcome, so that the next one starts a new run."""
    workflow_id = finished.workflow_id
    _delivered(client, workflow_id).set(finished.ended.run_id)
    client.variable(_AWAITED, list[str]).set([x for x in _awaited_ids(client) if x != workflow_id])
    return finished.ended


def _delivered(client: sync.Client, workflow_id: str) -> sync.ClusterVariable[str]:
    """The variable with the id of the last run that was delivered under this workflow id."""
    return client.variable(f"flowactor.run/{_digest(workflow_id.encode())}", str)


def _awaited_ids(client: sync.Client) -> list[str]:
    """The ids of the calls that have no outcome yet. Versions up to 0.3 did not list them."""
    listed = client.variable(_AWAITED, list[str]).read().value
    if listed is not None:
        return listed
    types = {run.workflow_id: run.workflow_type for run in client.select(actors=False)}
    default_ids = (
        workflow_id
        for workflow_id, name in types.items()
        if re.fullmatch(re.escape(name[:200]) + _HASH, workflow_id)  # see ``_default_id``
    )
    return [workflow_id for workflow_id in default_ids if _is_awaited(client, workflow_id)]


def _is_awaited(client: sync.Client, workflow_id: str) -> bool:
    """True if a run has this id, and its outcome has not been delivered."""
    try:
        run_id = client.get_handle(workflow_id).describe().run_id
    except NotFound:
        return False
    return run_id != _delivered(client, workflow_id).read().value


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


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]


def default_directory(kind: str, file: Path | None) -> Path:
    """A data directory for this file alone, since two files may use the same workflow names."""
    name = "interactive"
    if file:
        script = file.resolve()
        here = Path.cwd().resolve()
        name = script.name
        if script.parent != here:
            name += f"-{_digest(os.fsencode(os.path.relpath(script, here)))}"
    with suppress(OSError):  # it exists already, or the node reports why it cannot be created
        _FOLDER.mkdir()
        (_FOLDER / ".gitignore").write_text("*\n")
    return (_FOLDER / kind / name).absolute()


def _wait(client: sync.Client, handle: sync.WorkflowHandle[Any], directory: Path) -> Ended:
    """Wait for the end of the run. Nobody else would resume a parked run on this node, so try that
    once, in case the code has been fixed, and raise if the run is parked again.
    """
    resumed: set[str] = set()
    while True:
        with suppress(DeadlineExceeded):
            return handle.wait(_CHECK_SECONDS)
        for view in _parked_runs(client, handle.id):
            if view.run_id in resumed:
                if key_id := missing_key_of(view.reason):
                    message = f"run {view.workflow_id!r} cannot continue: {view.reason}"
                    raise KeyMissing(message, key_id)
                raise DeterminismViolation(
                    f"run {view.workflow_id!r} cannot continue: {view.reason}\nIf you have changed"
                    " the code since the run started, restore it to finish the run. To start over"
                    f' instead, pass if_running="replace" to fa.run once, or delete {directory}'
                )
            resumed.add(view.run_id)
            client.get_handle(view.workflow_id, view.run_id).resume()


def _parked_runs(client: sync.Client, workflow_id: str) -> Iterator[RunView]:
    """The parked runs among a run and the children and actors that it is waiting for."""
    if not client.list(status=RunStatus.PARKED, limit=1).runs:
        return
    waiting = [workflow_id]
    seen = {workflow_id}
    while waiting:
        try:
            view = client.get_handle(waiting.pop()).describe()
        except NotFound:  # a child that is being started
            continue
        if view.status is RunStatus.PARKED:
            yield view
        family = view.family
        others = {child.workflow_id for child in family.children if child.pending}
        others |= {message.target for message in (*family.messages, *family.awaited)}
        waiting += sorted(others - seen)
        seen |= others
