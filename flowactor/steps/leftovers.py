"""Delays the outcome of an attempt that has timed out, while its asyncio tasks are ending.

A cancelled body gets only a moment to clean up, and is then abandoned. If it has leftovers
(``workflow.steps.attempt_tasks``), the node or the worker waits longer, so that they do not run
beside the retry.
"""

import trio

from flowactor.limits import LOOK_SECONDS
from flowactor.workflow import StepInfo


def has_leftovers(info: StepInfo) -> bool:
    """True if the cancelled body of this attempt is still ending its asyncio tasks."""
    return info.tasks is not None and info.tasks.has_leftovers


async def wait_for_leftovers(info: StepInfo) -> None:
    """Wait until the attempt has no leftovers, for at most its ``cancel_timeout``."""
    assert info.tasks is not None, "only for an attempt that has leftovers"
    with trio.move_on_after(info.tasks.limit_seconds):
        while info.tasks.has_leftovers:  # noqa: ASYNC110  # they end in another thread
            await trio.sleep(LOOK_SECONDS)
