"""Identifies the message that a handler is processing, which is called the handler's *cause*.

A step that a handler calls needs an idempotency key. That key must not depend on the order in which
the handlers began, because messages can arrive in another order after a restore from a backup. So
it is derived from the cause instead. ``machine.execution.call_identities`` has an example.
"""

import random
from functools import cached_property
from typing import Final

from flowactor.codec.payloads.context_envelope import without_context
from flowactor.machine.events import Reminder, ReplyReceived, SignalReceived, UpdateReceived
from flowactor.machine.execution.call_identities import digest_of

Message = SignalReceived | UpdateReceived | Reminder | ReplyReceived


class HandlerCause:
    """The cause that the tasks of one handler share. Its digest is computed on first use.

    Args:
        parts, payload: identify the message.
        depth: how many items at the start of these tasks' paths depend on timing.

    Attributes:
        random: the generator of these tasks, once they have used it.
    """

    def __init__(self, parts: tuple[object, ...], depth: int, payload: bytes = b"") -> None:
        self.depth: Final = depth
        self.random: random.Random | None = None
        self._parts: Final = parts
        self._payload: Final = payload

    @property
    def is_used(self) -> bool:
        """True once a call or a random number depends on it."""
        # ``cached_property`` stores its result in the instance.
        return "identity" in vars(self)

    @cached_property
    def identity(self) -> bytes:
        """The identity of the message."""
        return digest_of(*self._parts, payload=self._payload and without_context(self._payload))


def cause_of(message: Message, depth: int, repeat: object = 0) -> HandlerCause:
    """Return the cause of a handler. ``repeat`` tells apart messages that have the same id, or
    neither an id nor a cause.
    """
    if isinstance(message, ReplyReceived):
        return HandlerCause(("end", message.cause, message.workflow_id, repeat), depth)
    kind = "update" if isinstance(message, UpdateReceived) else "signal"
    if message.cause or isinstance(message, Reminder):
        # After a restore, the same call in the sender's code may send other arguments.
        return HandlerCause((kind, message.name, message.cause, repeat), depth, message.arguments)
    return HandlerCause((kind, message.name, message.id, repeat), depth)
