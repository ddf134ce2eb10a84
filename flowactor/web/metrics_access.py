"""Puts ``/metrics`` on the dashboard's address behind the login. The probes beside it stay public,
because load balancers and Kubernetes have no credentials.
"""

from collections.abc import Sequence
from typing import Final

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from flowactor.security import Role
from flowactor.web.guard import Filter
from flowactor.web.visitors import Visitors

_PROBES: Final = ("/health", "/ready", "/safe-to-stop")
_NO_CREDENTIALS: Final = (
    "Send a reader's token in the header Authorization: Bearer TOKEN, or give the node a separate"
    " address for metrics with --metrics.\n"
)


def with_private_metrics(routes: Sequence[Route], visitors: Visitors) -> Sequence[Route]:
    """Make all routes but the probes require a reader, if the node has tokens."""

    def refusal(request: Request) -> Response | None:
        account = visitors.caller_of(request) or visitors.account_of(request)
        if account is not None and account.may(Role.READER):
            return None
        return PlainTextResponse(_NO_CREDENTIALS, 401, {"www-authenticate": "Bearer"})

    for route in routes:
        if visitors.logins is not None and route.path not in _PROBES:
            route.app = Filter(route.app, refusal)
    return routes
