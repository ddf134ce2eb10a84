"""Answers a client that has neither a token nor a certificate, on a node with tokens.

Such a client may connect, because ``flowactor health`` is a probe and has no credentials. All its
other requests are refused.

A node of level 12 joins a cluster as a client without a token, and so does each further process of
its ``--cores``. Their requests are allowed for as long as the cluster could admit such a node.
"""

from collections.abc import Callable
from typing import Final

from flowactor.cluster.api.access import Access
from flowactor.errors import Forbidden
from flowactor.machine.operations import OpenSession
from flowactor.placement.operations import AdmitNode
from flowactor.protocol.node_checks import CheckReady, CheckSafeToStop
from flowactor.protocol.requests import Answer, DescribeCluster, Request

NO_CREDENTIALS: Final = (
    "this node requires a token: create one with `flowactor cert token`, and pass it as token=,"
    " --token or FLOWACTOR_TOKEN"
)
_PROBES: Final = (CheckReady, CheckSafeToStop)
_JOINING: Final = (OpenSession, AdmitNode, DescribeCluster)


async def serve_anonymous(
    access: Access, admits_old_nodes: Callable[[], bool], request: Request
) -> Answer:
    """Pass the allowed requests on to ``access``, which also audits the refusal of the others."""
    body = request.body
    if isinstance(body, _PROBES) or (isinstance(body, _JOINING) and admits_old_nodes()):
        return await access.request(request)
    return access.refuse(body, Forbidden(NO_CREDENTIALS))
