"""Handles requests from other groups: message deliveries, and the progress of a slot move.

Both wait until this node has announced itself, because a new group may accept messages and rows
only once it has reached the level of the other groups.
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
