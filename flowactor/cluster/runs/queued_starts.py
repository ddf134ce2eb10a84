"""Holds back the answer to a start until its queue knows the run."""

import trio

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.limits import TICK_SECONDS
from flowactor.machine.messages.operations import Lane
from flowactor.machine.replies import Started

__all__ = ["wait_until_queued"]


async def wait_until_queued(group: ExecutionGroup, reply: object) -> None:
    """Otherwise the caller's next start could reach a queue in another group before this one."""
    if not isinstance(reply, Started):
        return
    queued = group.machine.records.resident["queued_runs"].get(reply.run_id, "")
    if queued is not None:
        lane, seconds = Lane(reply.workflow_id, reply.run_id, queued.actor), 0.002
        while group.machine.outbox.is_waiting(lane):
            await trio.sleep(seconds)
            seconds = min(1.5 * seconds, TICK_SECONDS)
