"""Starts a child run, and decides what happens if its workflow id is taken.

There are three possibilities: *refuse* the start, *replace* the other run if it is closed, or
*attach* to it, so that the parent gets its outcome. Normally the start's ``if_closed`` decides.

A fork needs more care. It finds the ids of its children taken by the children of its origin. Its
start carries a ``Rerun``, which says whose work it repeats:

- If the origin started the child before the fork point, the fork attaches to it, provided that the
  input is the same. A child that has ended without completing is replaced.
- If the origin started it after the fork point, that work is to be done again, so a closed child is
  replaced.
- If the child is still open but is about to end with its origin, the reply is ``Overloaded``. The
  start then waits in the outbox, and is tried again.

In the functions below, ``parent`` or ``fork`` is the address of the start: the sending run, and the
``key`` of its call. A child's run id is ``id_of_message(parent's run id, key)``, so the id of the
origin's child can be computed. A ``Starter`` records who started a run.

**What a change must preserve.** A wrong attachment silently returns another run's result, and a
wrong replacement repeats finished work. An open run is never replaced. An attachment must answer
``Done(changed=False)``, by which the sender knows that no child was created.
"""

from typing import Final

from attrs import evolve

from flowactor.identity import ACTOR_VERSION, NodeId, RunId, slot_of
from flowactor.levels import CHILD_IDS_REUSED, OWN_CHILDREN, STABLE_KEYS
from flowactor.machine.actors.refusals import NEVER_ENDS
from flowactor.machine.commands import Send
from flowactor.machine.execution.call_identities import identity_of_call
from flowactor.machine.forks.lineage import Starter
from flowactor.machine.level import version_in_reply
from flowactor.machine.messages.kinds import Address, ParentClose, Rerun, StartChild, id_of_message
from flowactor.machine.messages.outbox import outcome_of
from flowactor.machine.queues.scheduled_times import time_of_new_run
from flowactor.machine.replies import Done, Rejected, Reply, RunStatus
from flowactor.machine.requests import StartRun
from flowactor.machine.requests.state import MachineState
from flowactor.machine.retention.attributes import with_attributes
from flowactor.machine.start_policy import IfTaken, StartPolicy
from flowactor.machine.state import RunState, RunSummary
from flowactor.machine.values.input_digests import input_digest

_ANY_ERA: Final = -1
"""A wait from a later era of a run replaces its earlier waits. A start has no era, so its wait gets
this value, which is never replaced.
"""

_Run = RunState | RunSummary


def cause_of_message(level: int, sender: Address, send: Send) -> bytes:
    """The identity of the call that has sent a message. Empty below level 7."""
    return identity_of_call(sender.run_id, send.key, send.identity) if level >= STABLE_KEYS else b""


def start_child(state: MachineState, parent: Address, send: Send, start: StartChild) -> Reply:
    """Start a child, or give the parent the outcome of the run that has the id, or refuse."""
    live = state.live
    if live.level < CHILD_IDS_REUSED <= start.level:  # the parent's group was upgraded first
        return Rejected("Overloaded", f"the group of {send.target!r} is being upgraded")
    cause = cause_of_message(live.level, parent, send)
    parent = evolve(parent, on_end=start.on_end, cause=cause) if start.on_end else parent
    existing = live.find(send.target, "")
    if existing is not None and (reply := _instead(state, parent, send, start, existing)):
        return reply
    run_id = RunId(send.run_id)
    # The id is free, or belongs to a closed run that is to be replaced. A ``StartPolicy`` begins
    # with the choice for an open run, and then has the choice for a closed run.
    reply = StartRun(
        send.target,
        run_id,
        start.workflow_type,
        start.version,
        start.arguments,
        _preferred_owner(state, parent),
        start.timeout_ns,
        trace=start.trace,
        filing=with_attributes(start.filing, send.attributes),
        policy=StartPolicy(IfTaken.BY_INPUT, IfTaken.REPLACE, start.delay_ns, start.place),
        digest=start.digest,
    ).apply(
        state,
        time_of_new_run(parent.workflow_id, send.target, live.level),
        cause,
        start.turn,
        options=start.options,
    )
    if not isinstance(reply, Rejected):
        live.outbox.relations.set_parent((slot_of(send.target), run_id), parent)
        if run_id in live.open:
            live.queued.inherit(run_id, start)
            # The children of a failure handler must not trigger further alerts.
            if start.of_alert:
                state.alerts.never_report(run_id)
        if rerun := start.rerun:
            live.lineage.set_starter(run_id, Starter(parent.run_id, rerun.original, send.key))
            live.lineage.set_rerun(run_id, _rerun_of_child(state, parent, start, rerun, existing))
    return reply


def _instead(
    state: MachineState, parent: Address, send: Send, start: StartChild, other: _Run
) -> Reply | None:
    """Return the reply to a start whose id belongs to ``other``, or None if it replaces that
    run.
    """
    # A run of another type is never replaced or attached to.
    choice = IfTaken.REFUSE
    if other.workflow_type == start.workflow_type:
        if _continues(state, send, start, other):
            return _attach(state, parent, send, other)
        choice = StartPolicy(IfTaken.REFUSE, start.if_closed).choice(other.status)
        fork_choice = _choice_of_fork(state, parent, start, other)
        if isinstance(fork_choice, Rejected):
            return fork_choice
        if fork_choice is IfTaken.REPLACE:
            return None
        if fork_choice is not None:
            return _attach(state, parent, send, other)
    if choice is IfTaken.REPLACE:
        return None
    if choice is IfTaken.ATTACH:
        return evolve(_attach(state, parent, send, other), run_id=other.run_id)
    level = state.live.level
    text = (
        f"workflow id {send.target!r} belongs to another run"
        f" ({other.workflow_type} {version_in_reply(other.version, level)}, {other.status.value})"
    )
    is_reusable = other.workflow_type == start.workflow_type and not other.status.is_open
    if is_reusable and level >= CHILD_IDS_REUSED:
        text += '. To reuse the id, start the child with if_closed="replace", "retry" or "attach"'
    return Rejected("AlreadyExists", text)


def _continues(state: MachineState, send: Send, start: StartChild, other: _Run) -> bool:
    """True if a retry has chosen to wait for this run. It must not start the child again, even if
    that run has failed in the meantime.

    ``send.earlier`` is the call of the failed run that the retry has matched with this start.
    """
    live = state.live
    return (
        send.earlier is not None
        and live.lineage.descends_from(other.run_id, RunId(send.earlier.run_id))
        and other.input_digest == input_digest(start.arguments, live.level, start.digest)
    )


def _choice_of_fork(
    state: MachineState, fork: Address, start: StartChild, other: _Run
) -> IfTaken | Rejected | None:
    """Decide what a fork does about the run ``other``, which has the id of its new child.

    Return ``REPLACE``, ``ATTACH``, or a refusal that makes the start wait until ``other`` has
    ended. None means that the ordinary ``if_closed`` policy decides. Below level 6, starts have no
    ``Rerun``, and all count as being before the fork point.
    """
    if not start.of_fork:
        return None
    other_parent = state.live.lineage.parent_of(other.workflow_id, other.run_id)
    rerun = start.rerun
    if other_parent is not None and other_parent.run_id == fork.run_id:
        return None  # its own child
    if rerun is None or fork.key in rerun.kept:  # the child was in progress at the fork point
        if state.live.level >= OWN_CHILDREN and rerun and _is_stranger(state, fork, rerun, other):
            return None
        # A fork can take over its origin's workflow id only after the origin has ended.
        has_parent_ended = other_parent is not None and other_parent.workflow_id == fork.workflow_id
        must_rerun = other.status is not RunStatus.COMPLETED
    elif is_repeated(state, fork, rerun, other):
        # The origin started this child after the fork point.
        has_parent_ended = other_parent is not None and rerun.has_ended
        must_rerun = True
    else:
        return None
    name = other.workflow_id
    if not other.status.is_open and must_rerun:
        return IfTaken.REPLACE
    if (
        other.status.is_open
        and has_parent_ended
        and start.on_parent_close is not ParentClose.ABANDON
    ):
        # The origin has ended, so this child will, even if it has not heard of it yet.
        return Rejected("Overloaded", f"the earlier run of {name!r} has not ended yet")
    if other.input_digest != input_digest(start.arguments, state.live.level, start.digest):
        return None
    with state.live.inspect(other.run_id) as run:
        is_cancelled = run is not None and run.cancel_requested
    if is_cancelled:  # it is replaced once it has ended
        return Rejected("Overloaded", f"the earlier run of {name!r} is still cleaning up")
    return IfTaken.ATTACH


def _is_stranger(state: MachineState, fork: Address, rerun: Rerun, other: _Run) -> bool:
    """True if ``other`` has nothing to do with the origin's child.

    That happens if the id was already taken when the origin tried to start the child, so that no
    child was created. A run that has later replaced the origin's child is not a stranger.
    """
    starter = state.live.lineage.starter_of(other.workflow_id, other.run_id)
    if starter and starter.key == fork.key and rerun.original in (starter.run_id, starter.original):
        return False  # the origin, or another of its forks, started it with this very call
    original_child = id_of_message(rerun.original, fork.key)
    return state.live.find(other.workflow_id, original_child) is None


def is_repeated(state: MachineState, parent: Address, rerun: Rerun, other: _Run) -> bool:
    """True if the run was started by the work that ``parent`` does again."""
    starter = state.live.lineage.starter_of(other.workflow_id, other.run_id)
    if starter is None:  # an imported child is known only by its run id
        return other.run_id == id_of_message(rerun.original, parent.key)
    return starter.run_id != parent.run_id and starter.is_repeated_by(rerun)


def _rerun_of_child(
    state: MachineState, parent: Address, start: StartChild, rerun: Rerun, replaced: _Run | None
) -> Rerun:
    """Return the ``Rerun`` for a new child of a fork.

    The child repeats an earlier child from its beginning (era 0). So it too will find the ids of
    its children taken, and needs to know whose work it repeats.
    """
    original = id_of_message(rerun.original, parent.key)
    if replaced is not None and is_repeated(state, parent, rerun, replaced):
        original = state.live.lineage.original_of(replaced.run_id) or replaced.run_id
    ends_with_parent = rerun.has_ended and start.on_parent_close is not ParentClose.ABANDON
    return Rerun(original, era=0, has_ended=ends_with_parent or replaced is not None)


def _attach(state: MachineState, parent: Address, send: Send, run: _Run) -> Done:
    """Give a parent the outcome of a run that it has not started with this message."""
    watch(state, parent, evolve(send, run_id=run.run_id), _ANY_ERA)
    return Done(changed=False)


def _preferred_owner(state: MachineState, parent: Address) -> NodeId:
    """The preferred owner for a new child. An only child stays on its parent's node. With several
    children the result is 0, which spreads them over the nodes.
    """
    run = state.live.open.get(parent.run_id)
    if run is None or state.live.outbox.relations.of((run.slot, run.run_id)).children > 1:
        return NodeId(0)
    return run.owner


def watch(state: MachineState, watcher: Address, send: Send, era: int) -> Reply:
    """Send the outcome of a run to ``watcher``, now or when the run ends."""
    run = state.live.find(send.target, send.run_id)
    outbox = state.live.outbox
    if run is None:
        return Rejected("NotFound", f"there is no workflow {send.target!r}")
    if run.version == ACTOR_VERSION:
        return Rejected("InvalidInput", NEVER_ENDS.format(send.target))
    if run.status.is_open:
        outbox.relations.add_watcher((slot_of(run.workflow_id), run.run_id), watcher, era)
    else:
        outbox.reply(run, watcher, outcome_of(run))
    return Done()
