"""Keeps polling schedules, such as the relay of an outbox, running while a group is stopped.

The runs of a schedule are spread over all groups, so the schedule soon waits for a run in the
stopped group, and then starts no more. Until the group is back, the first node that is up starts
the same call under ids that belong to running groups.
"""

from contextlib import suppress
from typing import Final

import trio

from flowactor.client import Client
from flowactor.cluster.api.reachability import Reachability
from flowactor.errors import FlowactorError, Unavailable
from flowactor.identity import NodeId, slot_of
from flowactor.limits import SLOTS
from flowactor.ports import Clock
from flowactor.workflow import Schedule

_LOOK_SECONDS: Final = 2
_RUN_SECONDS_MAX: Final = 60
"""How long to wait for a run. Its group may stop too."""


async def take_over(
    schedule: Schedule,
    node: NodeId,
    client: Client,
    reachability: Reachability,
    clock: Clock,
) -> None:
    """Run the schedule's call whenever it is this node's turn, until cancelled. ``client`` must not
    wait for stopped groups.
    """
    began = trio.current_time()
    while True:
        await trio.sleep_until(began + max(_LOOK_SECONDS, schedule.every or 0))
        began = trio.current_time()
        known = reachability.topology
        stopped = set(filter(reachability.seems_stopped, known.groups))
        if stopped and node == min(filter(reachability.is_up, known.nodes), default=0):
            # A workflow id hashes to a slot, which belongs to a group. Try ids until one falls into
            # a group that is running.
            ids = (f"{schedule.name}@stand-in-{clock.now_ns() + number}" for number in range(SLOTS))
            free = next((each for each in ids if known.slots[slot_of(each)] not in stopped), "")
            with trio.move_on_after(_RUN_SECONDS_MAX), suppress(FlowactorError):
                if free and not await _is_paused(client, schedule):
                    await client.execute(schedule.call, id=free)


async def _is_paused(client: Client, schedule: Schedule) -> bool:
    """False if that cannot be known. Raises ``NotFound`` if the schedule was deleted."""
    with suppress(Unavailable):
        return (await client.schedules.describe(schedule)).paused
    return False
