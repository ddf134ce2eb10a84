"""Runs the handler of one message or query of a keyed actor. To the scheduler, a message is a short
run of its own.

``_run`` builds a new object from the actor's rows, calls the handler, and collects the changed
rows. ``_last_command`` puts those changes into one ``EndMessage`` command, or drops them if the
handler has failed. So a message changes the state atomically.

A message that fails without a caller ends with the plan for its redelivery, which then is a retry
of the handler (``workflow.forks.redeliveries``).

A message is a signal, an update, a reminder, or the end of a child (``ReplyReceived``). From the
base class come ``_scheduler``, which runs the tasks, and ``_root``, which starts the main task and
keeps its error.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, get_args

from attrs import evolve

from flowactor._support.decimal_settings import current_settings, empty_context
from flowactor.codec import records
from flowactor.codec.changes.kept_fields import FieldWouldBeLost
from flowactor.codec.old_wording import worded
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.context_envelope import context_of
from flowactor.errors import InvalidInput, ReadOnlyViolation
from flowactor.identity import BUILT_IN_TYPES, actor_of
from flowactor.levels import FAILED_MESSAGES, RETRIED_MESSAGES, SEARCHABLE_CONTEXTS, STABLE_KEYS
from flowactor.limits import LEVEL
from flowactor.machine.actors.rows import ENTRY, reminder_key
from flowactor.machine.actors.state_rows import StateRows
from flowactor.machine.commands import (
    AnswerUpdate,
    BeginMessage,
    Command,
    EndMessage,
    MarkReading,
)
from flowactor.machine.events import (
    FailedDelivery,
    Reminder,
    ReplyReceived,
    RunEvent,
    RunStarted,
    SignalReceived,
    UpdateReceived,
    handler_name,
)
from flowactor.machine.execution.call_identities import digest_of
from flowactor.machine.failures import Failure
from flowactor.machine.replies import Done
from flowactor.workflow.contexts import receiving
from flowactor.workflow.definition import HandlerDefinition
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.causes import HandlerCause, Message, cause_of
from flowactor.workflow.engine.context import CallUserCode
from flowactor.workflow.engine.errors.failures import encode_failure
from flowactor.workflow.engine.interpreter import Activation, ActiveRun, Interpreter, _Work
from flowactor.workflow.engine.outgoing import SentMessage
from flowactor.workflow.engine.readings import (
    begin_context,
    recorded_arguments,
)
from flowactor.workflow.engine.replay import Activated
from flowactor.workflow.engine.retries.earlier_calls import UndecidedCall
from flowactor.workflow.engine.run_updates import refusal_of
from flowactor.workflow.engine.scheduler import RunInfo, Scheduler
from flowactor.workflow.forks.redeliveries import plan_redelivery, renumbered
from flowactor.workflow.keyed.collections import lose
from flowactor.workflow.keyed.definition import DELETE, ActorDefinition
from flowactor.workflow.keyed.state import ActorObject
from flowactor.workflow.logs import logger
from flowactor.workflow.messaging.handles import RunHandle
from flowactor.workflow.reminders import HANDLING, Handling
from flowactor.workflow.searchable import context_attributes

_ABOUT_REDELIVERY: Final = (
    "\nThis retry is a redelivered message, and the actor's later messages wait for your answer. It"
    " cannot be terminated or forked. To start over, drop it with `flowactor skip`, and send it"
    " again."
)


class MessageInterpreter(Interpreter):
    """Handles one message. Its last command is an ``EndMessage``, which it applies to ``rows``.

    Args:
        validates: False in a replay, because the message has passed its validator.

    Attributes:
        name: the handler's name.
        earlier: set if the message is redelivered, and has made calls before.
        searchable: the keys of ``fa.context`` that become search attributes of the actor.
    """

    def __init__(
        self,
        definition: ActorDefinition,
        info: RunInfo,
        call_user_code: CallUserCode,
        message: BeginMessage,
        rows: StateRows,
        *,
        strict: bool,
        validates: bool,
    ) -> None:
        super().__init__(definition, info, call_user_code, strict=strict)
        self.name = handler_name(message.event)
        self.searchable: tuple[str, ...] = ()
        self._actor = definition
        self._number = message.number
        self._event = message.event
        self._level = message.level
        self._identity = message.identity
        self._rows = rows
        self._validates = validates
        self._refusal: Failure | None = None  # the error of the update's validator
        self._is_accepted = False  # the arguments were decoded, and no validator has refused them
        self._result = b""  # the encoded result of an update
        # Deletes the row of the reminder that has fired. Unlike ``_writes``, it survives a failure.
        self._fired_reminder: dict[bytes, bytes] = {}
        # New values by row key. An empty value deletes the row.
        self._writes: dict[bytes, bytes] = {}
        # Prefixes of the rows to delete first. The empty prefix deletes the whole state.
        self._cleared: list[bytes] = []
        started = RunStarted(arguments=b"", level=message.level)
        self._events.append(started)
        self.earlier: FailedDelivery | None = getattr(message.event, "delivery", None)
        # The activations so far, and the events of the current one, for ``plan_redelivery``.
        self._past: list[Activated] = []
        self._given: tuple[RunEvent, ...] = (started,)
        self._may_be_retried = (
            message.level >= RETRIED_MESSAGES
            and not isinstance(message.event, UpdateReceived)
            and definition.name not in BUILT_IN_TYPES
        )
        if self.earlier:
            plan = renumbered(self.earlier.plan, message.number)
            self.earlier = FailedDelivery(plan, self.earlier.seed)
            self._given += (self.earlier.plan,)
            self._guard(self.earlier.plan)

    def _begin(
        self, now_ns: int, events: Sequence[RunEvent], recorded: Sequence[Command] | None
    ) -> None:
        if self._may_be_retried:
            self._given += tuple(events)
        super()._begin(now_ns, events, recorded)

    def _conclude(self, work: _Work) -> Activation:
        try:
            activation = super()._conclude(work)
        except UndecidedCall as question:
            raise UndecidedCall(
                f"{question}{_ABOUT_REDELIVERY}", question.without_values + _ABOUT_REDELIVERY
            ) from None
        if self._may_be_retried and not self.closed:
            # Only the recorded commands have their notes.
            self._note_activation(activation.commands if work.recorded is None else work.recorded)
        return activation

    def _note_activation(self, commands: Sequence[Command]) -> None:
        self._past.append(Activated(self._scheduler.now_ns, self._given, tuple(commands)))
        self._given = ()

    def _succeeds(self) -> bool:
        # A handler that has made no call relies on none, unless it has left out finished ones.
        return self._root.error is None and bool(self._past or self._scheduler.retries.earlier)

    def _delivery(self) -> FailedDelivery | None:
        """Describe the calls of the handler, which has just failed."""
        scheduler = self._scheduler
        if not (self._past or scheduler.commands):
            return self.earlier  # it has made none
        self._note_activation((*scheduler.marks, *scheduler.commands, super()._last_command()))
        assert scheduler.cause is not None, "every message of this level has one"
        return plan_redelivery(self.info.run_id, self._past, scheduler.cause.identity)

    def _start(self, event: RunStarted) -> None:
        # The number is in the keys of all steps, so that no two messages share them.
        self._scheduler.set_level(event.level)
        self._scheduler.era = self._number
        if event.level >= STABLE_KEYS:
            self._scheduler.identity, self._scheduler.seed = self._identity, self._identity.hex()
            self._scheduler.cause = self._cause()
        if self.earlier:
            self._retry(self.earlier)
        begin_context(self._scheduler)
        self._root.start(self._run(), "")

    def _retry(self, earlier: FailedDelivery) -> None:
        """Like a fork, a redelivery has the old random values, but its new calls have new keys."""
        scheduler = self._scheduler
        if earlier.seed and scheduler.cause:
            scheduler.identity = digest_of(self._identity, scheduler.cause.identity)
            scheduler.cause.identity = earlier.seed
        self._expect(earlier.plan.earlier)

    def _cause(self) -> HandlerCause:
        """Identify the message, for the idempotency keys and the random values of its handler."""
        event = self._event
        assert isinstance(event, Message), "an actor handles nothing else"
        # A message that arrived at a lower level may have neither a cause nor an id. Its number in
        # this run then tells it apart.
        is_identified = bool(event.cause) or bool(getattr(event, "id", None))
        depth = 1  # the length of the main task's path
        return cause_of(event, depth, 0 if is_identified else (self.info.run_id, self._number))

    async def _run(self) -> None:
        event = self._event
        rows = self._rows
        # A redelivered reminder has no row to check: it was deleted when the reminder failed.
        if isinstance(event, Reminder) and not event.redelivered:
            key = reminder_key(event.name, event.key)
            if rows.get(key) != records.encode(event):
                return  # it was replaced or removed while it waited
            self._fired_reminder[key] = b""
        if self.name == DELETE:
            self._result = payloads.encode_exact(rows.has_any(), bool, DELETE)
            self._cleared = [b""]
            return
        # Workflow code sends its queries to an actor as updates.
        if self.name in self._actor.queries and isinstance(event, UpdateReceived):
            query = (self._scheduler.now_ns, self.name, event.arguments)
            self._result = query_actor(self._actor, self.info, rows, *query, level=self._level)
            return
        handler = self._actor.signals.get(self.name) or self._actor.update_named(self.name)
        self._root.site = call_sites.of_function(handler.function)
        args, kwargs = self._arguments(handler)
        self._adopt_context()
        if isinstance(event, UpdateReceived) and handler.validators and self._validates:
            in_copy = self._scheduler.context.copy().run
            self._refusal = in_copy(self._validate, handler, event.arguments)
        if self._refusal is None:
            self._is_accepted = True
            await self._call(handler, args, kwargs)

    def _arguments(self, handler: HandlerDefinition) -> tuple[tuple[Any, ...], dict[str, Any]]:
        if isinstance(end := self._event, ReplyReceived):
            # An ``on_end`` handler takes a ``RunHandle[T]`` whose result has already arrived.
            sent = SentMessage(None, has_reply=True)
            sent.answer = Done()
            sent.reply = end
            handle_hint = next(iter(handler.signature.hints.values()), Any)
            returns, *_ = get_args(handle_hint) or (Any,)
            return (RunHandle(end.workflow_id, end.run_id, returns, sent),), {}
        assert isinstance(self._event, SignalReceived | UpdateReceived | Reminder)
        return recorded_arguments(
            self._scheduler, self.name, handler.signature, self._event.arguments
        )

    def _adopt_context(self) -> None:
        """Give the handler its caller's context. Built-in actors take none: a schedule would pass
        on the context of an operator's request to all its later runs.
        """
        task = self._scheduler.task
        assert task is not None, "a message is handled in a task"
        if self._actor.name not in BUILT_IN_TYPES:
            task.values = self._scheduler.values = context_of(
                getattr(self._event, "arguments", b"")
            )

    def _validate(self, handler: HandlerDefinition, arguments: bytes) -> Failure | None:
        # With an object and a scheduler of its own, it leaves no trace that a replay would lack.
        scheduler = _observer(self.info, self._scheduler.now_ns, self._level)
        with ActiveRun(scheduler), receiving(scheduler, arguments):
            instance = _object_of(self._actor, self.info, self._rows).instance
            return refusal_of(scheduler, instance, handler, arguments, copies=False)

    async def _call(
        self, handler: HandlerDefinition, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> None:
        """Call the handler on a new object, and collect its result and the changed rows."""
        actor = _object_of(self._actor, self.info, self._rows)
        # It collects the reminder rows that the handler changes, and whether the handler asks to
        # delete the actor. The variable needs no reset, because each message has its own context.
        handling = Handling(self._actor, self._number, self._rows.has_any)
        HANDLING.set(handling)
        result = handler.call(self._actor.around, actor.instance, args, kwargs)
        if handler.is_async:
            result = await result
        # A call that the handler has forgotten to await fails the message.
        if forgotten := self._scheduler.forgotten.error(result):
            raise forgotten
        if isinstance(self._event, UpdateReceived):
            where = f"result of update {self.name}"
            self._result = payloads.encode_exact(result, handler.signature.returns, where)
        if handling.deletes:
            self._cleared = [b""]
        else:
            try:
                self._writes, self._cleared = actor.changes()
            except FieldWouldBeLost as error:  # the message is not at fault
                raise lose(self._rows, error) from None
            self._writes |= handling.reminders

    def _last_command(self) -> Command:
        """Answer an update, apply the changes to the cached rows, and return the ``EndMessage``."""
        if marks := self._scheduler.marks:  # a message that has ended is never replayed
            self._scheduler.marks = tuple(x for x in marks if not isinstance(x, MarkReading))
        error = self._root.error
        failure = self._refusal
        site = self._root.site
        if error is not None:
            failure = encode_failure(error, level=self._level)
            self._result = b""
            self._writes = {}
            self._cleared = []
        if isinstance(self._event, UpdateReceived):
            refused = failure is not None and not self._is_accepted
            self._scheduler.emit(
                AnswerUpdate(self._event.id, self._result, failure, refused, self.name, site)
            )
            failure = None  # the answer has it
        elif error is not None and self._rows.lost is None:
            self._log(error)
        writes = tuple(sorted((self._fired_reminder | self._writes).items()))
        idle_ns = self._actor.idle_ns
        cleared = tuple(self._cleared)
        delivery = self._delivery() if error is not None and self._may_be_retried else None
        cause = self._scheduler.cause
        # The identity is recorded only if a call or a random value was derived from the message.
        identity = self._identity if cause is not None and cause.is_used else b""
        end = EndMessage(
            self._number, self.name, idle_ns, cleared, writes, failure, site, self._level, identity
        )
        if delivery:
            end = evolve(end, delivery=delivery)
        if self.searchable and self._is_accepted and self._level >= SEARCHABLE_CONTEXTS:
            arguments = getattr(self._event, "arguments", b"")
            end = evolve(end, attributes=context_attributes(self.searchable, arguments))
        self._rows.apply(end)
        return end

    def _log(self, error: BaseException) -> None:
        actor = self.info.workflow_id
        text = "%s of %s failed and changed nothing"
        if self._level >= FAILED_MESSAGES:
            text += f"; it is kept as failed message {self._number} for `flowactor redeliver`"
        with ActiveRun(self._scheduler):
            logger.error(text, self.name, actor, exc_info=error)


def query_actor(
    definition: ActorDefinition,
    info: RunInfo,
    rows: StateRows,
    now_ns: int,
    name: str,
    arguments: bytes,
    *,
    level: int = LEVEL,
) -> bytes:
    """Answer a query from an actor's rows. Raises like ``Interpreter.query``."""
    context = empty_context(current_settings())
    return context.run(_answer, definition, info, rows, now_ns, name, arguments, level)


def _answer(
    definition: ActorDefinition,
    info: RunInfo,
    rows: StateRows,
    now_ns: int,
    name: str,
    arguments: bytes,
    level: int,
) -> bytes:
    handler = definition.query_named(name)
    caller = f"query {name}"
    args, kwargs = handler.signature.decode(arguments)
    scheduler = _observer(info, now_ns, level)
    with ActiveRun(scheduler), receiving(scheduler, arguments):
        actor = _object_of(definition, info, rows)
        before = _attributes(actor)
        answer = scheduler.read_only(
            caller, lambda: handler.function(actor.instance, *args, **kwargs)
        )
        if rows.lost is not None:
            raise rows.lost
        if _attributes(actor) != before:
            raise ReadOnlyViolation(
                f"{caller} changed the actor; a query {worded('must be read-only')}"
            )
        return payloads.encode_exact(answer, handler.signature.returns, f"answer of {caller}")


def read_all(definition: ActorDefinition, info: RunInfo, rows: StateRows) -> None:
    """Decode all that a message could read. Raises like ``ActorObject``."""
    with ActiveRun(_observer(info, info.started_ns)):
        _object_of(definition, info, rows).read_entries()


def object_at_rest(definition: ActorDefinition, info: RunInfo, rows: StateRows) -> Any:
    """The object of an actor outside any message, for tests."""
    with ActiveRun(_observer(info, info.started_ns)):
        return _object_of(definition, info, rows).instance


def _attributes(actor: ActorObject) -> dict[bytes, bytes] | None:
    """The changed rows, without the entries of collections. None if they cannot be encoded."""
    try:
        writes, _ = actor.changes()
        # The keys of attributes and of the heads of collections sort before all entries.
        return {key: value for key, value in writes.items() if key < ENTRY}
    except InvalidInput:
        return None


def _object_of(definition: ActorDefinition, info: RunInfo, rows: StateRows) -> ActorObject:
    _, key = actor_of(info.workflow_id)
    return ActorObject(definition, key, rows)


def _observer(info: RunInfo, now_ns: int, level: int = LEVEL) -> Scheduler:
    """Return a temporary scheduler, for code that reads an actor and records nothing."""
    scheduler = Scheduler(info)
    scheduler.set_level(level)
    scheduler.now_ns = now_ns
    return scheduler
