"""Validates the updates of a run, runs their handlers and issues their answers.

An update's optional *validator* can refuse it by raising an error.

The owner runs an update's validator before writing to the log, because a refused update should
leave no trace. It runs it again right before the handler, because the run can change in between.
Only a refusal by the second check is recorded (``AnswerUpdate.refused``), and replays read it
instead of calling the validator.

A refusal by the first check is confirmed after a read barrier, which proves that the owner's state
is not stale.

If a previous attempt to send the update might still reach the log, the client records the refusal
under the update's id, and whichever arrives first wins. A caller therefore never sees a refusal for
an update that takes effect.

When ``run`` has returned, a handler may finish its work: it continues while it is in a step, or
waits for a lock. It is cancelled as soon as it waits for anything else, because a long poll could
keep the run open forever. So could a stream of new updates, which therefore fail from then on.

``UPDATES`` is the feature level that introduced updates. Results are encoded at that level, and
``Interpreter.reread`` must use the same one when a replay compares them.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from typing import Any, Final

from flowactor._support.lazy_annotations import read_signature
from flowactor.codec import records
from flowactor.codec.payloads import api as payloads
from flowactor.errors import (
    AlreadyClosed,
    InvalidInput,
    NotFound,
    WorkflowCancelled,
    WorkflowMisuse,
)
from flowactor.levels import FINISHED_UPDATES, UPDATES
from flowactor.machine.commands import AnswerUpdate, Command
from flowactor.machine.events import UpdateReceived
from flowactor.machine.failures import Failure
from flowactor.workflow.cancellation import Cancelled
from flowactor.workflow.contexts import receiving
from flowactor.workflow.definition import HandlerDefinition, WorkflowDefinition
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.context import is_ctrl_c
from flowactor.workflow.engine.errors.failures import encode_failure, without_traceback
from flowactor.workflow.engine.read_only import read_only_view
from flowactor.workflow.engine.readings import (
    park,
    recorded_arguments,
)
from flowactor.workflow.engine.run_tasks import RunTasks
from flowactor.workflow.engine.scheduler import Scheduler
from flowactor.workflow.engine.tasks import CancelStatus, Task, Wait
from flowactor.workflow.guards import foreign_awaits

Refusals = Mapping[str, AnswerUpdate]
"""The refused updates of a recorded activation, by id."""

_RUN_ENDED: Final = "the run has ended before the update's handler"
_TRACEBACK_BYTES: Final = 2048


def refusals_in(commands: Sequence[Command]) -> Refusals:
    """The refusals among recorded commands."""
    return {each.id: each for each in commands if isinstance(each, AnswerUpdate) and each.refused}


def refusal_of(
    scheduler: Scheduler,
    instance: Any,
    handler: HandlerDefinition,
    arguments: bytes,
    *,
    copies: bool = True,
) -> Failure | None:
    """Call the validator of an update, if it has one, and return its error.

    The validator gets a view that protects ``instance`` from changes. With ``copies=False`` it gets
    ``instance`` itself, which is safe only if the caller then discards that object.
    """
    if not handler.validators:
        return None
    (validator,) = handler.validators
    caller = f"the validator of {handler.name}"
    try:
        args, kwargs = handler.signature.decode(arguments)
        if handler.signature.defaults:
            # The validator gets the handler's defaults. None takes the place of ``self``.
            bound = read_signature(handler.function).bind(None, *args, **kwargs)
            bound.apply_defaults()
            args = bound.args[1:]
            kwargs = bound.kwargs
        seen = read_only_view(instance, caller) if copies else nullcontext(instance)
        with receiving(scheduler, arguments), seen as view:
            verdict = scheduler.read_only(caller, lambda: validator(view, *args, **kwargs))
    except BaseException as error:
        if is_ctrl_c(error):
            raise
        return encode_failure(foreign_awaits.translated(error, UPDATES), level=UPDATES)
    if verdict is False:
        return encode_failure(WorkflowMisuse(f"{caller} returned False: raise an error to refuse"))
    return None


class RunUpdates:
    """The parent of the tasks of a run's update handlers."""

    def __init__(
        self, definition: WorkflowDefinition, scheduler: Scheduler, root: RunTasks
    ) -> None:
        self._definition: Final = definition
        self._scheduler: Final = scheduler
        self._root: Final = root
        # In older runs, all handlers share one scope, and are cancelled together.
        is_old = scheduler.level < FINISHED_UPDATES
        self._shared_scope: Final = CancelStatus(scheduler.root) if is_old else None
        # The update id and the definition of each async handler in progress.
        self._running: Final[dict[Task, tuple[str, HandlerDefinition]]] = {}
        # The scopes of the handlers that the run's end may cancel. It waits for the others.
        self._scopes: Final[dict[Task, CancelStatus]] = {}
        self._is_closing = False  # these handlers have been all that keeps the run open

    def deliver(self, instance: Any, event: UpdateReceived, recorded: Refusals | None) -> None:
        """Reject an update or call its handler. In a replay, ``recorded`` decides instead of the
        validator.
        """
        if recorded is not None and event.id in recorded:
            self._emit(recorded[event.id])
            return
        if self._is_closing:
            failure = encode_failure(AlreadyClosed(_RUN_ENDED), level=UPDATES)
            self._emit(AnswerUpdate(event.id, failure=failure, name=event.name))
            return
        try:
            handler = self._definition.update_named(event.name)
            args, kwargs = recorded_arguments(
                self._scheduler, event.name, handler.signature, event.arguments
            )
        except (NotFound, InvalidInput) as error:
            if recorded is not None:
                # The code no longer fits the history. ``park`` returns normally, but the activation
                # will be discarded, so the refusal below is never recorded.
                park(self._scheduler, f"the run has accepted the update {event.name!r}: {error}")
            self._refuse(event, encode_failure(error))
            return
        if recorded is None and handler.validators:
            in_copy = self._scheduler.context.copy().run
            if refusal := in_copy(refusal_of, self._scheduler, instance, handler, event.arguments):
                self._refuse(event, refusal)
                return
        # The handler gets the ``fa.context`` that its caller sent with the arguments.
        with receiving(self._scheduler, event.arguments):
            self._handle(instance, event, handler, args, kwargs)

    def _handle(
        self,
        instance: Any,
        event: UpdateReceived,
        handler: HandlerDefinition,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
    ) -> None:
        """Call the handler. Answer now if it is a plain function, or else start a task for it."""
        try:
            result = handler.call(self._definition.around, instance, args, kwargs)
        except Exception as error:  # noqa: BLE001  # user code: the caller gets its error
            self._answer(event.id, handler, None, foreign_awaits.translated(error, UPDATES))
            return
        if not handler.is_async:
            # The update fails if the handler has made a call that lacks its ``await``.
            self._answer(event.id, handler, result, self._scheduler.forgotten.error(result))
            return
        scope = self._scheduler.root
        if not handler.is_awaited:
            scope = self._shared_scope or CancelStatus(scope)
        site = call_sites.of_function(handler.function)
        task = self._root.start_handler(result, site, self, scope)
        self._running[task] = (event.id, handler)
        if not handler.is_awaited:
            self._scopes[task] = scope

    def child_finished(self, task: Task, value: Any, error: BaseException | None) -> None:
        """Answer an update when the task of its handler ends. The scheduler calls this."""
        update_id, handler = self._running.pop(task)
        scope = self._scopes.pop(task, None)
        if scope is not None and scope is not self._shared_scope:
            scope.close()
        if error is None and self._scheduler.late_changes:
            self._scheduler.late_changes.has_succeeded(task)
        if isinstance(error, BaseExceptionGroup):
            _, other_errors = error.split(Cancelled)
            error = other_errors or Cancelled()
        if isinstance(error, Cancelled):
            root = self._scheduler.root
            if root.called:  # the whole run was cancelled
                error = WorkflowCancelled(root.reason or "cancelled")
            elif self._scheduler.continuation:
                error = WorkflowCancelled("the run continued as new before the handler had ended")
            else:
                error = AlreadyClosed(_RUN_ENDED)
        self._answer(update_id, handler, value, error)
        # The error has gone to the update's caller, and must not fail the run.
        self._root.child_finished(task, None, None)

    def cancel_unfinished(self) -> bool:
        """If only handlers keep the run open, cancel those that it does not wait for. Call it when
        all tasks wait. Returns True if it has cancelled any.
        """
        if not self._scopes or not self._root.waits_only_for(len(self._scopes)):
            return False
        self._is_closing = self._shared_scope is None
        may_finish = self._is_closing and self._root.error is None
        handlers = self._idle_handlers() if may_finish else list(self._scopes)
        has_cancelled = False
        for task in handlers:
            scope = self._scopes[task]
            if self._scheduler.late_changes:
                self._scheduler.late_changes.cancelled(task)
            if not scope.called:
                scope.called = has_cancelled = True
                scope.reason = _RUN_ENDED
                self._scheduler.deliver_cancellation(scope)
        return has_cancelled

    def _idle_handlers(self) -> list[Task]:
        """The handlers that neither work, nor wait for a lock that may still be released."""
        depth = len(self._scheduler.root_path) + 1
        waits: dict[tuple[int, ...], list[Wait]] = defaultdict(list)  # including those of branches
        for task in self._scheduler.tasks:
            if task.wait is not None:
                waits[task.path[:depth]].append(task.wait)
        not_working = [
            task for task in self._scopes if not any(wait.is_work for wait in waits[task.path])
        ]
        idle = [task for task in not_working if not any(wait.is_turn for wait in waits[task.path])]
        is_stuck = not idle and len(not_working) == len(self._scopes)  # all wait for a lock
        return not_working if is_stuck else idle

    def _refuse(self, event: UpdateReceived, why: Failure) -> None:
        self._emit(AnswerUpdate(event.id, failure=why, refused=True, name=event.name))

    def _answer(
        self, update_id: str, handler: HandlerDefinition, value: Any, error: BaseException | None
    ) -> None:
        """Issue the answer. A result that cannot be encoded becomes a failure of the update."""
        result = b""
        where = f"result of update {handler.name}"
        if error is None:
            try:
                returns = handler.signature.returns
                result = payloads.encode_exact(value, returns, where, level=UPDATES)
            except InvalidInput as invalid:
                error = invalid
        failure = None if error is None else encode_failure(error, level=UPDATES)
        site = call_sites.of_function(handler.function)
        self._emit(AnswerUpdate(update_id, result, failure, name=handler.name, site=site))

    def _emit(self, answer: AnswerUpdate) -> None:
        # The size must be the same in every replay, so a traceback counts as a constant.
        size = len(answer.id) + len(answer.result)
        if answer.failure is not None:
            size += len(records.encode(without_traceback(answer.failure))) + _TRACEBACK_BYTES
        self._scheduler.emit(answer, size)
