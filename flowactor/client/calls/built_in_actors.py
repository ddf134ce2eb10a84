"""Calls to the actors behind queues, schedules and ``debounce``.

Each of these features is implemented as a keyed actor: a stored object with the workflow id
``TYPE/KEY``. For example, the key of a schedule's actor is the schedule's name.
"""

from typing import Any

from flowactor.client.connection.request_sender import RequestSender
from flowactor.client.handle import WorkflowHandle
from flowactor.client.selection import Selection
from flowactor.errors import FlowactorError, UpdateFailed
from flowactor.identity import ACTOR_VERSION, actor_of
from flowactor.protocol.selection import Criteria
from flowactor.workflow import App


class BuiltInActors:
    """Calls the actors of one type. Methods are given by name, because the actors' classes are in
    ``flowactor.library``, a higher layer that the client must not import.
    """

    def __init__(self, sender: RequestSender, actor_type: str) -> None:
        self._sender = sender
        self._type = actor_type

    async def names(self, prefix: str = "") -> list[str]:
        """Return the sorted keys with this prefix, of all actors that have had a message."""
        found = Selection(self._sender, Criteria((self._type,), id_prefix=f"{self._type}/{prefix}"))
        return [actor_of(run.workflow_id)[1] async for run in found]

    async def view(self, key: str) -> Any:
        """The answer to the query ``view``."""
        return await self.query(key, "view")

    async def query(self, key: str, name: str, *args: object) -> Any:
        """The answer to any query."""
        return await self._handle(key).query(self._method(name), *args)

    async def update(self, key: str, name: str, *args: object) -> Any:
        """Call an update. If its handler raises one of flowactor's errors, raise that error itself
        instead of ``UpdateFailed``, as for any other refused request.
        """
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
        """Look up a method of the actor's class. Even an empty ``App`` has the built-in actors."""
        return getattr(App([]).get(self._type, ACTOR_VERSION).cls, name)
