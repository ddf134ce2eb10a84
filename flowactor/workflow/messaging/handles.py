"""``RunHandle``: another run, as workflow code sees it.

A call sends a message through the run's outbox. ``sender`` checks that the caller may send, and
returns its scheduler and task. ``answer_to`` waits until the message is accepted, and ``reply_to``
until its result arrives. ``error_sources`` reads the seemingly unused variable ``_failed_call``
from tracebacks, to find the call behind an error.
"""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, Generic, TypeVar, TypeVarTuple, overload

from flowactor.codec.old_wording import worded
from flowactor.codec.truncation import shortened
from flowactor.errors import (
    InvalidInput,
    RunError,
    WorkflowCancelled,
    WorkflowFailed,
    WorkflowMisuse,
    WorkflowTerminated,
    WorkflowTimedOut,
)
from flowactor.levels import CHECKED_SIGNALS, CLEANUP_RUNS
from flowactor.limits import TEXT_BYTES_MAX
from flowactor.machine.commands import AnswerUpdate
from flowactor.machine.events import ReplyReceived
from flowactor.machine.messages.kinds import (
    AwaitEnd,
    SendCancel,
    SendSignal,
    SendTerminate,
    SendUpdate,
)
from flowactor.machine.replies import Rejected, RunStatus
from flowactor.workflow.cleanup import CleanupCall
from flowactor.workflow.definition import HandlerKind, definition_of
from flowactor.workflow.engine.context import current, inside
from flowactor.workflow.engine.errors.failures import summary
from flowactor.workflow.engine.outgoing import SentMessage
from flowactor.workflow.engine.readings import (
    recorded_error,
    recorded_result,
)
from flowactor.workflow.engine.run_level import has_level
from flowactor.workflow.guards.awaits import must_await, refuse_await
from flowactor.workflow.messaging import updates
from flowactor.workflow.messaging.messages import answer_to, encoded_call, reply_to, send, sender
from flowactor.workflow.messaging.queries import query_run
from flowactor.workflow.names import checked_name, checked_signal_id
from flowactor.workflow.starting.keywords import check_handler_keywords
from flowactor.workflow.steps.calls import IS_UNDOING
from flowactor.workflow.steps.stopped_calls import StoppedChild
from flowactor.workflow.steps.stopped_wait import wait_for_child

R = TypeVar("R")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")

_ENDS: Final[dict[RunStatus, tuple[type[RunError], str]]] = {
    RunStatus.FAILED: (WorkflowFailed, "failed"),
    RunStatus.CANCELLED: (WorkflowCancelled, "was cancelled"),
    RunStatus.TERMINATED: (WorkflowTerminated, "was terminated"),
    RunStatus.TIMED_OUT: (WorkflowTimedOut, "timed out"),
}


class RunHandle(Generic[R]):
    """A handle that workflow code uses to talk to another run.

    Every call except ``query`` sends a message that the other run receives exactly once, after all
    earlier messages from this run. Cancelling a call stops the wait, but a message that was already
    sent is still delivered.

    Attributes:
        id: the workflow id.
        run_id: the run id. If it is empty, the handle refers to the workflow id's current run.
    """

    def __init__(
        self,
        workflow_id: str,
        run_id: str,
        result_type: Any,
        start: SentMessage | None = None,
        *,
        keeps_type: bool = False,
        cancel_timeout_ns: int = 0,
    ) -> None:
        self.id: Final = workflow_id
        self.run_id: Final = run_id
        self._to: Final = (workflow_id, run_id)
        self._result_type: Final = result_type
        self._keeps_type: Final = keeps_type
        # The message that started this child, if its reply brings the outcome. Without it,
        # ``result`` must ask for the outcome.
        self._start: Final = start
        self._cancel_timeout_ns: Final = cancel_timeout_ns

    def __repr__(self) -> str:
        return f"<RunHandle {self.id!r} run {self.run_id or 'current'}>"

    @overload
    async def signal(
        self,
        signal: Callable[[Any, *Ts], Coroutine[Any, Any, None] | None],
        /,
        *args: *Ts,
        id: str | None = None,
    ) -> None: ...
    @overload
    async def signal(self, signal: str, /, *args: object, id: str | None = None) -> None: ...
    @must_await  # type: ignore[misc]  # mypy compares *Ts with *Any argument by argument
    async def signal(self, signal: Any, /, *args: Any, id: str | None = None) -> None:  # noqa: A002
        """Send a signal, given as a method or by name. Returns when it is in the run's inbox.

        Each call is delivered once, even without an ``id``. Pass an ``id`` if several runs, or a
        run and a client, may send the same signal: within 4 days, only the first one is
        delivered.

        Raises:
            InvalidInput: the arguments do not fit the handler that the run's version has.
            NotFound: the run does not exist, or its version has no such signal.
            AlreadyClosed: the run has ended.
            AlreadyExists: the ``id`` was used for a signal with another name.
            Overloaded: the run's inbox stayed full for a minute.
        """
        async with CleanupCall("signal"):
            await sender("signal")
            call = encoded_call(HandlerKind.SIGNAL, signal, args)
            check_handler_keywords(HandlerKind.SIGNAL, signal, args, id=id)
            signal_id = checked_signal_id(id)
            is_checked = has_level(CHECKED_SIGNALS)
            message = SendSignal(call.name, call.arguments, id=signal_id, is_checked=is_checked)
            await answer_to(await send(self._to, message, call.signature))

    @overload
    async def update(
        self,
        update: Callable[[Any, *Ts], Coroutine[Any, Any, T]],
        /,
        *args: *Ts,
        id: str | None = None,
    ) -> T: ...
    @overload
    async def update(
        self, update: Callable[[Any, *Ts], T], /, *args: *Ts, id: str | None = None
    ) -> T: ...
    @overload
    async def update(self, update: str, /, *args: object, id: str | None = None) -> Any: ...
    @must_await  # type: ignore[misc]  # as for signal
    async def update(self, update: Any, /, *args: Any, id: str | None = None) -> Any:  # noqa: A002
        """Call an update and wait for its result. Calls with the same ``id``, from any run or
        client, take effect only once. This method can also raise the same errors as ``signal``.

        Raises:
            UpdateFailed: the validator or the handler raised an exception (available as
                ``__cause__``), or the run ended before the handler finished.
            AlreadyExists: the ``id`` was used for another update, or with other arguments.
        """
        return await call_handler(self._to, HandlerKind.UPDATE, update, args, id)

    @overload
    async def query(self, query: Callable[[Any, *Ts], T], /, *args: *Ts) -> T: ...
    @overload
    async def query(self, query: str, /, *args: object) -> Any: ...
    @must_await  # type: ignore[misc]  # as for signal
    async def query(self, query: Any, /, *args: Any) -> Any:
        """Call a query of an open or closed run, given as a method or by name.

        The answer is recorded in this run's history like the result of a step, so a replay gets the
        same answer. It reflects every signal and update that this run has awaited. While the other
        run cannot be reached, the call waits; limit that with ``fa.fail_after``.

        Raises:
            InvalidInput: an argument has the wrong type; the message contains its path.
            NotFound: the run does not exist, or has no such query.
            QueryFailed: the query raised an error.
            DeterminismViolation: the other run's code does not match its history.
        """
        return await query_run(self._to, query, args)

    @must_await
    async def cancel(self, reason: str = "") -> bool:
        """Request cancellation of the run. Returns False if cancellation was already requested.

        Raises:
            NotFound, AlreadyClosed: the run does not exist, or has ended.
        """
        async with CleanupCall("cancel"):
            answer = await answer_to(await send(self._to, SendCancel(_checked(reason))))
        if self._start is not None and IS_UNDOING.get() and has_level(CLEANUP_RUNS):
            # The saga's next compensation must not overtake the child.
            due_ns = current("cancel").now_ns + self._cancel_timeout_ns
            await wait_for_child(StoppedChild(self.id, self._start, due_ns))
        return answer.changed

    @must_await
    async def terminate(self, reason: str = "") -> bool:
        """End the run without running any more of its code. Raises the same errors as
        ``cancel``.
        """
        async with CleanupCall("terminate"):
            return (await answer_to(await send(self._to, SendTerminate(_checked(reason))))).changed

    @must_await
    async def result(self) -> R:
        """Wait for the run to finish and return its result. Cancelling the wait does not affect the
        run.

        Raises:
            WorkflowFailed, WorkflowCancelled, WorkflowTerminated, WorkflowTimedOut: the run ended
                without a result. The error's ``workflow_id`` identifies the run, and ``__cause__``
                is the exception that the run raised.
            NotFound: the run does not exist.
        """
        async with CleanupCall("result"):
            return await self._result()

    async def _result(self) -> R:
        scheduler, _ = await sender("result")
        if self.id == scheduler.info.workflow_id:
            raise WorkflowMisuse(f"{self.id!r} waits for its own result, so it could never end")
        # Reuse a pending request, so that a loop that waits with a timeout sends only one message.
        ends = scheduler.outbox.ends
        sent = self._start or ends.get(self._to)
        if sent is None or isinstance(sent.answer, Rejected):
            # This replaces requests with a lower ``era``, such as those before continue-as-new.
            sent = ends[self._to] = await send(self._to, AwaitEnd(scheduler.era), has_reply=True)
        try:
            result: R = result_of(await reply_to(sent), self._result_type, self._keeps_type)
        finally:
            if sent.reply is not None or isinstance(sent.answer, Rejected):
                ends.pop(self._to, None)
        return result


async def call_handler(
    to: tuple[str, str], kind: HandlerKind, handler: Any, args: tuple[Any, ...], call_id: str | None
) -> Any:
    """Send an update to (workflow id, run id), or a query to an actor, and return its result."""
    async with CleanupCall(kind.value):
        return await _call_handler(to, kind, handler, args, call_id)


async def _call_handler(
    to: tuple[str, str], kind: HandlerKind, handler: Any, args: tuple[Any, ...], call_id: str | None
) -> Any:
    scheduler, _ = await sender(kind.value)
    workflow_id, _ = to
    if workflow_id == scheduler.info.workflow_id:
        scheduler.check_not_actor(
            "waiting for a message to itself", "call the method, or fa.remind"
        )
    call = encoded_call(kind, handler, args)
    check_handler_keywords(kind, handler, args, id=call_id)
    given = "" if call_id is None else checked_name(call_id, "call (its id)")
    message = SendUpdate(call.name, call.arguments, given)
    reply = await reply_to(await send(to, message, call.signature, has_reply=True))
    end = reply.outcome
    if end.failure is not None:
        _failed_call = reply.key  # for ``error_sources``
    answer = AnswerUpdate(given, end.result, end.failure, end.refused)
    return updates.result_of(answer, call.name, call.returns, keeps_type=call.signature is not None)


def _checked(reason: object) -> str:
    if not isinstance(reason, str):
        raise InvalidInput(f"reason is {reason!r:.80}, {worded('but it must be a string')}")
    return shortened(reason, TEXT_BYTES_MAX)


def result_of(end: ReplyReceived, result_type: Any, keeps_type: bool) -> Any:
    """Return the result of another run, or raise how it ended. ``keeps_type`` is true if
    ``result_type`` comes from that run's own workflow. The value then keeps its stored class even
    if the hint no longer names it.
    """
    outcome = end.outcome
    name = f"run {end.workflow_id!r}"
    if outcome.status is RunStatus.COMPLETED:
        where = f"result of {name}"
        return recorded_result(outcome.result, result_type, where, keeps_type=keeps_type)
    kind, verb = _ENDS[outcome.status]
    why = outcome.reason if outcome.failure is None else summary(outcome.failure)
    error = kind(f"{name} {verb}: {why}" if why else f"{name} {verb}")
    error.workflow_id = end.workflow_id
    _failed_call = end.key  # for ``error_sources``
    raise error from None if outcome.failure is None else recorded_error(outcome.failure)


@overload
def get_handle(id: str, *, run_id: str = "") -> RunHandle[Any]: ...
@overload
def get_handle(
    id: str, *, run_id: str = "", workflow: Callable[..., Awaitable[R]]
) -> RunHandle[R]: ...
def get_handle(id: str, *, run_id: str = "", workflow: Any = None) -> RunHandle[Any]:  # noqa: A002
    """Return a handle to another run, for use in workflow code. This does not send a message. Pass
    ``workflow``, such as ``ProcessOrder.run``, to get a typed result.

    Raises:
        InvalidInput: ``id`` is not a string, or ``workflow`` is not a workflow.
    """
    if not inside():
        raise WorkflowMisuse("fa.get_handle works only in workflow code: use client.get_handle")
    returns = Any if workflow is None else definition_of(workflow).run.returns
    run_id = checked_name(run_id, "run") if run_id else ""
    handle: RunHandle[Any] = RunHandle(
        checked_name(id, "run (its id)"), run_id, returns, keeps_type=workflow is not None
    )
    refuse_await("fa.get_handle")
    return handle
