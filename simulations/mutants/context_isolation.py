"""Mutants of the context that follows a call."""

from contextlib import AbstractContextManager, nullcontext
from contextvars import Context
from typing import Any, Final

from attrs import evolve

from flowactor.cluster.user_code import hosted_run
from flowactor.codec.payloads.context_envelope import context_of
from flowactor.machine.actors.lifecycle import KeyedActors
from flowactor.workflow import contexts
from flowactor.workflow.engine.run_context import RunContext
from flowactor.workflow.engine.scheduler import Scheduler
from simulations import swarm
from simulations.context_isolation import with_context_isolation
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload, scripted
from simulations.scenarios import children_in_other_groups
from simulations.workflows import app

CONTEXT_ISOLATION: Final = Workload(
    lambda seed: with_context_isolation(
        evolve(swarm.draw(seed), app=app, acts=(), old=(), invariants=())
    )
)
_SHARED: Final = Context()


@mutant(contexts.receiving, rule="context_follows_the_call", workload=CONTEXT_ISOLATION)
def callers_context_stays_in_the_run(
    _original: Original, scheduler: Scheduler, arguments: bytes
) -> AbstractContextManager[None]:
    """The context of a signal is never removed again, so later handlers see an earlier caller."""
    scheduler.values = {**scheduler.values, **context_of(arguments)}
    return nullcontext()


@mutant(RunContext.for_main_task, rule="runs_share_no_variables", workload=CONTEXT_ISOLATION)
def main_task_lacks_the_runs_variables(_original: Original, _context: RunContext) -> Context:
    """The main task does not see the tenant that the constructor has set."""
    return Context()


@mutant(RunContext.__init__, rule="runs_share_no_variables", workload=CONTEXT_ISOLATION)
def runs_share_their_variables(original: Original, context: RunContext) -> None:
    """A run sees the tenant that the constructor of another run has set."""
    original(context)
    context._variables = _SHARED


@mutant(
    hosted_run._with_attributes,
    rule="found_by_attributes",
    workload=scripted(children_in_other_groups.STORY),
)
def child_lacks_its_searchable_keys(original: Original, command: Any, searchable: Any) -> Any:
    """A search by tenant does not find the children of the tenant's runs."""
    return command


@mutant(
    KeyedActors._change,
    rule="found_by_attributes",
    test="tests/features/context/test_searchable.py::test_an_actor_keeps_its_first_value_until_it_is_deleted",
)
def actor_lacks_its_searchable_keys(original: Original, actors: Any, run: Any, end: Any) -> None:
    """A search by tenant does not find the tenant's actors."""
    original(actors, run, evolve(end, attributes=()))
