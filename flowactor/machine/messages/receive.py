"""The one rule by which a run gets a message, from its own group or from another.

A message does what a client's request of the same kind does.
"""

from typing import Final, assert_never

from attrs import evolve

from flowactor.codec import records
from flowactor.identity import ACTOR_VERSION, NodeId, RunId, slot_of
from flowactor.machine import holds
from flowactor.machine.commands import Send
from flowactor.machine.events import ReplyReceived
from flowactor.machine.keyed_actors import NEVER_ENDS
from flowactor.machine.level import version_in_reply
from flowactor.machine.message_kinds import (
    Address,
    Admit,
    AwaitEnd,
    ParentClose,
    Postpone,
    SendCancel,
    SendReply,
    SendSignal,
    SendTerminate,
    SendUpdate,
    StartChild,
    TellQueue,
    id_of_message,
)
from flowactor.machine.messages.outbox import outcome_of
from flowactor.machine.replies import Done, Ending, Rejected, Reply, RunStatus
from flowactor.machine.requests import CancelRun, SignalRun, StartRun, TerminateRun, UpdateRun
from flowactor.machine.requests.start import input_digest
from flowactor.machine.requests.state import MachineState
from flowactor.machine.start_policy import IfTaken, StartPolicy
from flowactor.machine.state import RunState, RunSummary

__all__ = ["receive"]

_ANY_ERA: Final = -1
"""A start does not tell its era, so its wait is never replaced."""


def receive(
    state: MachineState, sender: Address, send: Send, *, late: bool
) -> Done | Rejected | None:
    """Handle a message and return its answer. None means that it has to wait, and nothing has
    changed. A message that is ``late`` never waits.
    """
    reply = _apply(state, sender, send)
    if isinstance(reply, Ending):
        reply = Rejected("Overloaded", f"{send.target!r} is about to end and accepts no messages")
    if not isinstance(reply, Rejected):
        return reply if isinstance(reply, Done) else Done()
    return None if not late and _may_pass(state, send, reply) else reply


def _may_pass(state: MachineState, send: Send, refusal: Rejected) -> bool:
    """True if the reason of a refusal may soon be gone."""
    is_unknown_actor = refusal.code == "NotFound" and state.actors.hint(send.target)
    if refusal.code == "UnknownWorkflowType" or is_unknown_actor:  # the group may be new
        return any(voter not in state.live.nodes for voter in state.ownership.voters)
    return refusal.code == "Overloaded"


def _apply(state: MachineState, sender: Address, send: Send) -> Reply:
    match message := send.message:
        case StartChild():
            return _start(state, sender, send, message)
        case SendReply():
            return _reply(state, sender, send, message)
        case SendSignal(name, arguments, trace):
            return SignalRun(send.target, send.run_id, name, arguments, trace=trace).apply(state)
        case SendUpdate():
            return _update(state, sender, send, message)
        case SendCancel(reason):
            return CancelRun(send.target, send.run_id, reason).apply(state)
        case SendTerminate(reason):
            return TerminateRun(send.target, send.run_id, reason).apply(state)
        case TellQueue():
            return state.declarations.note(send.target, sender, message)
        case Admit() | Postpone():
            run = state.open_run(send.target, send.run_id)
            if isinstance(run, Rejected):
                return run
            if isinstance(message, Admit):
                return Done(holds.admit(state.live, run, message))
            digest = input_digest(message.arguments, state.live.level)
            return Done(holds.postpone(state.live, run, message, digest))
        case AwaitEnd(era):
            return _watch(state, sender, send, era)
        case _:
            assert_never(message)


def _start(state: MachineState, parent: Address, send: Send, start: StartChild) -> Reply:
    other = state.live.find(send.target, "")
    if other is not None and start.of_fork and other.workflow_type == start.workflow_type:
        encoded = state.live.outbox.relations.of((slot_of(send.target), other.run_id)).parent
        starter = Address("", RunId(""), send.key) if encoded is None else records.decode(encoded)
        is_abandoned = start.on_parent_close is ParentClose.ABANDON
        if starter.run_id == parent.run_id:
            pass  # its own child
        elif (
            other.status.is_open and starter.workflow_id == parent.workflow_id and not is_abandoned
        ):
            # The origin has ended, so this child will, even if it has not heard of it yet.
            return Rejected("Overloaded", f"the earlier run of {send.target!r} has not ended yet")
        elif not other.status.is_open and other.status is not RunStatus.COMPLETED:
            other = None
        elif other.input_digest == input_digest(start.arguments, state.live.level):
            return _attach(state, parent, send, other)
    if other is not None:
        return Rejected(
            "AlreadyExists",
            f"workflow id {send.target!r} belongs to another run"
            f" ({other.workflow_type} {version_in_reply(other.version, state.live.level)},"
            f" {other.status.value})",
        )
    run_id, origin = RunId(send.run_id), _origin(state, parent)
    if_closed = IfTaken.REPLACE if start.of_fork else IfTaken.BY_INPUT
    reply = StartRun(
        send.target,
        run_id,
        start.workflow_type,
        start.version,
        start.arguments,
        origin,
        start.timeout_ns,
        trace=start.trace,
        filing=start.filing,
        policy=StartPolicy(IfTaken.BY_INPUT, if_closed, start.delay_ns, start.place),
    ).apply(state)
    if not isinstance(reply, Rejected):
        parent = evolve(parent, on_end=start.on_end) if start.on_end else parent
        state.live.outbox.relations.set_parent((slot_of(send.target), run_id), parent)
    return reply


def _attach(state: MachineState, fork: Address, send: Send, child: RunState | RunSummary) -> Reply:
    """Give a fork the outcome of a child that its origin has started."""
    if isinstance(child, RunState) and child.cancel_requested:  # replaced once it has ended
        return Rejected("Overloaded", f"the earlier run of {send.target!r} is still cleaning up")
    _watch(state, fork, evolve(send, run_id=child.run_id), _ANY_ERA)
    return Done(changed=False)


def _origin(state: MachineState, parent: Address) -> NodeId:
    """An only child stays with the owner of its parent. Several are spread over the nodes."""
    run = state.live.open.get(parent.run_id)
    if run is None or state.live.outbox.relations.of((run.slot, run.run_id)).children > 1:
        return NodeId(0)
    return run.owner


def _reply(state: MachineState, sender: Address, send: Send, reply: SendReply) -> Reply:
    run = state.open_run(send.target, send.run_id)
    if isinstance(run, Rejected):
        return run
    if sender.run_id == id_of_message(run.run_id, send.key):  # it replies to its own start
        state.live.outbox.relations.remove_child((run.slot, run.run_id), sender.run_id)
    event = ReplyReceived(send.key, sender.workflow_id, sender.run_id, reply.outcome, reply.on_end)
    state.live.awaited.remove(run.run_id, send.key)
    state.live.enqueue(run, event)
    return Done()


def _update(state: MachineState, caller: Address, send: Send, update: SendUpdate) -> Reply:
    live, update_id = state.live, update.id or id_of_message(caller.run_id, caller.key)
    reply = UpdateRun(
        send.target, send.run_id, update_id, update.name, update.arguments, trace=update.trace
    ).apply(state)
    run = live.find(send.target, send.run_id)
    if run is None or not isinstance(reply, Done):
        return reply
    answer = None if reply.changed else live.updates.answer_of(run.run_id, update_id)
    if answer is None:
        live.updates.add_caller(run.run_id, update_id, records.encode(caller))
    else:
        live.outbox.update_answered(run, records.encode(caller), answer)
    return Done(reply.changed)


def _watch(state: MachineState, watcher: Address, send: Send, era: int) -> Reply:
    run, outbox = state.live.find(send.target, send.run_id), state.live.outbox
    if run is None:
        return Rejected("NotFound", f"there is no workflow {send.target!r}")
    if run.version == ACTOR_VERSION:
        return Rejected("InvalidInput", NEVER_ENDS.format(send.target))
    if run.status.is_open:
        outbox.relations.add_watcher((slot_of(run.workflow_id), run.run_id), watcher, era)
    else:
        outbox.reply(run, watcher, outcome_of(run))
    return Done()
