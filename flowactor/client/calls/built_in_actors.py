"""Calls to the actors behind queues, schedules and ``debounce``."""

from typing import Any

from flowactor.client.connection.request_sender import RequestSender
from flowactor.client.handle import WorkflowHandle
from flowactor.client.selection import Selection
from flowactor.errors import FlowactorError, UpdateFailed
from flowactor.identity import ACTOR_VERSION, actor_of
from flowactor.protocol.selection import Criteria
from flowactor.workflow import App


class BuiltInActors:
    """The actors of one type. Their class is in the library, which a client cannot import."""

    def __init__(self, sender: RequestSender, actor_type: str) -> None:
        self._sender = sender
        self._type = actor_type

    async def names(self, prefix: str = "") -> list[str]:
        """The keys with this prefix of those that have ever had a message, sorted."""
        found = Selection(self._sender, Criteria((self._type,), id_prefix=f"{self._type}/{prefix}"))
        return [actor_of(run.workflow_id)[1] async for run in found]

    async def view(self, key: str) -> Any:
        """The answer to the query ``view``."""
        return await self.query(key, "view")

    async def query(self, key: str, name: str, *args: object) -> Any:
        """The answer to any query."""
        return await self._handle(key).query(self._method(name), *args)

    async def update(self, key: str, name: str, *args: object) -> Any:
        """Call an update. Its refusal is raised like any other refused request."""
        try:
            return await self._handle(key).update(
                self._method(name), *args, timeout=self._sender.timeout
            )
        except UpdateFailed as error:
            if isinstance(error.__cause__, FlowactorError):
                raise error.__cause__ from None
            raise

    def _handle(self, key: str) -> WorkflowHandle[Any]:
        return WorkflowHandle(self._sender, f"{self._type}/{key}", "", Any)

    def _method(self, name: str) -> Any:
        return getattr(App([]).get(self._type, ACTOR_VERSION).cls, name)
