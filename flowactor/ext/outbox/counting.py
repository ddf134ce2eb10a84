"""Keeps the size of an outbox up to date while the schedule of its relay is paused or deleted.

Only the relay's step can read the database. So a round that finds its schedule stopped starts a
*counting run* of the same step, which delivers nothing. Each counting run starts the next one,
until the schedule is active again.
"""

from contextlib import suppress
from typing import Final

import flowactor as fa
from flowactor.ext import system

_INTERVAL_SECONDS: Final = 5
_RETENTION: Final = fa.Retention(completed=60, failed=3600)


def is_counting_run(relay: str) -> bool:
    """True if the current step belongs to a counting run of this relay."""
    return fa.step_info().workflow_id.startswith(_prefix(relay))


async def continue_if_stopped(client: fa.Client, relay: str) -> bool:
    """Start the next counting run if the relay's schedule is stopped, and return whether it is."""
    try:
        if not (await client.schedules.describe(relay)).paused:
            return False
    except fa.NotFound:
        pass  # it has been deleted
    except fa.FlowactorError:
        if not is_counting_run(relay):
            return False  # the next round asks again
    # Each interval has one id, so two series of counting runs merge into one.
    interval, elapsed = divmod(system.now(), _INTERVAL_SECONDS)
    with suppress(fa.FlowactorError):  # the status still says that the relay is stopped
        await client.start(
            relay,
            id=f"{_prefix(relay)}{interval + 1:.0f}",
            delay=_INTERVAL_SECONDS - elapsed + 1,
            retention=_RETENTION,
        )
    return True


def _prefix(relay: str) -> str:
    return f"{relay}~count-"
