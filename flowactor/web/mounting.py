"""Decides who may use a dashboard or an HTTP API that is mounted in the user's own service.

The service's login does not necessarily cover a mounted application: FastAPI's ``dependencies=``,
for example, apply only to its own routes. So the program passes a function, ``allow``, which sees
every request first.
"""

import inspect
from collections.abc import Awaitable, Callable
from typing import Final

from starlette.requests import Request
from starlette.types import ASGIApp, Receive, Scope, Send

from flowactor.errors import ConfigurationError

Allow = Callable[[Request], bool | Awaitable[bool | None] | None]


class OnlyIfAllowed:
    """Middleware that passes a request on to ``app`` only if ``allow`` returns True for it. Other
    requests get the response that ``refusal`` makes.

    An exception of ``allow`` reaches the service, which may turn it into a response of its own.
    """

    def __init__(self, app: ASGIApp, allow: Allow, refusal: Callable[[], ASGIApp]) -> None:
        self._app: Final = app
        self._allow: Final = allow
        self._refusal: Final = refusal

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "websocket":
            await send({"type": "websocket.close"})  # which becomes a 403
        elif scope["type"] != "http" or await self._is_allowed(Request(scope)):
            await self._app(scope, receive, send)
        else:
            await self._refusal()(scope, receive, send)

    async def _is_allowed(self, request: Request) -> bool:
        verdict: object = self._allow(request)
        if inspect.isawaitable(verdict):
            verdict = await verdict
        # An anonymous user, a redirect and a method that was not called are all truthy.
        if verdict and verdict is not True:
            raise ConfigurationError(
                f"allow= must return True or False, but it returned a {type(verdict).__name__}"
            )
        return bool(verdict)
