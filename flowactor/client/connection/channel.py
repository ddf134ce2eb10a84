"""The interface between a client and a node, in the same process or over the network."""

from typing import Protocol

from flowactor.protocol.requests import Answer, Request


class Channel(Protocol):
    """Sends requests to a node and returns the answers. Many requests can be outstanding.

    A channel may deliver a request more than once. A request that must be applied at most once
    carries a session and a sequence number, and the state machine detects duplicates.
    """

    async def request(self, request: Request) -> Answer:
        """Return the node's answer, which may be ``Rejected``, within about ``request.timeout_ms``.

        Raises:
            Unavailable: no node answered; ``outcome_unknown`` is set if one may have received the
                request.
            DeadlineExceeded: a node received the request and did not answer in time.
            Refused: no node accepts this client.
            CallerError: the channel is closed.
        """
