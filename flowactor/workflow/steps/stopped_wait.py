"""The built-in step with which a saga waits for its ``stopped_calls`` to end."""

from typing import Final

from flowactor.workflow.logs import logger
from flowactor.workflow.steps.definition import step
from flowactor.workflow.steps.stopped_calls import StoppedCalls

_NAMES_PER_STEP: Final = 1000
"""Keeps the arguments small. Replays compare them, so it must not change."""


@step(name="flowactor.wait_for_stopped_steps")
async def wait_for_stopped_steps(steps: list[str]) -> list[str]:  # noqa: ARG001
    """Return the steps that may still be running after the wait.

    Nodes recognize this step and answer it themselves (``cluster.attempts.saga_bodies``). This body
    runs only where no node executes the steps, so none has been left running.
    """
    return []


async def wait_until_ended(calls: StoppedCalls) -> None:
    """Wait for the functions of these calls to end, and warn if any may still be running."""
    for first in range(0, len(calls.names), _NAMES_PER_STEP):
        for name in await wait_for_stopped_steps(calls.names[first : first + _NAMES_PER_STEP]):
            logger.warning(
                "step %s may still be running while its saga compensates: it did not report its end"
                " within its cancel_timeout, or its node has stopped. Check that its effect is"
                " undone",
                name,
            )
