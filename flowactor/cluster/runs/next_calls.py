"""Decides whether a stopping node leaves an activation to the run's next owner.

A deploy usually brings new code. If the old node recorded a call that it will not execute, the new
code would have to repeat that call exactly, although ``flowactor check`` has seen no run that far.
So the node discards such an activation, and records only the outcomes that led to it.

An activation is kept if it ends the run, or if this node can still execute all of its calls. A
single node that waits for a long task therefore keeps its workers busy.

The node never ends the time of a cleanup, because the cleanup's steps may be waiting for the
restart. The next owner then notices the end late, and grants the time again (``cleanup_time``).
"""

from flowactor.cluster.attempts.steps import StepRunner
from flowactor.cluster.user_code import Activate, Activated
from flowactor.identity import BUILT_IN_TYPES, CLEANUP_TIMER
from flowactor.machine.commands import ContinueAsNew, Send
from flowactor.machine.events import TimerFired
from flowactor.machine.execution.advance import Terminal
from flowactor.machine.messages.kinds import StartChild
from flowactor.machine.state import RunState


def belongs_to_next_owner(
    run: RunState, request: Activate, outcome: Activated, runner: StepRunner, *, has_successor: bool
) -> bool:
    """True if a draining node must not record this activation. ``has_successor`` means that the run
    will go to another node as soon as its attempts have ended.
    """
    timers = (event.timer for event in request.events if isinstance(event, TimerFired))
    if any(name == CLEANUP_TIMER for _, name, _ in timers):
        return True
    commands = outcome.advance.commands
    is_own_code = run.workflow_type in BUILT_IN_TYPES or run.workflow_type in runner.housekeeping
    if is_own_code or (commands and isinstance(commands[-1], Terminal | ContinueAsNew)):
        return False
    calls = dict(outcome.calls).values()
    starts_child = any(
        isinstance(command, Send) and isinstance(command.message, StartChild)
        for command in commands
    )
    if has_successor:
        return bool(calls) or starts_child
    # Without workers, no step of a child could begin before the restart either.
    return not all(map(runner.may_begin, calls)) or (starts_child and not runner.serves_workers)
