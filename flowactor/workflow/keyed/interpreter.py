"""The interpreter of a keyed actor: it handles the messages of the inbox one after another.

An activation may handle many messages. A message that ends at once records its ``EndMessage``
without a ``BeginMessage``. One that waits, for example for a step, records a ``BeginMessage`` and
blocks the later messages. Only this unfinished message is ever replayed.

Each message is interpreted like a short run, on a new object that is built from the stored rows. A
failed handler therefore changes no state, and actors need no supervision strategies. Updates are
validated in their turn, because the state is not known earlier. No second node runs an actor's
code at the same time, so only the simulator checks it for determinism in that way.

Since level 6, ``BeginMessage`` and ``EndMessage`` record the level at which the message began. Its
code runs under the rules of that level, also in a replay. Messages that began earlier run under the
rules of level 4.

If the object cannot be constructed or a row cannot be decoded, the message is not consumed. The
owner records the earlier messages of the activation and then parks the actor, which suspends it
until its code is fixed.

``rows.lost`` holds the error of a row that could not be read. A handler may catch that error, so it
must be checked after the code has run, before any commands are returned.
"""

from collections.abc import Generator, Iterable, Sequence
from typing import Final

from flowactor.codec import records
from flowactor.errors import NotFound
from flowactor.identity import QUEUE_TYPE, StepKey, describe_key
from flowactor.levels import ACTOR_MESSAGE_LEVELS, KEYED_ACTORS, STABLE_KEYS
from flowactor.limits import (
    ACTIVATION_BYTES_MAX,
    ACTIVATION_COMMANDS_MAX,
    ACTOR_CACHE_BYTES_MAX,
    QUEUE_CACHE_BYTES_MAX,
)
from flowactor.machine.actors.state_rows import StateRows
from flowactor.machine.commands import BeginMessage, Command
from flowactor.machine.events import RunEvent, is_actor_message
from flowactor.machine.history import Arrived, HistoryRecord
from flowactor.machine.operations import Advance, Consumed, InboxRef
from flowactor.workflow.engine.context import CallUserCode, call_directly
from flowactor.workflow.engine.interpreter import UnreadableValue
from flowactor.workflow.engine.scheduler import RunInfo
from flowactor.workflow.keyed.collections import UnreadableState
from flowactor.workflow.keyed.definition import ActorDefinition
from flowactor.workflow.keyed.message import MessageInterpreter
from flowactor.workflow.steps.calls import StepCall


class ActorInterpreter:
    """Runs the code of one actor.

    The caller must record each activation, and activate again while ``unfinished`` is true.

    Args:
        rows: the state after the last message that has ended.
        call_user_code: calls user code, and hides the driver's event loop from it.
        strict: for tests: using the real clock, randomness or files raises an error.

    Attributes:
        live: activations happen for the first time, so their log lines are written.
        identity: the basis of the idempotency keys and random values of new messages.
        searchable: the context keys that become attributes of the actor.
        begun: how many messages it has begun.
    """

    def __init__(
        self,
        definition: ActorDefinition,
        info: RunInfo,
        rows: StateRows,
        call_user_code: CallUserCode = call_directly,
        *,
        strict: bool = False,
    ) -> None:
        self.identity = b""
        self.live = False
        self.searchable: tuple[str, ...] = ()
        self.begun = 0
        self._definition: Final = definition
        self._info: Final = info
        self._rows: Final = rows
        self._call_user_code: Final = call_user_code
        self._strict: Final = strict
        self._message: MessageInterpreter | None = None  # the message in progress, if any

    @property
    def unfinished(self) -> bool:
        """True if the current message has filled its activation, and needs another one."""
        return self._message is not None and self._message.unfinished

    def activate_in_slices(
        self, now_ns: int, offered: Sequence[Consumed], events: Sequence[RunEvent], level: int
    ) -> Generator[None, None, tuple[tuple[Consumed, ...], tuple[Command, ...]]]:
        """Continue the current message. Then handle the messages among ``events``, until one
        waits or the activation is full. Returns the consumed part of ``offered``, and the commands.
        ``level`` is the group's level.

        Raises:
            UnreadableState: the object cannot be constructed, or a stored value does not fit.
        """
        if self._rows.lost is not None:
            raise self._rows.lost
        level = level if level >= ACTOR_MESSAGE_LEVELS else KEYED_ACTORS
        is_queue = self._definition.name == QUEUE_TYPE
        # This may drop the cached rows, so the changes of earlier activations must be committed.
        self._rows.shrink(QUEUE_CACHE_BYTES_MAX if is_queue else ACTOR_CACHE_BYTES_MAX)
        # ``offered`` has each event as the history records it: itself, or its number in the inbox.
        # Events other than messages, such as step results, belong to the current message.
        pairs = list(zip(offered, events, strict=True))
        others = [(item, event) for item, event in pairs if not is_actor_message(event)]
        consumed = [item for item, _ in others]
        commands = list[Command]()
        if self._message is not None:
            commands += yield from self._go_on(self._message, now_ns, [e for _, e in others])
        size = counted = 0  # ``size`` is the encoded size of the first ``counted`` commands
        for item, event in pairs:
            if not is_actor_message(event):
                continue
            size += sum(len(records.encode(command)) for command in commands[counted:])
            counted = len(commands)
            is_full = size >= ACTIVATION_BYTES_MAX or counted >= ACTIVATION_COMMANDS_MAX
            if self._message or is_full:
                break
            assert isinstance(item, InboxRef), "messages come through the inbox"
            identity = self.identity if level >= STABLE_KEYS else b""
            begin = BeginMessage(item.number, event, level=level, identity=identity)
            message = self._begin(begin, validates=True)
            if message.earlier:
                # A redelivery may ask at once. It begins in an activation of its own, so that the
                # answer finds a current message.
                message.unfinished = True
                return (*consumed, item), (*commands, begin)
            try:
                issued = yield from self._go_on(message, now_ns, ())
            except UnreadableState:
                if not commands:
                    raise
                # Record the earlier messages first, so that the actor is parked at this one.
                self.close()
                break
            consumed.append(item)
            commands += issued if message.closed else (begin, *issued)
        return tuple(consumed), tuple(commands)

    def replay(self, history: Iterable[HistoryRecord]) -> None:
        """Replay the current message. ``history`` starts with the activation in which it began.

        Raises:
            DeterminismViolation: the code issued other commands.
            UnreadableState: a stored value does not fit its type.
        """
        inbox: dict[int, RunEvent] = {}
        for record in history:
            if isinstance(record, Arrived):
                inbox[record.number] = record.event
            elif isinstance(record, Advance):
                self._follow(record, inbox)

    def _follow(self, advance: Advance, inbox: dict[int, RunEvent]) -> None:
        """Replay one recorded activation of the unfinished message, and compare its commands."""
        recorded = advance.commands
        events = list[RunEvent]()
        message = self._message
        if message is None:
            # The commands before ``BeginMessage`` belong to messages that have ended.
            (begin,) = (command for command in recorded if isinstance(command, BeginMessage))
            recorded = recorded[recorded.index(begin) + 1 :]
            message = self._begin(begin, validates=False)
            if message.earlier:  # its code has not run in this activation
                message.unfinished = True
                return
        else:
            for item in advance.consumed:
                if not isinstance(item, InboxRef):
                    events.append(item)
                elif item.number in inbox:  # otherwise it was meant for an earlier message
                    events.append(inbox.pop(item.number))
        produced = message.activate(advance.now_ns, events, recorded=recorded).commands
        if self._rows.lost is not None:
            raise self._rows.lost
        if mismatch := message.mismatch(recorded, produced, advance.python):
            raise mismatch.as_error(f"{self._info.workflow_id}, in {message.name}")

    def _begin(self, begin: BeginMessage, *, validates: bool) -> MessageInterpreter:
        self.begun += 1
        self._message = MessageInterpreter(
            self._definition,
            self._info,
            self._call_user_code,
            begin,
            self._rows,
            strict=self._strict,
            validates=validates,
        )
        return self._message

    def _go_on(
        self, message: MessageInterpreter, now_ns: int, events: Sequence[RunEvent]
    ) -> Generator[None, None, tuple[Command, ...]]:
        """Run a message until it waits, ends or fills the activation, and return its commands."""
        message.live, message.searchable = self.live, self.searchable
        try:
            activation = yield from message.activate_in_slices(now_ns, events)
        except UnreadableValue as error:
            raise self._rows.lost or UnreadableState(str(error)) from error
        if self._rows.lost is not None:
            raise self._rows.lost
        if message.closed:
            self.close()
        return activation.commands

    def call_of(self, step: StepKey) -> StepCall:
        """Return the call that executes a pending step of the current message."""
        if self._message is None:
            raise NotFound(f"the actor does not wait for step {describe_key(step)}")
        return self._message.call_of(step)

    def close(self) -> None:
        """Remove the current message from memory."""
        message = self._message
        self._message = None
        if message is not None:
            message.close()
