"""Refuses a run's signal that its receiver cannot handle. Since level 13.

A node checks a client's signal against the receiver's code. A message is applied by the state
machine instead, which has no code. So it relies on two reports:

- Each node announces the names of the signals that its workflows handle.
- The sender's owner lists the workflows whose handler does not accept the arguments. It may not
  know the receiver's type, so it tries each workflow that has a signal of this name.

During a deploy, the voters disagree, and one that has the handler is enough. If the receiver's
owner cannot handle an accepted signal after all, it parks the run, and another node takes over.

**Rejected alternative.** The receiver's code could answer. But a sender would then wait for runs
that are queued or paused, and two actors that signal each other would deadlock.
"""

from flowactor.identity import ACTOR_VERSION, actor_of
from flowactor.machine.commands import Send
from flowactor.machine.messages.kinds import SendSignal
from flowactor.machine.replies import Rejected
from flowactor.machine.requests.state import MachineState


def refusal_of_signal(state: MachineState, send: Send, signal: SendSignal) -> Rejected | None:
    """The error for the sender, if the receiver is known to be unable to handle the signal."""
    if not signal.is_checked or (code := _code_of_receiver(state, send)) is None:
        return None
    workflow_type, version = code
    kind = f"version {version}" if version != ACTOR_VERSION else "actor"
    receiver = f"{send.target!r} ({workflow_type} {kind})"
    if code in signal.misfits:
        return Rejected(
            "InvalidInput",
            f"the arguments do not fit the parameters of signal {signal.name!r} of {receiver}",
        )
    voters = state.ownership.announced_voters()
    announced = [node.signals[code] for node in voters if code in node.signals]
    if any(signal.name in names for names in announced):
        return None
    if any(node.alive and code in node.workflows and not node.signals for node in voters):
        # The level has just risen. This refusal makes the message wait.
        return Rejected("Overloaded", f"the signals of {receiver} have not been announced yet")
    if not announced:
        return None  # no voter has the code, so the run keeps the signal until one does
    known = ", ".join(sorted(set().union(*announced))) or "none"
    return Rejected("NotFound", f"{receiver} has no signal {signal.name!r}; it has: {known:.500}")


def _code_of_receiver(state: MachineState, send: Send) -> tuple[str, int] | None:
    """The type and the version of the receiver. None if it does not exist, or has ended."""
    run = state.live.find(send.target, send.run_id)
    if run is not None:
        is_open = run.status.is_open or run.version == ACTOR_VERSION
        return (run.workflow_type, run.version) if is_open else None
    if not send.run_id and state.actors.is_actor_id(send.target):  # the signal would create it
        actor_type, _ = actor_of(send.target)
        return actor_type, ACTOR_VERSION
    return None
