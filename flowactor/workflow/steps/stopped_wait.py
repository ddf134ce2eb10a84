"""The wait of a saga, or of other cleanup code, for its ``stopped_calls`` to end."""

from contextlib import suppress
from typing import Final

from flowactor.errors import FlowactorError
from flowactor.workflow.cleanup import stopped_around
from flowactor.workflow.engine.context import current
from flowactor.workflow.logs import logger
from flowactor.workflow.messaging.messages import reply_to
from flowactor.workflow.scopes import CancelScope, from_ns
from flowactor.workflow.steps.definition import step
from flowactor.workflow.steps.stopped_calls import WAIT_STEP, StoppedCalls, StoppedChild

_NAMES_PER_STEP: Final = 1000
"""Keeps the arguments small. Replays compare them, so it must not change."""


@step(name=WAIT_STEP)
async def wait_for_stopped_steps(steps: list[str]) -> list[str]:  # noqa: ARG001
    """Return the steps that may still be running after the wait.

    Nodes recognize this step and answer it themselves (``cluster.attempts.saga_bodies``). This body
    runs only where no node executes the steps, so none has been left running.
    """
    return []


async def wait_until_ended(calls: StoppedCalls) -> None:
    """Wait for these calls to end, and warn if any may still be running. No later cleanup of the
    caller waits for them again.
    """
    scheduler = current("cleanup")
    names, children = list(calls.names), list(calls.children)
    for first in range(0, len(names), _NAMES_PER_STEP):
        for name in await wait_for_stopped_steps(names[first : first + _NAMES_PER_STEP]):
            logger.warning(
                "step %s may still be running while the run cleans up after it: it did not report"
                " its end within its cancel_timeout, or its node has stopped. Check that its effect"
                " is undone",
                name,
            )
    for child in children:
        await wait_for_child(child)
    for stopped in [calls, *stopped_around(scheduler, scheduler.acting_task("cleanup"))]:
        stopped.discard(names, children)


async def wait_for_child(child: StoppedChild) -> None:
    """Wait for the end of a cancelled child, and warn if it takes too long."""
    if child.start.reply is not None:
        return
    # The error means that the start was refused, so there is no child.
    with CancelScope(deadline=from_ns(child.due_ns)) as scope, suppress(FlowactorError):
        await reply_to(child.start)
    if scope.cancelled_caught:
        logger.warning(
            "child %r may still be running while the run cleans up after it: it did not end within"
            " its cancel_timeout. Check that its effect is undone",
            child.workflow_id,
        )
