"""Holds: the pause of a run, and the delay of its start. Since level 4.

A run that is held keeps its status, owner and epoch. It has no activation, and no attempt of a step
begins. Everything else goes on, and waits in its inbox: timers, messages, outcomes of attempts.
"""

from typing import Final

from attrs import evolve

from flowactor.machine.history import Held, Released
from flowactor.machine.live_state import LiveState
from flowactor.machine.notices import HoldChanged
from flowactor.machine.operations import KeepResult
from flowactor.machine.replies import RunStatus
from flowactor.machine.state import Hold, RunState, StepState
from flowactor.machine.steps import restart_steps

__all__ = ["delay", "end_delay", "keep_result", "pause", "unpause"]

_NONE: Final = Hold()


def pause(live: LiveState, run: RunState, note: str) -> bool:
    """Pause a run. Returns False if it is paused already."""
    hold = live.hold_of(run.run_id) or _NONE
    if not hold.paused:
        _change(live, run, evolve(hold, paused=True, note=note), Held(note))
    return not hold.paused


def unpause(live: LiveState, run: RunState) -> bool:
    """End the pause of a run. Returns False if it has none."""
    hold = live.hold_of(run.run_id) or _NONE
    if hold.paused:
        _change(live, run, evolve(hold, paused=False, note=""), Released())
    return hold.paused


def delay(live: LiveState, run: RunState, until_ns: int) -> None:
    """Let a new run wait."""
    _change(live, run, Hold(until_ns=until_ns), Held("", until_ns))


def end_delay(live: LiveState, run: RunState) -> bool:
    """Let a delayed run begin, unless it is paused. Returns False if it has no delay."""
    hold = live.hold_of(run.run_id) or _NONE
    if hold.until_ns:
        _change(live, run, evolve(hold, until_ns=0), Released(of_delay=True))
    return bool(hold.until_ns)


def _change(live: LiveState, run: RunState, hold: Hold, fact: Held | Released) -> None:
    is_held = hold.paused or bool(hold.until_ns)
    live.set_hold(run, hold if is_held else None)
    live.record(run, fact)
    live.notices.append(HoldChanged(run.run_id, is_held))
    if not is_held and hold.has_new_owner and run.status is RunStatus.RUNNING:
        restart_steps(live, run)


def keep_result(live: LiveState, operation: KeepResult) -> None:
    """Move the result of an attempt to the inbox of a run that is held."""
    run, result = live.open.get(operation.run_id), operation.result
    if run is not None and run.epoch == operation.epoch and live.hold_of(run.run_id):
        step = run.steps.get(result.step)
        if step is not None and (step.state, step.attempt) == (StepState.RUNNING, result.attempt):
            live.drop_step(run, result.step)
            live.enqueue(run, result)
            return
    live.refuse(operation.run_id, "KeepResult", "the run is not held, or the attempt is over")
