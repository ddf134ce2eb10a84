"""Mutants of the tasks that begin and end without an interpreter."""

from typing import Any, Final

from attrs import evolve

from flowactor.machine.execution.task_patterns import TaskPatterns
from flowactor.machine.owners.ownership import Ownership
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import scripted
from simulations.scenarios import a_backlog_of_tasks

RULE: Final = "task_begins_by_pattern"
BACKLOG: Final = scripted(a_backlog_of_tasks.STORY)


@mutant(TaskPatterns._agreed, rule=RULE, workload=BACKLOG)
def pattern_fits_every_kind(original: Original, patterns: Any, run: Any, first: Any) -> Any:
    """A task gets the retry policy and the timeout of another task."""
    return original(patterns, run, evolve(first, kind=min(patterns._by_kind)))


@mutant(
    TaskPatterns._counts,
    rule=RULE,
    test="tests/machine/test_task_patterns.py::test_a_pattern_ends_with_its_process_or_term",
)
def pattern_outlives_its_process(original: Original, patterns: Any, declared: Any) -> bool:
    """After a deploy, tasks still get the options of the old code."""
    return True


@mutant(
    Ownership.recover,
    rule=RULE,
    test="tests/machine/test_task_patterns.py::test_only_a_task_that_has_not_begun_gets_new_options",
)
def recovered_task_keeps_old_options(original: Original, ownership: Any, operation: Any) -> None:
    """A task that only the new code can call runs with the time limit of the old code."""
    original(ownership, evolve(operation, options=None))
