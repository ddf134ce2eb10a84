"""Lets workflow code start child runs, which end with their parent unless it says otherwise.

A start is a message in the parent's outbox. The answer says whether the child was created, and the
reply brings its outcome. ``start_child`` waits for the answer, and ``execute_child`` for the reply.
The child's ids are derived from the message's key, so every replay gets the same ids.

Cancelling ``execute_child`` spares a child that is to be abandoned. Otherwise cancelling the parent
would defeat that policy.
"""

from collections.abc import Callable
from datetime import datetime
from typing import Any, Final, Literal, TypeVar, TypeVarTuple, Unpack, overload

from attrs import evolve

from flowactor._support.conversions import delay_until
from flowactor.codec.old_wording import worded
from flowactor.errors import InvalidInput, WorkflowMisuse
from flowactor.identity import ACTOR_VERSION, RunId
from flowactor.levels import CHILD_IDS_REUSED, CLEANUP_RUNS, DELAY_TIMES, LONG_LIVES
from flowactor.limits import CANCEL_TIMEOUT_SECONDS, REQUEST_NUMBER_MAX
from flowactor.machine.messages.kinds import (
    ParentClose,
    SendCancel,
    StartChild,
    Wanted,
    id_of_message,
)
from flowactor.machine.start_policy import IfTaken
from flowactor.machine.values.input_digests import digest_in_advance
from flowactor.workflow.cancellation import Cancelled
from flowactor.workflow.cleanup import CleanupCall
from flowactor.workflow.clock import now
from flowactor.workflow.definition import definition_of, imported_definitions
from flowactor.workflow.engine.context import inside
from flowactor.workflow.engine.outgoing import SentMessage
from flowactor.workflow.engine.retries.item_values import ANY_TARGET
from flowactor.workflow.engine.scheduler import Scheduler
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.engine.tasks import Task
from flowactor.workflow.functions import Startable
from flowactor.workflow.guards.awaits import must_await
from flowactor.workflow.messaging.handles import RunHandle, result_of
from flowactor.workflow.messaging.messages import (
    EncodedMessage,
    answer_to,
    encoded,
    reply_to,
    sender,
)
from flowactor.workflow.names import checked_name
from flowactor.workflow.reminders import own_handler
from flowactor.workflow.scopes import Span, span_ns
from flowactor.workflow.starting.calls import Call, RunOptions
from flowactor.workflow.starting.checks import checked_seconds
from flowactor.workflow.starting.keywords import (
    check_keywords,
    options_for_child,
)
from flowactor.workflow.steps.stopped_calls import OPEN_SAGAS, StoppedChild

R = TypeVar("R")
Ts = TypeVarTuple("Ts")


class ChildOptions(RunOptions, total=False):
    """The options of a child's start: ``RunOptions``, of which it inherits none, and these.

    Attributes:
        id: its workflow id. By default one is made that is the same in every replay.
        delay: it exists at once, and begins so many seconds later, or at that time.
        on_parent_close: what happens to it if its parent ends first; by default ``"cancel"``.
        on_end: in an actor, one of its handlers. When the child has ended, it is called as a
            message, with the child's ``RunHandle``.
        if_closed: what to do if a closed run of the same type has the id, as in ``Client.start``.
            By default, and always for an open run, the start raises ``AlreadyExists``.
        cancel_timeout: how long a saga or other cleanup code waits for the child to end after it
            has cancelled it; 60 seconds by default.
    """

    id: str | None
    delay: Span | datetime
    on_parent_close: Literal["cancel", "terminate", "abandon"]
    on_end: Callable[[RunHandle[Any]], object] | None
    if_closed: Literal["attach", "refuse", "replace", "retry"] | None
    cancel_timeout: Span


_OPTION_LEVELS: Final = {"if_closed": CHILD_IDS_REUSED, "cancel_timeout": CLEANUP_RUNS}


@overload
async def start_child(
    workflow: Startable[*Ts, R],
    /,
    *args: *Ts,
    **options: Unpack[ChildOptions],
) -> RunHandle[R]: ...
@overload
async def start_child(
    workflow: type[object] | str | Call, /, *args: object, **options: Unpack[ChildOptions]
) -> RunHandle[Any]: ...
@must_await  # type: ignore[misc]  # mypy compares *Ts with *Any argument by argument
async def start_child(workflow: Any, /, *args: Any, **options: Any) -> RunHandle[Any]:
    """Start a child run, exactly once, and return as soon as it exists. See ``ChildOptions`` for
    the options.

    Raises:
        InvalidInput: an argument or an option is invalid.
        AlreadyExists: another run has this id, and ``if_closed`` does not apply.
        UnknownWorkflowType: no node has registered the type.
    """
    async with CleanupCall("start_child"):
        handle: RunHandle[Any] = await _child("start_child", workflow, args, options, to_end=False)
    return handle


@overload
async def execute_child(
    workflow: Startable[*Ts, R],
    /,
    *args: *Ts,
    **options: Unpack[ChildOptions],
) -> R: ...
@overload
async def execute_child(
    workflow: type[object] | str | Call, /, *args: object, **options: Unpack[ChildOptions]
) -> Any: ...
@must_await  # type: ignore[misc]  # mypy compares *Ts with *Any argument by argument
async def execute_child(workflow: Any, /, *args: Any, **options: Any) -> Any:
    """Start a child run and wait for its result.

    This combines ``start_child`` and ``RunHandle.result``, and raises the errors of both.
    Cancelling the wait cancels the child, unless ``on_parent_close`` is ``"abandon"``.
    """
    async with CleanupCall("execute_child"):
        return await _child("execute_child", workflow, args, options, to_end=True)


async def _child(
    what: str, workflow: Any, args: tuple[Any, ...], options: dict[str, Any], *, to_end: bool
) -> Any:
    """Start a child, and return its handle, or with ``to_end`` its result. ``what`` is the name of
    the public function, for error messages.
    """
    if not inside():
        raise WorkflowMisuse(f"fa.{what} works only in workflow code: use client.start")
    scheduler, task = await sender(what)
    call, start = _start_of(what, workflow, args, options, scheduler.level)
    cancel_timeout = options.get("cancel_timeout", CANCEL_TIMEOUT_SECONDS)
    cancel_timeout_ns = span_ns(checked_seconds("cancel_timeout", cancel_timeout))
    # Handlers of actors were released with untyped results, and actors have no versions.
    is_run = scheduler.info.version != ACTOR_VERSION
    is_typed = isinstance(workflow, Call) and is_run and scheduler.level >= LONG_LIVES
    returns = workflow.result_type if is_typed else call.returns
    keeps_type = call.signature is not None  # ``returns`` is from the child's own declaration
    outbox = scheduler.outbox
    if scheduler.replay.recorded is None and not isinstance(workflow, str):
        is_call = isinstance(workflow, Call)
        meant = workflow.meant.definition if is_call else definition_of(workflow)
        outbox.started[call.name, start.version, meant] = None
    explicit_id = options.get("id")
    key = outbox.key(task, f"start {call.name}")
    run_id = id_of_message(scheduler.info.run_id, key)
    if explicit_id is None:
        suffix = scheduler.identity_of(task, key).hex() or run_id
        child_id = f"{call.name:.200}-{suffix:.20}"
    else:
        child_id = checked_name(explicit_id, "child (its id)")
    sent = SentMessage(call.signature, has_reply=not start.on_end)
    if call.signature is None and scheduler.replay.recorded is not None:
        own = workflow.compared_by if isinstance(workflow, Call) else None
        sent.compared_by = own or _imported_signature(start)
    # In the retry of a failed run, look for the same start in that run, and reuse its child. A
    # generated id differs between the two runs, so it matches any target.
    outbox.claim(task, key, ANY_TARGET if explicit_id is None else child_id, start, sent)
    if sent.earlier is not None and sent.earlier.is_reused:
        # The command must describe the existing child, so it takes that child's id and input.
        child_id = sent.earlier.target
        arguments = sent.earlier.arguments
        digest = digest_in_advance(arguments, scheduler.level)
        start = evolve(start, arguments=arguments, digest=digest)
    to = (child_id, run_id)
    # Each answer costs the parent an activation. ``execute_child`` waits for the reply anyway, so
    # it asks for an answer only if the start is refused.
    await outbox.send(task, key, to, start, sent, Wanted.REFUSAL if to_end else Wanted.ANY)
    try:
        if to_end:
            return result_of(await reply_to(sent), returns, keeps_type)
        answer = await answer_to(sent)
    except Cancelled:
        # The code has no handle with which it could cancel the child.
        if start.on_parent_close is not ParentClose.ABANDON:
            due_ns = scheduler.now_ns + cancel_timeout_ns
            _cancel(scheduler, task, to, StoppedChild(child_id, sent, due_ns))
        raise
    # ``BY_INPUT`` means that ``if_closed`` was omitted. With that option, the start may have
    # attached to an earlier run, whose id is in the answer, or in the reply if that came first.
    if start.if_closed is not IfTaken.BY_INPUT:
        run_id = sent.reply.run_id if sent.reply else RunId(answer.run_id or run_id)
    own_start = None if start.on_end else sent
    return RunHandle(
        child_id,
        run_id,
        returns,
        own_start,
        keeps_type=keeps_type,
        cancel_timeout_ns=cancel_timeout_ns,
    )


def _cancel(scheduler: Scheduler, task: Task, to: tuple[str, str], child: StoppedChild) -> None:
    """Cancel a child whose caller was cancelled, and let the cleanup wait for its end."""
    cancel = SendCancel(f"its parent {scheduler.info.workflow_id!r} has stopped waiting")
    scheduler.outbox.emit(task, scheduler.outbox.key(task, "cancel"), to, cancel, Wanted.NONE)
    if scheduler.level >= CLEANUP_RUNS and child.start.has_reply:
        for stopped in (scheduler.stopped_with(task), *OPEN_SAGAS.get()):
            stopped.children[child] = None


def _imported_signature(start: StartChild) -> Signature | None:
    """The signature of a child that is given by name, if only one workflow can be meant."""
    definitions = imported_definitions(start.workflow_type)
    found = [each.run for each in definitions if start.version in (0, each.version)]
    return found[0] if len(found) == 1 else None


def _start_of(
    what: str, workflow: Any, args: tuple[Any, ...], options: dict[str, Any], level: int
) -> tuple[EncodedMessage, StartChild]:
    """Validate the options, and return the encoded call and the message that starts the child."""
    known = ChildOptions.__annotations__
    if unknown := [name for name in options if name not in known]:
        # Replays compare this message, so older runs keep their list.
        listed = [name for name in known if level >= _OPTION_LEVELS.get(name, 0)]
        raise InvalidInput(
            f"{what} has no option {unknown[0]!r}; it has: {', '.join(listed)}. Pass the arguments"
            " of the child by position"
        )
    policy, version = options.get("on_parent_close", "cancel"), options.get("version", 0)
    if policy not in ("cancel", "terminate", "abandon"):
        raise InvalidInput(
            f"on_parent_close is {policy!r}, {worded('but it must be')} 'cancel',"
            " 'terminate' or 'abandon'"
        )
    if type(version) is not int or not 0 <= version <= REQUEST_NUMBER_MAX:
        raise InvalidInput(f"version is {version!r}, {worded('but it must be a positive integer')}")
    if isinstance(workflow, Call):
        if args:
            raise InvalidInput(f"{what}: a fa.call {worded('already has its arguments')}")
        workflow = workflow.in_current_context()
        call = EncodedMessage(workflow.name, workflow.arguments, None)
    elif isinstance(workflow, str):
        call = encoded(checked_name(workflow, "workflow type"), None, args)
    else:
        definition = definition_of(workflow)
        call = encoded(definition.name, definition.run, args)
        version = version or definition.version
    check_keywords(workflow, args, options)
    given = (
        workflow if isinstance(workflow, Call) else Call(call.name, call.arguments, Any, version)
    )
    return call, evolve(
        given.with_options(options).as_child(),
        digest=digest_in_advance(given.arguments, level),
        on_parent_close=ParentClose(policy),
        on_end=_on_end(what, options.get("on_end")),
        delay_ns=_delay_ns(options.get("delay") or 0, level),
        if_closed=_if_closed(options.get("if_closed")),
        options=options_for_child(workflow, args, options),
    )


def _delay_ns(delay: object, level: int) -> int:
    if isinstance(delay, datetime) and level >= DELAY_TIMES:
        delay = delay_until(delay, now().timestamp())
    return span_ns(checked_seconds("delay", delay))


def _if_closed(given: object) -> IfTaken:
    # The member with the empty value is ``BY_INPUT``, which stands for an omitted option.
    choices = [choice.value for choice in IfTaken if choice.value]
    if given is not None and given not in choices:
        known = ", ".join(map(repr, choices))
        raise InvalidInput(f"if_closed is {given!r:.80}, {worded('but it must be')} one of {known}")
    return IfTaken(given or "")


def _on_end(what: str, method: object) -> str:
    """The name of the handler that gets the end of the child, if there is one."""
    if method is None:
        return ""
    if what != "start_child":
        raise InvalidInput(f"{what} waits for the end itself: use start_child with on_end")
    handler = own_handler(method, "on_end")
    if len(handler.signature.names) != 1:
        raise InvalidInput(f"on_end: {handler.name} must take one argument, a fa.RunHandle")
    return handler.name
