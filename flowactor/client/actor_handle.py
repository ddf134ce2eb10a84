"""``ActorHandle``: the keyed actor of one key, as clients see it."""

from collections.abc import Callable, Coroutine
from typing import Any, Generic, TypeVar, TypeVarTuple, overload

from flowactor.client.connection.request_sender import expect
from flowactor.client.handle import WorkflowHandle
from flowactor.client.streams import StreamReader
from flowactor.errors import InvalidInput
from flowactor.identity import actor_of
from flowactor.limits import PAGE_ITEMS_MAX
from flowactor.machine.requests import DiscardMessages, RedeliverMessages, SkipMessage
from flowactor.machine.requests.control import Choice
from flowactor.protocol.calls import FailedMessage, FailedMessagePage, ReadFailedMessages
from flowactor.protocol.run_views import RunView
from flowactor.workflow import Span, Stream
from flowactor.workflow.keyed.definition import delete

A = TypeVar("A")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class ActorHandle(Generic[A]):
    """A client's handle to a keyed actor. The first message creates the actor; creating the handle
    does not send a request.

    Attributes:
        key: the actor's key.
        id: the actor's type and key in the form that the command line accepts, such as
            ``Cart/alice``.
    """

    def __init__(self, run: WorkflowHandle[Any]) -> None:
        self.id = run.id
        self.key = actor_of(run.id)[1]
        self._run = run

    def __repr__(self) -> str:
        return f"<ActorHandle {self.id!r}>"

    @overload
    async def update(
        self,
        update: Callable[[A, *Ts], Coroutine[Any, Any, T]],
        /,
        *args: *Ts,
        id: str | None = None,
        timeout: Span | None = None,
    ) -> T: ...
    @overload
    async def update(
        self,
        update: Callable[[A, *Ts], T],
        /,
        *args: *Ts,
        id: str | None = None,
        timeout: Span | None = None,
    ) -> T: ...
    @overload
    async def update(
        self, update: str, /, *args: object, id: str | None = None, timeout: Span | None = None
    ) -> Any: ...
    async def update(  # type: ignore[misc]  # mypy compares *Ts with *Any argument by argument
        self,
        update: Any,
        /,
        *args: Any,
        id: str | None = None,  # noqa: A002 - the name in the public API
        timeout: Span | None = None,
    ) -> Any:
        """Call an update, given as ``Cart.add`` or by name, and wait for its result. Calls with the
        same ``id`` within 4 days take effect once and get the same answer.

        Raises:
            UpdateFailed: the validator or the handler raised an exception (available as
                ``__cause__``). The actor's state is unchanged.
            InvalidInput: an argument has the wrong type; the message contains its path.
            NotFound: no node has registered the actor type, or it has no such update.
            AlreadyExists: the ``id`` was used for another update, or with other arguments.
            DeadlineExceeded: no answer within ``timeout`` seconds. The update keeps running.
        """
        return await self._run.update(update, *args, id=id, timeout=timeout)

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
    async def signal(  # type: ignore[misc]  # as for update
        self,
        signal: Any,
        /,
        *args: Any,
        id: str | None = None,  # noqa: A002 - as for update
    ) -> None:
        """Send a signal, which is a message without a reply, and return once it is recorded. If
        several signals have the same ``id`` within 4 days, only the first is delivered.
        """
        await self._run.signal(signal, *args, id=id)

    @overload
    async def query(self, query: Callable[[A, *Ts], T], /, *args: *Ts) -> T: ...
    @overload
    async def query(self, query: str, /, *args: object) -> Any: ...
    async def query(self, query: Any, /, *args: Any) -> Any:  # type: ignore[misc]  # as for update
        """Call a query. It sees the state as of the last fully handled message, and does not create
        or wake the actor.
        """
        return await self._run.query(query, *args)

    async def delete(self) -> bool:
        """Delete the actor's attributes and reminders, after all earlier messages have been
        handled.

        The next message creates a new actor. Failed messages are kept until they are redelivered or
        discarded. Returns False if the actor had no state.
        """
        return await self._run.update(delete)

    def stream(self, stream: Stream[T], *, after: int = 0, follow: bool = True) -> StreamReader[T]:
        """Read the values that the actor's handlers and steps have sent, like
        ``WorkflowHandle.stream``. With ``follow``, the reader never ends. It raises ``NotFound`` if
        the actor has not received a message yet.
        """
        return self._run.stream(stream, after=after, follow=follow)

    async def describe(self) -> RunView:
        """Return the actor's status, attributes, reminders, current message and number of failed
        messages.

        Raises:
            NotFound: the actor has never received a message, or was deleted and has expired.
        """
        return await self._run.describe()

    async def resume(self) -> bool:
        """Resume a parked actor after you have fixed the cause. Returns False if it is not
        parked.
        """
        return await self._run.resume()

    async def skip(self, reason: str = "") -> bool:
        """Abandon the message that the actor is waiting in or parked on, and continue with the next
        one. Returns False if there is no such message.
        """
        return await self._run.control(SkipMessage, reason=reason)

    async def failed_messages(
        self, *, after: int = 0, limit: int | None = None
    ) -> list[FailedMessage]:
        """List the messages whose handler raised, oldest first. These can be signals, reminders, or
        notifications that a child has ended.

        Args:
            after: return only messages whose ``number`` is higher than this.
            limit: the maximum number of messages to return. By default, all are returned.

        Raises:
            NotFound: as for ``describe``.
        """
        if limit is not None and (type(limit) is not int or limit < 1):
            raise InvalidInput(f"limit is {limit!r:.80}, but it must be 1 or more, or None for all")
        run = self._run
        found = list[FailedMessage]()
        while wanted := PAGE_ITEMS_MAX if limit is None else limit - len(found):
            body = ReadFailedMessages(run.id, run.run_id, after, wanted)
            page = expect(await run._sender.read(body), FailedMessagePage)  # noqa: SLF001
            if not page.messages:
                break
            found += page.messages
            after = found[-1].number
        return found

    async def redeliver(self, message: FailedMessage | int | None = None) -> bool:
        """Put a failed message, or by default all of them, at the end of the actor's inbox. Returns
        False if there is no such failed message.

        The handler starts again from the beginning, as a retry: finished calls get their results,
        and unfinished steps keep their idempotency keys. If a call may repeat an effect, the actor
        is parked until you call ``decide``.

        When you redeliver all messages, the first 1,000 messages or 4 MiB are processed immediately
        and the rest in the background. A message that fails again is kept under a new number.
        """
        return await self._run.control(RedeliverMessages, number=_number_of(message))

    async def decide(self, choice: Choice, *, call: str = "", remaining: bool = False) -> bool:
        """Answer the question of a redelivered message, as ``WorkflowHandle.decide`` does."""
        return await self._run.decide(choice, call=call, remaining=remaining)

    async def discard(self, message: FailedMessage | int | None = None) -> bool:
        """Delete a failed message, or by default all of them, without handling it. Returns False if
        there is no such failed message.

        When you discard all messages, the first 1,000 messages or 4 MiB are deleted immediately and
        the rest in the background.
        """
        return await self._run.control(DiscardMessages, number=_number_of(message))


def _number_of(message: FailedMessage | int | None) -> int | None:
    return message.number if isinstance(message, FailedMessage) else message
