"""The functions with which a handler acts on its own actor: ``remind`` and ``delete_actor``."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, TypeVarTuple

from attrs import Factory, define

from flowactor.codec import records
from flowactor.errors import InvalidInput, WorkflowMisuse
from flowactor.identity import BUILT_IN_TYPES
from flowactor.machine.actors.rows import reminder_key
from flowactor.machine.events import Reminder
from flowactor.machine.rows.tables import INTEGER_MAX
from flowactor.workflow.contexts import attach_context
from flowactor.workflow.definition import HandlerDefinition, WorkflowDefinition
from flowactor.workflow.engine.causes import HandlerCause
from flowactor.workflow.engine.context import current
from flowactor.workflow.guards.awaits import refuse_await
from flowactor.workflow.names import checked_name
from flowactor.workflow.scopes import Span, span_ns
from flowactor.workflow.starting.keywords import check_call_keywords

Ts = TypeVarTuple("Ts")


@define
class Handling:
    """The message that an actor handles, and what takes effect if it succeeds.

    Attributes:
        definition: the actor's type.
        number: the sequence number of the message, which each reminder stores as ``set_by``.
        has_state: returns whether the actor has stored anything.
        reminders: the encoded reminders to write, by row key. Empty bytes cancel a reminder.
        deletes: the state is deleted instead of written.
    """

    definition: WorkflowDefinition
    number: int
    has_state: Callable[[], bool]
    reminders: dict[bytes, bytes] = Factory(dict)
    deletes: bool = False


HANDLING: Final[ContextVar[Handling]] = ContextVar("flowactor.handling")


def remind(
    handler: Callable[[*Ts], object], /, *args: *Ts, after: Span | None, key: str = ""
) -> None:
    """Schedule a message to this actor: ``fa.remind(self.expire, after=60)``.

    A reminder replaces any earlier reminder with the same handler and ``key``, even one that is
    already due and waiting in the inbox. ``after=None`` cancels the earlier reminder without
    setting a new one. Reminders are part of the actor's state, so they stay unchanged if the
    handler raises.

    Raises:
        WorkflowMisuse: the caller is not an update or signal handler of an actor.
        InvalidInput: ``handler`` is not one of this actor's handlers, or does not accept the
            arguments.
    """
    found = own_handler(handler, "remind")
    handling = HANDLING.get()
    value = b""
    if key != "":
        checked_name(key, "reminder")
    if after is not None:
        scheduler = current("remind")
        # The idempotency keys of the steps in the reminder's handler derive from its cause.
        cause = b""
        if scheduler.task is not None and handling.definition.name not in BUILT_IN_TYPES:
            cause = scheduler.identity_of(scheduler.task, scheduler.task.next_key("", "reminder "))
        due_ns = min(scheduler.now_ns + max(0, span_ns(after)), INTEGER_MAX)
        options = {"after": after, "key": key} if key else {"after": after}
        check_call_keywords(found.signature, found.name, args, options)
        arguments = attach_context(found.signature.encode(args, {}))
        reminder = Reminder(found.name, key, arguments, due_ns, handling.number, cause=cause)
        value = records.encode(reminder)
    handling.reminders[reminder_key(found.name, key)] = value
    refuse_await("fa.remind")


def delete_actor() -> None:
    """Delete this actor when the handler returns: ``fa.delete_actor()``.

    All attributes and reminders are removed, including those that this handler sets. The caller of
    an update still gets its result, and the next message finds a new actor. If the handler raises,
    nothing is deleted.

    Children keep running. The actor's history and its answers to updates are removed after 24 idle
    hours without open children or failed messages. A client deletes an actor with its handle's
    ``delete``.

    Raises:
        WorkflowMisuse: the caller is not an update or signal handler of an actor.
    """
    _handling("fa.delete_actor").deletes = True
    refuse_await("fa.delete_actor")


def serve(occasion: str) -> None:
    """For built-in actors: identify this handler's later calls by an ``occasion`` that comes only
    once, instead of by its message (see ``machine.execution.call_identities``).
    """
    task = current("serve").acting_task("serve")
    if task.cause is not None:
        task.cause = HandlerCause(("occasion", occasion), task.cause.depth)


def _handling(what: str) -> Handling:
    handling = HANDLING.get(None)
    if handling is None:
        raise WorkflowMisuse(f"{what} works only in the update and signal handlers of an actor")
    current(what).check_writable(what)
    return handling


def own_handler(method: Any, what: str) -> HandlerDefinition:
    """The update or signal handler of the calling actor that was given to ``what``. Raises like
    ``remind``.
    """
    definition = _handling(what).definition
    for handler in (*definition.updates.values(), *definition.signals.values()):
        if handler.function is getattr(method, "__func__", method):
            return handler
    shown = getattr(method, "__qualname__", repr(method))
    raise InvalidInput(
        f"{what} takes a method of {definition.name} that is decorated with @fa.update or"
        f" @fa.signal, not {shown:.80}"
    )
