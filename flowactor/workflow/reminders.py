"""``remind``: a durable message from an actor to itself."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, TypeVarTuple

from attrs import Factory, frozen

from flowactor.codec import records
from flowactor.errors import InvalidInput, WorkflowMisuse
from flowactor.machine.actor_rows import reminder_key
from flowactor.machine.events import Reminder
from flowactor.machine.live_state import INTEGER_MAX
from flowactor.workflow.context import current
from flowactor.workflow.definition import HandlerDefinition, WorkflowDefinition
from flowactor.workflow.names import checked_name
from flowactor.workflow.needless_awaits import refuse_await
from flowactor.workflow.scopes import Span, span_ns

__all__ = ["HANDLING", "Handling", "own_handler", "remind"]

Ts = TypeVarTuple("Ts")


@frozen
class Handling:
    """The message that an actor handles. ``reminders`` are the rows to write if it succeeds."""

    definition: WorkflowDefinition
    number: int
    reminders: dict[bytes, bytes] = Factory(dict)


HANDLING: Final[ContextVar[Handling]] = ContextVar("flowactor.handling")


def remind(
    handler: Callable[[*Ts], object], /, *args: *Ts, after: Span | None, key: str = ""
) -> None:
    """Send this actor a message later: ``fa.remind(self.expire, after=60)``.

    A reminder replaces the one with the same handler and ``key``, even if that is due and waits in
    the inbox. ``after=None`` only removes it. Reminders are part of the state: a handler that
    raises changes none.

    Raises:
        WorkflowMisuse: the caller is no update or signal handler of an actor.
        InvalidInput: ``handler`` is none of this actor, or does not accept the arguments.
    """
    found = own_handler(handler, "remind")
    handling, value = HANDLING.get(), b""
    if key != "":
        checked_name(key, "reminder")
    if after is not None:
        due_ns = min(current("remind").now_ns + max(0, span_ns(after)), INTEGER_MAX)
        arguments = found.signature.encode(args, {})
        value = records.encode(Reminder(found.name, key, arguments, due_ns, handling.number))
    handling.reminders[reminder_key(found.name, key)] = value
    refuse_await("fa.remind")


def own_handler(method: Any, what: str) -> HandlerDefinition:
    """The update or signal handler of the calling actor that was given to ``what``. Raises like
    ``remind``.
    """
    handling = HANDLING.get(None)
    if handling is None:
        raise WorkflowMisuse(f"{what} works only in the update and signal handlers of an actor")
    current(what).check_writable(what)
    definition = handling.definition
    for handler in (*definition.updates.values(), *definition.signals.values()):
        if handler.function is getattr(method, "__func__", method):
            return handler
    shown = getattr(method, "__qualname__", repr(method))
    raise InvalidInput(
        f"{what} takes a method of {definition.name} that is decorated with @fa.update or"
        f" @fa.signal, not {shown:.80}"
    )
