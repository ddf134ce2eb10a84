"""Lets the actors of the library admit and postpone runs that have not begun."""

from flowactor.errors import AlreadyClosed, NotFound
from flowactor.machine.messages.kinds import Admit, Postpone, TellQueue, Wanted
from flowactor.machine.values.input_digests import digest_in_advance
from flowactor.workflow.engine.context import current
from flowactor.workflow.messaging.messages import answer_to, send, sender
from flowactor.workflow.scopes import Span, span_ns
from flowactor.workflow.starting.calls import Call


async def admit(workflow_id: str, entry: str, ticket: int, *, reports: bool) -> None:
    """Allow a run or a step in the calling queue to start, without waiting for an answer.

    ``entry`` is the run id, followed for a step by a space and its name. ``ticket`` counts how
    often the run has joined the queue, so that it can ignore an outdated admission. With
    ``reports``, the queue is told about the run's next activation.
    """
    run_id, _, step = entry.partition(" ")
    scheduler, task = await sender("admit")
    outbox = scheduler.outbox
    message = Admit(ticket, reports, step)
    outbox.emit(task, outbox.key(task, "admit"), (workflow_id, run_id), message, Wanted.NONE)


async def ask_about_overdue(workflow_id: str, run_id: str, due_ns: int, number: int) -> None:
    """Ask whether a run is still going to join the calling queue with this due time. If it is not,
    the queue later gets the event ``missing`` with this ``number``.
    """
    scheduler, task = await sender("overdue")
    outbox = scheduler.outbox
    message = TellQueue("overdue", due_ns, priority=number)
    outbox.emit(task, outbox.key(task, "overdue"), (workflow_id, run_id), message, Wanted.NONE)


async def postpone(workflow_id: str, run_id: str, call: Call, delay: Span) -> bool:
    """Give a delayed run the arguments of ``call``, and a new delay. A run that waits in its queue
    gets only the arguments. Returns False if the run may have begun, or has another version.
    """
    digest = digest_in_advance(call.arguments, current("postpone").level)
    message = Postpone(call.version, call.arguments, span_ns(delay), digest)
    try:
        return (await answer_to(await send((workflow_id, run_id), message))).changed
    except (AlreadyClosed, NotFound):
        return False
