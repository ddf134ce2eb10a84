"""Mutants of the interpreter: how workflow code goes on, and how it ends."""

import sys
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from flowactor.machine.commands import Send
from flowactor.workflow.engine import disposal
from flowactor.workflow.engine.interpreter import Interpreter
from flowactor.workflow.engine.scheduler import Scheduler, StopReason
from flowactor.workflow.guards import endless_loops
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import scripted
from simulations.scenarios import a_loop_that_never_waits, one_at_a_time

LOOPS = "tests/workflow/guards/test_endless_loops.py"


@mutant(
    Scheduler.settle,
    rule="condition_is_true_on_resumption",
    workload=scripted(one_at_a_time.STORY),
)
def all_conditions_first(original: Original, scheduler: Scheduler) -> StopReason:
    """All conditions are evaluated before the first task resumes, and it can make others false."""
    scheduler.level = 1
    rest: StopReason = original(scheduler)
    return rest


@mutant(
    endless_loops.turns_allowed,
    rule="endless_loop_ends",
    workload=scripted(a_loop_that_never_waits.STORY),
    seeds=1,
)
def loop_goes_on(original: Original, level: int, recorded: int | None) -> int:
    """An endless loop keeps the node of its owner busy for ever."""
    return sys.maxsize


@mutant(
    Interpreter._deliver_next,
    rule="busy_code_receives_events",
    test=f"{LOOPS}::test_code_that_never_waits_but_issues_commands_receives_events",
)
def events_wait_for_busy_code(original: Original, interpreter: Interpreter, work: Any) -> bool:
    """Code that issues commands without ever waiting receives no signal and no cancellation."""
    interpreter._scheduler.level = 1
    return bool(original(interpreter, work))


@mutant(
    disposal.close_permanently,
    rule="closed_code_never_runs",
    test=f"{LOOPS}::test_a_run_that_swallows_everything_can_be_closed",
)
def closed_code_runs_again(original: Original, body: Coroutine[Any, Any, Any]) -> None:
    """Code that ignores its end goes on when Python frees it, in the middle of another run."""
    with suppress(BaseException):
        body.close()


@mutant(
    Scheduler.emit,
    rule="activations_are_bounded",
    test="tests/cluster/runs/test_backlogs.py::test_an_activation_starts_a_limited_number_of_children",
)
def all_children_start_at_once(
    original: Original, scheduler: Scheduler, command: Any, payload_bytes: int = 0
) -> None:
    """One log entry starts all children of a run, and stalls every node that applies it."""
    original(scheduler, command, 0 if isinstance(command, Send) else payload_bytes)
