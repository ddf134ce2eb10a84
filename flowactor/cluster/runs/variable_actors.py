"""Serves the reads, writes and watches of cluster variables, with one actor for each variable. A
variable has an actor on this node while it is in use here.

The value itself is in the group's state machine and is written through the log. Every request that
this node answers for a variable goes through the mailbox of the variable's actor. The actor
proposes writes, answers reads, holds watchers, and lets updaters take turns. It ends as soon as it
has nothing left to do.

Like run actors, variable actors have no task of their own: one task in the nursery of the group's
replica calls each actor that has mail.

**Updates.** ``update()`` reads a value, calls the user's function, and sends a compare-and-set.
When many updaters do that at once, all but one of them lose and must retry. So the actor answers
their reads one at a time. An updater is known by its client's ticket, and its turn lasts until
the variable has a new version. Turns only avoid wasted writes. The state machine still compares the
version of every write, so it is always safe to admit another updater. The actor does that when a
turn takes too long.

These are the special cases:

- The function raises, or the caller is cancelled: the client sends ``EndVariableUpdate``, and the
  next updater proceeds at once.
- The updater is slow or dead: its turn expires after ``UPDATE_TURN_SECONDS``, unless its write is
  being committed. Each further expiry admits twice as many updaters, until one of them writes.
- A client has many updates of one variable: it queues them itself and has only one request in the
  node's queue, so clients alternate.
- An updater has waited for most of its attempt's timeout: it gets the value without a turn.
- Updates arrive at several nodes: each node has one updater at a time, so an update costs at most
  about one write for each node.

A change must preserve these rules (see ``tests/cluster/runs/test_variable_actors.py``):

- An actor joins ``due`` only when its mailbox gets its first message. So ``process`` must take all
  messages, or the actor would never be called again.
- ``_actor_of`` must be followed by ``ask`` without an ``await``, because an idle actor removes
  itself and closes its mailbox.
- Every ``group.ask`` is paired with one ``group.leave``, unless the replica stops.
"""

from collections.abc import Callable, Collection
from typing import Any, Final, assert_never

import trio

from flowactor._support.fast_frozen import fast_frozen
from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.group.nursery import Tasks
from flowactor.cluster.group.proposals import PendingOperation
from flowactor.concurrency import Mailbox, Promise
from flowactor.errors import FlowactorError, Unavailable
from flowactor.identity import Slot, slot_of
from flowactor.limits import MAILBOX_MESSAGES_MAX, UPDATE_TURN_SECONDS
from flowactor.machine.entries import ClientOperation
from flowactor.machine.replies import Reply
from flowactor.machine.requests import CompareAndSetVariable
from flowactor.machine.state import VariableState

OnOutcome = Callable[[Reply | FlowactorError], object]
"""Receives the reply to a write, or the reason why there is none. It must not raise."""


class _Write:
    """A change of the variable. The actor receives this message to propose the change, and again
    if its caller leaves. The outcome goes straight to the caller, which saves a call of
    ``process``.

    Attributes:
        done: None once the caller has the outcome or has left.
        pending: set while the change is proposed.
    """

    __slots__ = ("_actor", "done", "operation", "pending", "seconds")

    def __init__(
        self, actor: "VariableActor", operation: ClientOperation, seconds: float, done: OnOutcome
    ) -> None:
        self._actor: Final = actor
        self.operation: Final = operation
        self.seconds: Final = seconds
        self.done: OnOutcome | None = done
        self.pending: PendingOperation | None = None

    def settled(self) -> None:
        if self.pending is not None:
            self._actor.on_outcome(self, self.pending)

    def give_up(self) -> None:
        self.done = None
        self._actor.tell(self)

    def finish(self, outcome: Reply | FlowactorError) -> None:
        done = self.done
        self.done = None
        if done is not None:
            done(outcome)


@fast_frozen
class _Read:
    """Settle ``promise`` once the variable's version differs from ``known``."""

    promise: Promise[VariableState]
    known: int


@fast_frozen
class _BeginUpdate:
    """Settle ``promise`` when it is this updater's turn."""

    promise: Promise[None]
    ticket: str


@fast_frozen
class _EndUpdate:
    """This updater will not write. It gives up its turn, or its place in the queue."""

    ticket: str


@fast_frozen
class _Left:
    """Nobody waits for ``promise`` any more."""

    promise: Promise[VariableState]


class _Changed:
    """A new version may have been applied."""


class _Moved:
    """Another group serves the variable now."""


class _TimeUp:
    """The current turn may have expired."""


_Request = _Write | _Read | _BeginUpdate
_Message = _Request | _EndUpdate | _Left | _Changed | _Moved | _TimeUp

_NO_VERSION: Final = -1
"""Differs from every real version, so a ``_Read`` with it is answered immediately."""


class UpdateTurns:
    """Decides which updaters of one variable may proceed. Normally that is one at a time.

    If a turn expires without a write, its holder is slow or dead, and the updaters behind it may
    be, too. So each expiry admits twice as many as the one before, until the variable changes.

    Attributes:
        waiting: the queued updaters by ticket, oldest first.
        holders: the tickets of the updaters whose turn it is.
        version: the version of the variable when their turn began.
        deadline: when their turn expires, in Trio's time.
    """

    def __init__(self) -> None:
        self.waiting: Final[dict[str, Promise[None]]] = {}
        self.holders: Final[set[str]] = set()
        self.version = _NO_VERSION
        self.deadline = 0.0
        self._holders_max = 1

    def admit(self, version: int, now: float, *, is_writing: bool) -> None:
        """End the current turn if it is over, and admit the next updaters.

        ``is_writing`` is true while a compare-and-set for the current version is being committed.
        The turn does not expire then, because it is the log that is slow.
        """
        if version != self.version:
            self.holders.clear()
            self.version = version
            self._holders_max = 1
        elif self.holders and now >= self.deadline:
            if is_writing:
                self.deadline = now + UPDATE_TURN_SECONDS
            else:
                self.holders.clear()
                self._holders_max *= 2
        while self.waiting and len(self.holders) < self._holders_max:
            if not self.holders:
                self.deadline = now + UPDATE_TURN_SECONDS
            ticket = next(iter(self.waiting))
            self.holders.add(ticket)
            self.waiting.pop(ticket).set(None)

    def remove(self, ticket: str) -> None:
        """Forget an updater. If it is still waiting, it proceeds without a turn."""
        self.holders.discard(ticket)
        if promise := self.waiting.pop(ticket, None):
            promise.set(None)


class VariableActor:
    """All requests for one variable that are in progress on this node.

    Args:
        name: the name of the variable.
        group: the replica of the group that serves it.
        tasks: runs the timer for turns.
        due: the actor puts itself here when it gets mail, so that ``process`` is called soon.
        living: the actors by name. The actor removes itself when it has nothing left to do.
    """

    __slots__ = (
        "_due",
        "_group",
        "_has_timer",
        "_living",
        "_readers",
        "_tasks",
        "_turns",
        "_writes",
        "mailbox",
        "name",
    )

    def __init__(
        self,
        name: str,
        group: ExecutionGroup,
        tasks: Tasks,
        due: "Mailbox[VariableActor]",
        living: "dict[str, VariableActor]",
    ) -> None:
        self.name: Final = name
        self.mailbox: Final[Mailbox[_Message]] = Mailbox(f"variable {name}", MAILBOX_MESSAGES_MAX)
        self._group: Final = group
        self._tasks: Final = tasks
        self._due: Final = due
        self._living: Final = living
        self._writes: Final[dict[_Write, None]] = {}
        self._readers: Final[dict[Promise[VariableState], int]] = {}  # the version each one knows
        self._turns: UpdateTurns | None = None  # most variables are never updated
        self._has_timer = False

    def _end_if_idle(self) -> None:
        """Remove this actor if it has no work. Updaters need no check of their own, because the
        timer is running as long as any of them waits or has a turn.
        """
        if not (self._writes or self._readers or self._has_timer or self.mailbox.waiting):
            self.mailbox.close()
            del self._living[self.name]

    def ask(self, request: _Request) -> None:
        """Queue a client's request.

        Raises:
            Overloaded: the mailbox is full.
        """
        self.mailbox.put_nowait(request)
        if self.mailbox.waiting == 1:
            self._due.put_always(self)

    def tell(self, message: _Message) -> None:
        """Queue a message that must not get lost."""
        self.mailbox.put_always(message)
        if self.mailbox.waiting == 1:
            self._due.put_always(self)

    def changed(self) -> None:
        """Tell the actor that a new version may have been applied, if that matters to it."""
        if self._readers or self._turns is not None:
            self.tell(_Changed())

    def process(self) -> None:
        """Handle all messages in the mailbox."""
        has_changed = False
        for message in self.mailbox.take():
            if isinstance(message, _Write):
                if message.pending is None:
                    self._propose(message)
                else:
                    # The write is here for the second time, so its caller has left.
                    self._end_write(message, message.pending)
            elif isinstance(message, _Changed):
                has_changed = True
            else:
                self._handle(message)
        if has_changed and self._readers:
            current = self._current()
            for promise, known in list(self._readers.items()):
                if known != current.version:
                    del self._readers[promise]
                    promise.set(current)
        if self._turns is not None:
            self._admit(self._turns)
        self._end_if_idle()

    def stop(self, reason: str) -> None:
        """Fail all requests, because the replica has stopped. Their clients ask again."""
        self.mailbox.close()
        promises: list[Promise[Any]] = [
            *self._readers,
            *(self._turns.waiting.values() if self._turns else ()),
        ]
        for message in self.mailbox.take():
            if isinstance(message, _Write) and message.pending is None:
                message.finish(Unavailable(reason))
            elif isinstance(message, _Read | _BeginUpdate):
                promises.append(message.promise)
        for promise in promises:
            promise.fail(Unavailable(reason))
        for write in self._writes:
            error = Unavailable(reason)
            error.outcome_unknown = True
            write.finish(error)

    def _current(self) -> VariableState:
        variable: VariableState = self._group.machine.variable(self.name)
        return variable

    def _handle(
        self, message: _Read | _BeginUpdate | _EndUpdate | _Left | _Moved | _TimeUp
    ) -> None:
        match message:
            case _Read(promise=promise, known=known):
                if (current := self._current()).version != known:
                    promise.set(current)
                else:
                    self._readers[promise] = known
            case _Left(promise=promise):
                self._readers.pop(promise, None)
            case _BeginUpdate(promise=promise, ticket=ticket):
                self._turns = self._turns or UpdateTurns()
                self._turns.remove(ticket)  # in case the client has sent the request again
                self._turns.waiting[ticket] = promise
            case _EndUpdate(ticket=ticket):
                if self._turns is not None:
                    self._turns.remove(ticket)
            case _Moved():
                self._answer_all()
            case _TimeUp():
                self._has_timer = False
            case _:
                assert_never(message)

    def _answer_all(self) -> None:
        """Wake all readers and updaters, because the variable has moved to another group."""
        current = self._current()
        for reader in self._readers:
            reader.set(current)
        for updater in self._turns.waiting.values() if self._turns else ():
            updater.set(None)
        self._readers.clear()
        self._turns = None

    # -- writes -----------------------------------------------------------------------------------

    def _propose(self, write: _Write) -> None:
        # The caller has already left, or has its outcome.
        if write.done is None:
            return
        try:
            write.pending = self._group.ask(write.operation, write.seconds)
        except FlowactorError as error:
            write.finish(error)
            return
        self._writes[write] = None
        if write.pending.promise.done:  # it has joined an earlier attempt that just timed out
            self._end_write(write, write.pending)
        else:
            write.pending.promise.then(write.settled)

    def on_outcome(self, write: _Write, pending: PendingOperation) -> None:
        """A proposed write has been applied or has failed."""
        if not self.mailbox.closed:
            self._end_write(write, pending)
            self._end_if_idle()

    def _end_write(self, write: _Write, pending: PendingOperation) -> None:
        write.pending = None
        del self._writes[write]
        self._group.leave(write.operation, pending)
        if write.done is not None:
            try:
                outcome = pending.promise.result()
            except FlowactorError as error:
                outcome = error
            write.finish(outcome)

    # -- updates ----------------------------------------------------------------------------------

    def _admit(self, turns: UpdateTurns) -> None:
        """Let the next updaters proceed, and keep a timer running for the end of their turn."""
        now = trio.current_time()
        # Searching the writes is only worthwhile if the turn would otherwise expire.
        is_writing = now >= turns.deadline and any(
            isinstance(body := write.operation.body, CompareAndSetVariable)
            and body.expected == turns.version
            for write in self._writes
        )
        turns.admit(self._current().version, now, is_writing=is_writing)
        if self._has_timer:
            return
        if turns.holders:
            self._has_timer = True
            self._tasks.start_soon(self._wake_at, turns.deadline, name=self.mailbox.name)
        else:
            self._turns = None

    async def _wake_at(self, deadline: float) -> None:
        await trio.sleep_until(deadline)
        self.tell(_TimeUp())


class VariableActors:
    """The actors of one group's variables on this node. They handle mail while ``run`` is running.

    Reads return this node's own state, so the caller must wait for a barrier to make them
    linearizable. All requests raise ``Overloaded`` if the variable's mailbox is full, and
    ``Unavailable`` if the replica has stopped.
    """

    def __init__(self, tasks: Tasks, group: ExecutionGroup) -> None:
        self._tasks: Final = tasks
        self._group: Final = group
        self._actors: Final[dict[str, VariableActor]] = {}
        # The capacity does not matter, because actors are added with ``put_always``.
        self._due: Final[Mailbox[VariableActor]] = Mailbox("variables", 1)  # each at most once

    def __len__(self) -> int:
        """The number of variables in use."""
        return len(self._actors)

    async def run(self) -> None:
        """Call the actors that have mail, until cancelled."""
        try:
            await self._due.serve(self._process)
        finally:
            self._due.close()
            for actor in self._actors.values():
                actor.stop(self._stopped)

    @property
    def _stopped(self) -> str:
        return f"the replica of {self._group.name} on this node has stopped"

    def _process(self, due: list[VariableActor]) -> None:
        for actor in due:
            actor.process()

    def _actor_of(self, name: str) -> VariableActor:
        if self._due.closed:
            raise Unavailable(self._stopped)
        actor = self._actors.get(name)
        if actor is None:
            actor = VariableActor(name, self._group, self._tasks, self._due, self._actors)
            self._actors[name] = actor
        return actor

    # -- notices from the group -------------------------------------------------------------------

    def changed(self, name: str) -> None:
        """A new version of the variable was applied on this node."""
        actor = self._actors.get(name)
        if actor is not None:
            actor.changed()

    def slots_left(self, slots: Collection[Slot]) -> None:
        """Another group serves these hash slots now. Wake everyone who waits for one of their
        variables, so that they ask there.
        """
        for name, actor in self._actors.items():
            if slot_of(name) in slots:
                actor.tell(_Moved())

    def resync(self) -> None:
        """Any variable may have changed without a notice."""
        for actor in self._actors.values():
            actor.changed()

    # -- requests ---------------------------------------------------------------------------------

    def begin_write(
        self, name: str, operation: ClientOperation, seconds: float, done: OnOutcome
    ) -> Callable[[], None]:
        """Propose a change of the variable, and call ``done`` with its outcome after ``seconds`` at
        the latest. Returns a function that stops waiting; the change may still be applied.
        """
        actor = self._actor_of(name)
        write = _Write(actor, operation, seconds, done)
        actor.ask(write)
        return write.give_up

    async def write(self, name: str, operation: ClientOperation, seconds: float) -> Any:
        """Like ``GroupActor.submit``, for a change of the variable."""
        promise: Promise[Reply | FlowactorError] = Promise()
        give_up = self.begin_write(name, operation, seconds, promise.set)
        try:
            outcome = await promise.wait()
        finally:
            if not promise.done:
                give_up()
        if isinstance(outcome, FlowactorError):
            raise outcome
        return outcome

    async def read(self, name: str) -> VariableState:
        """Return the variable."""
        promise: Promise[VariableState] = Promise()
        self._actor_of(name).ask(_Read(promise, _NO_VERSION))
        return await promise.wait()

    async def watch(self, name: str, version: int, wait_seconds: float) -> VariableState:
        """Return the variable once its version differs from ``version``, after ``wait_seconds``, or
        when another group serves it.
        """
        actor = self._actor_of(name)
        promise = Promise[VariableState]()
        actor.ask(_Read(promise, version))
        try:
            with trio.move_on_after(wait_seconds):
                return await promise.wait()
        finally:
            if not promise.done:
                actor.tell(_Left(promise))
        return await self.read(name)

    def begin_update(self, name: str, ticket: str) -> Promise[None]:
        """Queue an updater. The promise is settled when it is its turn, or when another group
        serves the variable.
        """
        promise: Promise[None] = Promise()
        self._actor_of(name).ask(_BeginUpdate(promise, ticket))
        return promise

    def end_update(self, name: str, ticket: str) -> None:
        """Give up an updater's turn, or its place in the queue."""
        actor = self._actors.get(name)
        if actor is not None:
            actor.tell(_EndUpdate(ticket))
