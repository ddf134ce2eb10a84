"""Mutants of the context that follows a call."""

from contextlib import AbstractContextManager, nullcontext
from typing import Final

from attrs import evolve

from flowactor.codec.payloads.context_envelope import context_of
from flowactor.workflow import contexts
from flowactor.workflow.engine.scheduler import Scheduler
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.tenants import with_tenants
from simulations.workflows import app

TENANTS: Final = Workload(
    lambda seed: with_tenants(evolve(swarm.draw(seed), app=app, acts=(), old=(), invariants=()))
)


@mutant(contexts.receiving, rule="context_follows_the_call", workload=TENANTS)
def callers_context_stays_in_the_run(
    _original: Original, scheduler: Scheduler, arguments: bytes
) -> AbstractContextManager[None]:
    """The context of a signal is never removed again, so later handlers see an earlier caller."""
    scheduler.values = {**scheduler.values, **context_of(arguments)}
    return nullcontext()
