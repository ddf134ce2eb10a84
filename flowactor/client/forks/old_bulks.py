"""Keeps the rules of 0.9.0 for the bulk retries that clients of that release start.

Nodes plan the forks of a bulk operation. Those clients left the options empty unless their caller
had chosen them, which meant new keys, and ``matching="checked"``: such a retry reuses closing calls
without asking, and is not refused because of its parent or its earlier failures.
"""

import logging
from typing import Any

from attrs import evolve

from flowactor.machine.events import CallRole, EarlierCall, Forked, RunEvent, RunStarted
from flowactor.machine.requests import ForkRun
from flowactor.protocol.bulk import StartBulk


def has_old_defaults(bulk: StartBulk) -> bool:
    """True if a client of 0.9.0 has left out an option. Newer clients always send both."""
    return not (bulk.option and bulk.keys)


def with_old_defaults(fork: ForkRun, bulk: StartBulk) -> ForkRun:
    """Remove the questions that the client does not expect from a fork that is planned as usual."""
    forked = evolve(fork.plan.forked, guards=None)
    if not bulk.keys:
        logging.getLogger("flowactor").warning(
            "the retry of %r uses new idempotency keys, because a client of 0.9.0 has started it",
            fork.workflow_id,
        )
        if forked.checkpointed:
            forked = evolve(forked, checkpointed=evolve(forked.checkpointed, may_start_over=False))
    plan = fork.plan.with_forked(forked)
    if bulk.option:
        return evolve(fork, plan=plan)
    inbox = tuple(map(_without_questions, plan.inbox))
    return evolve(fork, plan=evolve(plan, inbox=inbox), is_strict=False)


def _without_questions(event: RunEvent) -> RunEvent:
    def relaxed(source: Any) -> Any:
        return evolve(source, earlier=tuple(map(_unasked, source.earlier)))

    if isinstance(event, RunStarted) and event.origin:
        return evolve(event, origin=relaxed(event.origin))
    return relaxed(event) if isinstance(event, Forked) else event


def _unasked(call: EarlierCall) -> EarlierCall:
    if call.may_be_undone:  # 0.9.0 repeats such a call
        call = evolve(call, outcome=None, run_id="", role=CallRole.NONE, may_be_undone=False)
    role = CallRole.NONE if call.role is CallRole.CLEANUP_BATCH else call.role
    return evolve(call, role=role, needs_decision=False)
