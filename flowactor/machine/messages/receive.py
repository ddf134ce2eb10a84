"""Applies a message from another run to its target, whichever group the sender is in.

A message has the same effect as a client's request of the same kind. But a client retries after a
temporary refusal, such as a full inbox, and workflow code should not have to. So such a message
gets no answer, stays in the sender's outbox, and is delivered again. Only when it has waited too
long, and is marked as ``late``, does the sender get the refusal.
"""

from typing import assert_never

from flowactor.codec import records
from flowactor.identity import RunId
from flowactor.levels import (
    CHECKED_SIGNALS,
    DUE_ORDER,
    REPAIRED_ANCESTORS,
    REPEATABLE_SIGNALS,
    RESTORED_MESSAGES,
)
from flowactor.limits import DUE_ORDER_SKEW_NS_MAX
from flowactor.machine.commands import Send
from flowactor.machine.events import ReplyReceived
from flowactor.machine.execution import holds, steps
from flowactor.machine.forks.lineage import NotedFork
from flowactor.machine.messages.kinds import (
    Address,
    Admit,
    AwaitEnd,
    Postpone,
    SendCancel,
    SendReply,
    SendSignal,
    SendTerminate,
    SendUpdate,
    StartAlert,
    StartChild,
    TellOrigin,
    TellQueue,
    Wanted,
    id_of_message,
)
from flowactor.machine.messages.operations import Lane
from flowactor.machine.messages.starts import cause_of_message, start_child, watch
from flowactor.machine.messages.unhandled_signals import refusal_of_signal
from flowactor.machine.replies import Done, Ending, Rejected, Reply, RunStatus
from flowactor.machine.requests import CancelRun, SignalRun, TerminateRun, UpdateRun
from flowactor.machine.requests.state import MachineState
from flowactor.machine.values.input_digests import input_digest


def receive(
    state: MachineState, sender: Address, send: Send, *, late: bool
) -> Done | Rejected | None:
    """Handle a message and return its answer. None means that it has to wait, and nothing has
    changed. A message that is ``late`` never waits, unless it starts an alert or admits a run, or
    the node of a restored cluster has yet to announce its code.
    """
    if isinstance(send.message, Admit) and state.ownership.awaits_first_voter:
        return None  # the parked run would give the slot to a later one
    reply = _apply(state, sender, send)
    if isinstance(reply, Ending):
        reply = Rejected("Overloaded", f"{send.target!r} is about to end and accepts no messages")
    if not isinstance(reply, Rejected):
        return reply if isinstance(reply, Done) else Done()
    if isinstance(send.message, StartAlert) and state.alerts.handlers:
        late = False  # nobody would learn of the refusal
    if late and state.live.level >= RESTORED_MESSAGES and state.ownership.awaits_first_voter:
        late = False  # the age of the backup has made it late
    if not late and _may_pass(state, send, reply):
        return None
    return reply


def _may_pass(state: MachineState, send: Send, refusal: Rejected) -> bool:
    """True if a refusal may be temporary. An unknown type counts as temporary while some voter has
    not announced its code to this group yet.
    """
    # There is a ``hint`` if the id looks like an actor's, but no node has registered its type.
    is_unknown_actor = refusal.code == "NotFound" and state.actors.hint(send.target)
    if refusal.code == "UnknownWorkflowType" or is_unknown_actor:  # the group may be new
        return any(voter not in state.live.nodes for voter in state.ownership.voters)
    return refusal.code == "Overloaded"


def _apply(state: MachineState, sender: Address, send: Send) -> Reply:
    """Dispatch a message by its kind.

    Groups are upgraded one by one, so a message may need a higher level than this group has. It is
    then refused as ``Overloaded``, which makes it wait.
    """
    if send.earlier is not None and state.live.level < send.level:  # the sender's group is ahead
        return Rejected("Overloaded", f"the group of {send.target!r} is being upgraded")
    match message := send.message:
        case StartChild():
            return start_child(state, sender, send, message)
        case SendReply():
            return _reply(state, sender, send, message)
        case SendSignal():
            return _signal(state, sender, send, message)
        case SendUpdate():
            return _update(state, sender, send, message)
        case SendCancel(reason):
            return CancelRun(send.target, send.run_id, reason).apply(state)
        case SendTerminate(reason):
            return TerminateRun(send.target, send.run_id, reason).apply(state)
        case TellQueue("overdue") if state.live.level >= DUE_ORDER:
            return _report_if_missing(state, sender, send, message)
        case TellQueue():
            return state.declarations.note(send.target, sender, message)
        case TellOrigin():
            return _note_fork(state, sender, send, message)
        case StartAlert(alert):
            return state.alerts.start(state, send, alert)
        case Admit() | Postpone():
            run = state.open_run(send.target, send.run_id)
            if isinstance(run, Rejected):
                return run
            # A queue admits a step or a whole run. ``Postpone`` changes a delayed run's input and
            # delay.
            if isinstance(message, Admit):
                if message.step:
                    return Done(changed=steps.admit(state.live, run, message))
                return Done(changed=holds.admit(state.live, run, message))
            digest = input_digest(message.arguments, state.live.level, message.digest)
            return Done(changed=holds.postpone(state.live, run, message, digest))
        case AwaitEnd(era):
            return watch(state, sender, send, era)
        case _:
            assert_never(message)


def _reply(state: MachineState, sender: Address, send: Send, reply: SendReply) -> Reply:
    """Give a run the outcome that it waits for, such as a child's result or an update's answer."""
    run = state.open_run(send.target, send.run_id)
    if isinstance(run, Rejected):
        return run
    # A child's run id is derived from the message that started it. If the ids match, this reply
    # says that a child has ended.
    if sender.run_id == id_of_message(run.run_id, send.key):
        state.live.outbox.relations.remove_child((run.slot, run.run_id), sender.run_id)
    event = ReplyReceived(
        send.key, sender.workflow_id, sender.run_id, reply.outcome, reply.on_end, send.identity
    )
    state.live.awaited.remove(run.run_id, send.key)
    state.live.enqueue(run, event)
    return Done()


def _report_if_missing(state: MachineState, queue: Address, send: Send, asked: TellQueue) -> Done:
    """Tell a queue if it expects a run in vain (``machine.queues.due_order``). The run does not
    wake.
    """
    live = state.live
    run_id = RunId(send.run_id)
    with live.inspect(run_id):
        hold = live.hold_of(run_id)
    is_due = asked.ticket <= live.clock_ns + DUE_ORDER_SKEW_NS_MAX
    is_coming = is_due and hold is not None and hold.joins_ns == asked.ticket
    # The answer must not overtake the run's own events. If there are any, the queue will ask again.
    if not is_coming and not live.outbox.has_pending(Lane(send.target, run_id, queue.workflow_id)):
        missing = TellQueue("missing", asked.priority, parent=(send.target, run_id))
        key = ((), f"queue missing {run_id}", live.clock_ns)
        # There may be no run to send it, so it is message 1 of a new lane.
        sender = id_of_message(id_of_message(queue.run_id, send.key), key)
        lane = Lane(send.target, sender, queue.workflow_id)
        live.outbox.new.append((lane, 1, Send(key, lane.target, "", missing, Wanted.NONE)))
    return Done()


def _note_fork(state: MachineState, fork: Address, send: Send, message: TellOrigin) -> Reply:
    """Record a fork's status with the run that it was forked from. If the fork has completed, pass
    the news on to that run's own origin.
    """
    live = state.live
    lineage = state.live.lineage
    needed = REPAIRED_ANCESTORS if message.descendant else message.level
    if live.level < needed:  # the fork's group was upgraded first
        return Rejected("Overloaded", f"the group of {send.target!r} is being upgraded")
    if origin := live.find(send.target, send.run_id):
        before = lineage.noted_fork(origin.run_id)
        workflow_id, run_id = message.descendant or (fork.workflow_id, fork.run_id)
        lineage.note_fork(origin.run_id, NotedFork(workflow_id, RunId(run_id), message.status))
        # Each run passes on only the first repair, because imported runs can form a cycle.
        earlier_status = before.status if before else None
        was_repaired = RunStatus.COMPLETED in (origin.status, earlier_status)
        is_news = message.descendant and not was_repaired
        if is_news and (report := lineage.report_of_repair(origin.run_id, message.descendant)):
            live.outbox.send(origin, report)
    return Done()


def _signal(state: MachineState, sender: Address, send: Send, signal: SendSignal) -> Reply:
    needed = max(signal.level, REPEATABLE_SIGNALS if signal.id else 0)
    if state.live.level < needed:  # the sender's group was upgraded first
        return Rejected("Overloaded", f"the group of {send.target!r} is being upgraded")
    if refusal := refusal_of_signal(state, send, signal):
        return refusal
    may_be_dropped = not signal.is_checked and state.live.level >= CHECKED_SIGNALS
    return SignalRun(
        send.target, send.run_id, signal.name, signal.arguments, trace=signal.trace, id=signal.id
    ).apply(state, cause_of_message(state.live.level, sender, send), may_be_dropped=may_be_dropped)


def _update(state: MachineState, caller: Address, send: Send, update: SendUpdate) -> Reply:
    """Send an update to its target, and arrange for the calling run to get the answer."""
    live = state.live
    update_id = update.id or id_of_message(caller.run_id, caller.key)
    if send.earlier is not None and not update.id:  # the origin of this fork may have sent it
        update_id = send.earlier.first_key or update_id
    # The cause identifies the call, and the handler's idempotency keys derive from it.
    reply = UpdateRun(
        send.target, send.run_id, update_id, update.name, update.arguments, trace=update.trace
    ).apply(state, b"" if update.id else cause_of_message(live.level, caller, send))
    run = live.find(send.target, send.run_id)
    if run is None or not isinstance(reply, Done):
        return reply
    # If nothing changed, the id was already known, and the update may have its answer by now.
    answer = None if reply.changed else live.updates.answer_of(run.run_id, update_id)
    if answer is None:
        live.updates.add_caller(run.run_id, update_id, records.encode(caller))
    else:
        live.outbox.update_answered(run, records.encode(caller), answer)
    return Done(changed=reply.changed)
