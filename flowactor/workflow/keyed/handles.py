"""``ActorRef``: a keyed actor, as workflows and other actors see it."""

from collections.abc import Callable, Coroutine
from typing import Any, Final, Generic, TypeVar, TypeVarTuple, overload

from flowactor.errors import WorkflowMisuse
from flowactor.identity import actor_of
from flowactor.levels import SELF_DELETION
from flowactor.workflow.definition import HandlerKind
from flowactor.workflow.engine.context import current, inside
from flowactor.workflow.guards.awaits import must_await, refuse_await
from flowactor.workflow.keyed.definition import actor_id, delete
from flowactor.workflow.messaging.handles import call_handler, get_handle
from flowactor.workflow.reminders import HANDLING, delete_actor

A = TypeVar("A")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class ActorRef(Generic[A]):
    """A reference to a keyed actor. Each call sends a message, with the same guarantees and errors
    as ``RunHandle``.

    Attributes:
        key: the actor's key.
        id: the actor's type and key, such as ``Cart/alice``.
    """

    def __init__(self, name: str) -> None:
        self.id: Final = name
        self.key: Final = actor_of(name)[1]

    def __repr__(self) -> str:
        return f"<ActorRef {self.id!r}>"

    @overload
    async def update(
        self,
        update: Callable[[A, *Ts], Coroutine[Any, Any, T]],
        /,
        *args: *Ts,
        id: str | None = None,
    ) -> T: ...
    @overload
    async def update(
        self, update: Callable[[A, *Ts], T], /, *args: *Ts, id: str | None = None
    ) -> T: ...
    @overload
    async def update(self, update: str, /, *args: object, id: str | None = None) -> Any: ...
    @must_await  # type: ignore[misc]  # mypy compares *Ts with *Any argument by argument
    async def update(self, update: Any, /, *args: Any, id: str | None = None) -> Any:  # noqa: A002
        """Call an update and wait for its result."""
        return await call_handler((self.id, ""), HandlerKind.UPDATE, update, args, id)

    @overload
    async def signal(
        self,
        signal: Callable[[A, *Ts], Coroutine[Any, Any, None] | None],
        /,
        *args: *Ts,
        id: str | None = None,
    ) -> None: ...
    @overload
    async def signal(self, signal: str, /, *args: object, id: str | None = None) -> None: ...
    @must_await  # type: ignore[misc]  # as for update
    async def signal(self, signal: Any, /, *args: Any, id: str | None = None) -> None:  # noqa: A002
        """Send a signal, and return once it is in the actor's inbox. If several runs or clients
        send signals with the same ``id`` within 4 days, only the first is delivered.
        """
        await get_handle(self.id).signal(signal, *args, id=id)

    @overload
    async def query(self, query: Callable[[A, *Ts], T], /, *args: *Ts) -> T: ...
    @overload
    async def query(self, query: str, /, *args: object) -> Any: ...
    @must_await  # type: ignore[misc]  # as for update
    async def query(self, query: Any, /, *args: Any) -> Any:
        """Call a query. Because the answer must be recorded, the query waits in the actor's inbox
        and fails in the same ways as an update.
        """
        return await call_handler((self.id, ""), HandlerKind.QUERY, query, args, None)

    @must_await
    async def delete(self) -> bool:
        """Delete the actor's attributes and reminders. Returns False if it had none.

        When called from one of the actor's own handlers, this works like ``fa.delete_actor()``.
        """
        scheduler = current("delete")
        # ``HANDLING`` is set inside an actor's handler.
        handling = HANDLING.get(None)
        if handling and scheduler.info.workflow_id == self.id and scheduler.level >= SELF_DELETION:
            delete_actor()  # a message to itself would wait for this handler
            return handling.has_state()
        return await self.update(delete)


@overload
def get_actor(actor: type[A], key: str) -> ActorRef[A]: ...
@overload
def get_actor(actor: str, key: str) -> ActorRef[Any]: ...
def get_actor(actor: Any, key: str) -> ActorRef[Any]:
    """Return a reference to a keyed actor, given its class or type name. Use it in a workflow or an
    actor. This does not send a message.

    Raises:
        InvalidInput: the class is not an actor, or the key is not a string.
    """
    if not inside():
        raise WorkflowMisuse("fa.get_actor works only in workflow code: use client.get_actor")
    reference: ActorRef[Any] = ActorRef(actor_id(actor, key))
    refuse_await("fa.get_actor")
    return reference
