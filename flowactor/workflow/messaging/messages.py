"""Sends messages from workflow code, and waits for their answers and replies.

``execute_child``, ``update`` and ``result`` wait for the final reply, and hear about the delivery
only if it is refused, which saves an activation. The interpreter limits the number of unanswered
messages, because the wait must be the same in every replay.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from flowactor.codec.payloads import api as payloads
from flowactor.errors import by_code
from flowactor.machine.events import ReplyReceived
from flowactor.machine.messages.kinds import Message, Wanted, describe_message
from flowactor.machine.replies import Done, Rejected
from flowactor.workflow.contexts import attach_context
from flowactor.workflow.definition import HandlerKind, handler_of
from flowactor.workflow.engine.context import current
from flowactor.workflow.engine.outgoing import Delivering, Queued, SentMessage
from flowactor.workflow.engine.scheduler import Scheduler
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.engine.tasks import Task, suspend
from flowactor.workflow.names import checked_name


class EncodedMessage(NamedTuple):
    """A call with encoded arguments. It has no signature if it was given by name."""

    name: str
    arguments: bytes
    signature: Signature | None

    @property
    def returns(self) -> Any:
        """The type of its result."""
        return Any if self.signature is None else self.signature.returns


def encoded(name: str, signature: Signature | None, args: tuple[Any, ...]) -> EncodedMessage:
    """Encode a call in the form of the calling run, with the caller's context.

    Raises:
        InvalidInput: the arguments do not fit.
    """
    level = current(name).level
    if signature is not None:
        data = signature.encode(args, {}, level=level)
    else:
        data = payloads.encode_exact(list(args), Any, f"arguments of {name}", level=level)
    return EncodedMessage(name, attach_context(data), signature)


def encoded_call(
    kind: HandlerKind, handler: Callable[..., Any] | str, args: tuple[Any, ...]
) -> EncodedMessage:
    """Like ``encoded``, for a handler that is given as a method or by name."""
    if isinstance(handler, str):
        return encoded(checked_name(handler, kind.value), None, args)
    found = handler_of(handler, kind)
    return encoded(found.name, found.signature, args)


async def sender(what: str) -> tuple[Scheduler, Task]:
    """Return the scheduler and the task that calls the API function ``what``.

    The call may end without waiting, so it counts towards the limit that detects endless loops.
    Raises ``WorkflowMisuse`` unless the caller is workflow code that may wait, and ``Cancelled`` if
    its scope is cancelled.
    """
    scheduler = current(what)
    await scheduler.count_turn()
    return scheduler, await scheduler.blocking_task(what)


async def send(
    to: tuple[str, str],
    message: Message,
    signature: Signature | None = None,
    *,
    has_reply: bool = False,
) -> SentMessage:
    """Send a message to (workflow id, run id). Then wait with ``reply_to`` if it ``has_reply``,
    else with ``answer_to``.
    """
    name = describe_message(message)
    scheduler, task = await sender(name)
    outbox = scheduler.outbox
    sent = SentMessage(signature, has_reply=has_reply)
    wanted = Wanted.REFUSAL if has_reply else Wanted.ANY
    key = outbox.key(task, name)
    # In a fork, look for the same message in the original run, whose outcome may be reused.
    outbox.claim(task, key, to[0], message, sent)
    await outbox.send(task, key, to, message, sent, wanted)
    return sent


async def answer_to(sent: SentMessage) -> Done:
    """Wait until the target has the message.

    Raises:
        FlowactorError: the message was refused.
    """
    while sent.answer is None:
        await _news_of(sent)
    if isinstance(sent.answer, Rejected):
        raise by_code(sent.answer.code, sent.answer.message)
    return sent.answer


async def reply_to(sent: SentMessage) -> ReplyReceived:
    """Wait for the reply. Raises like ``answer_to``."""
    await answer_to(sent)
    while sent.reply is None:
        await _news_of(sent)
        await answer_to(sent)
    return sent.reply


async def _news_of(sent: SentMessage) -> None:
    """Suspend the calling task until the message's answer or reply arrives."""
    task = await current("a message").blocking_task("a message")
    wait = Delivering if sent.wants_answer and sent.answer is None else Queued
    await suspend(wait(sent.waiting, task))
