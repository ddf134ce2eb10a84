"""Mutants of the tasks that begin and end without an interpreter."""

from typing import Any, Final

from attrs import evolve

from flowactor.machine.execution.task_patterns import TaskPatterns
from flowactor.tasks.kinds import JobKinds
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


@mutant(JobKinds._name, rule=RULE, workload=BACKLOG)
def pattern_fits_all_arguments(original: Original, kinds: Any, job: Any, form: str) -> Any:
    """A task that only newer code can call gets the options of the old code."""
    return original(kinds, job, "")


@mutant(
    TaskPatterns._agreed,
    rule=RULE,
    test="tests/machine/test_task_patterns.py::test_a_local_kind_needs_the_process_that_checked_it",
)
def owner_trusts_another_process(original: Original, patterns: Any, run: Any, first: Any) -> Any:
    """A task is scheduled for an owner whose classes refuse its arguments."""
    return original(patterns, run, evolve(first, only_for=""))
