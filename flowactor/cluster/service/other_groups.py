"""Handles requests from other Raft groups: delivering messages between runs, and reporting the
progress of a move of hash slots to this group.

Both first wait for ``leases.announced``. Before that, a new group may not accept the messages and
rows that the other groups send.
"""

from typing import Final

from flowactor.cluster.service.context import RequestContext
from flowactor.machine.messages.operations import Deliver
from flowactor.protocol.requests import Answer, DescribeMove, MoveProgress, Request


async def deliver(context: RequestContext, request: Request, body: Deliver) -> Answer:
    """Propose messages that runs have sent to runs of this group."""
    await context.leases.announced()
    context.check_level(body)
    delivered: Answer = await context.group.submit(body, request.timeout_ms / 1000)
    return delivered


async def describe_move(context: RequestContext, _request: Request, body: DescribeMove) -> Answer:
    """Return how many of the moving rows this group has received."""
    await context.leases.announced()
    return MoveProgress(context.group.machine.copied(body.move))


HANDLERS: Final = (deliver, describe_move)
