"""Ensures that a fork which keeps its keys never repeats a call of unknown outcome unasked.

Suppose that a bank has charged a card, but its answer was lost. Other modules decide which of the
fork's calls resumes that call, and gets its idempotency key. They can miss it, for example if a
deploy has renamed the step. And the key is wrong if the failed run has since cancelled the charge.

So every call that the fork executes passes this check, whatever those modules have decided::

    the call                                                       it
    gets the key of an unknown call, and there is no doubt         runs, and accounts for that call
    gets such a key despite a doubt, or equals an unknown call     asks
    is a new call of a step that has an unknown call               asks
    is a call that the origin never made                           asks
    would get the key of a checkpointed call with other values     asks (``replaced_steps``)
    is anything else                                               runs

There is one exception, for batches. Once the retry has repeated ``pay("bob")``, it runs
``send_payslip("bob")`` although the key of ``pay("cid")`` is still unclaimed (``other_items``).

An operator answers "reuse" to keep the key, or "rerun" for a new one. The key is only offered for
equal arguments (``kept_arguments``). As for other questions, the activation is discarded and the
run is parked. The answer is recorded in the call's note, from which a replay and later retries read
it. ``workflow.forks.unknown_outcomes`` lists the unknown calls.

``tests/features/repair/test_bank.py`` judges the result by the ledger of a bank.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeVar

from attrs import evolve

from flowactor.codec.payloads.context_envelope import without_context
from flowactor.identity import StepKey, describe_key
from flowactor.machine.commands import CallNote, Command, KeyChoice, Likeness, ScheduleStep, Send
from flowactor.machine.events import CallDecided, EarlierCall, Forked, KeptKey, Subject, UnknownCall
from flowactor.machine.execution.call_identities import digest_of
from flowactor.machine.forks.decisions import parts_of, question_about_key
from flowactor.machine.forks.plan import doubted_steps
from flowactor.machine.messages.kinds import SendUpdate, payload_of
from flowactor.workflow.engine.findings import Finding
from flowactor.workflow.engine.retries.cautions import acts
from flowactor.workflow.engine.retries.earlier_calls import UndecidedCall
from flowactor.workflow.engine.retries.item_values import values_of, values_of_payload
from flowactor.workflow.engine.retries.kept_arguments import (
    KeptArguments,
    arguments_for,
    difference_from,
)
from flowactor.workflow.engine.retries.other_items import OtherItems
from flowactor.workflow.engine.retries.retry_questions import shown_call
from flowactor.workflow.engine.signatures import Signature

_Call = TypeVar("_Call", ScheduleStep, Send)

_BUILT_IN: Final = "flowactor."

NEVER_ASKS: Final = (
    'A retry with matching="arguments" never asks which idempotency key to use. Retry without'
    ' that option to be asked, or with keys="new" if the earlier call had no effect or was'
    " undone"
)


class UnaccountedCall(UndecidedCall):
    """A retry that may not ask has reached a call that may repeat one of unknown outcome."""


class _Suspicion(NamedTuple):
    """A new call may repeat the unknown call with this index.

    ``arguments`` are the arguments with which it can keep the key, or None if it cannot.
    """

    number: int
    arguments: bytes | None


def as_call(command: ScheduleStep | Send) -> EarlierCall:
    """The name, the values and the target of a step or a message."""
    context = command.note.context if command.note else b""
    if isinstance(command, ScheduleStep):
        return EarlierCall(-1, command.step, command.arguments, context=context)
    arguments = command.given or payload_of(command.message)
    return EarlierCall(-1, command.key, arguments, target=command.target)


def as_earlier(unknown: UnknownCall) -> EarlierCall:
    """Like ``as_call``, for a call of the origin."""
    kept = unknown.kept
    return EarlierCall(-1, kept.step, kept.arguments, target=unknown.target, context=kept.context)


def name_digest(call: EarlierCall) -> bytes:
    """Stands for the name of a call in ``UnknownCalls.known``."""
    return digest_of(*call.kind)


def call_digest(call: EarlierCall) -> bytes:
    """Stands for a call with its values in ``UnknownCalls.known``."""
    return digest_of(*call.kind, call.target, call.context, payload=call.arguments)


class KeptKeys:
    """Checks the calls of one fork, and records in each call which key it has been given.

    The interpreter calls ``begin`` before each activation, and ``check`` after it. In between, it
    passes each new call through ``step`` or ``message``, except in a replay.

    Args:
        copied: the steps that the code awaits at the fork point. The fork repeats them although its
            code does not call them again, as happens to a failed branch of ``gather``.
    """

    def __init__(self, forked: Forked, copied: Iterable[EarlierCall]) -> None:
        unknown = forked.unknown
        self._run_id: Final = forked.run_id
        self._arguments: Final = KeptArguments(forked)
        self._unaccounted: Final = dict(enumerate(unknown.calls if unknown else ()))
        self._by_key: Final = {call.kept.key: at for at, call in self._unaccounted.items()}
        # The unknown calls that were accounted for by a call with other arguments and a new key.
        self._replaced: Final[dict[int, UnknownCall]] = {}
        self._doubted: Final = doubted_steps(forked)
        self._known: Final = frozenset(unknown.known if unknown else ())
        self._may_ask: Final = unknown is not None and unknown.may_ask
        self._is_redelivery: Final = forked.is_redelivery
        self._is_guarded: Final = forked.guards is not None
        # A retry that succeeds does not repeat the failed run's cleanup, so those keys stay unused.
        self._cleanup: Final = {x.step for x in forked.guards.cautions} if forked.guards else set()
        unknown_calls = [as_earlier(call) for call in self._unaccounted.values()]
        self._items: Final = OtherItems(unknown_calls, forked.earlier)
        self._repairs: Final = {call.kind: call for call in copied}  # the latest call of each kind
        self._kinds: Final = {call.kind for call in unknown_calls} | self._repairs.keys()
        checkpointed = forked.checkpointed.calls if forked.checkpointed else ()
        self._checkpointed: Final = {call.step for call in checkpointed}
        self._decisions: dict[str, CallDecided] = {}  # of this activation, by the call's name
        self._for_remaining: Final[dict[tuple[str, Subject], CallDecided]] = {}
        self._question: UndecidedCall | None = None

    def begin(self, decisions: Sequence[CallDecided], recorded: Sequence[Command] | None) -> None:
        """Prepare for an activation with these decisions. A replay has its ``recorded`` calls."""
        self._decisions = {each.call: each for each in decisions if each.run_id == self._run_id}
        for decision in self._decisions.values():
            if decision.is_for_remaining:
                _, name = parts_of(decision.call)
                self._for_remaining[name, decision.subject] = decision
        for command in recorded or ():
            if isinstance(command, ScheduleStep | Send):
                if command.note and command.note.choice:
                    self._account(command, command.note.choice)
                self._note_repair(command)

    def _account(self, command: ScheduleStep | Send, choice: KeyChoice) -> UnknownCall | None:
        """Cross off the unknown call that a command accounts for, and return it."""
        self._replaced.pop(choice.unknown, None)
        unknown = self._unaccounted.pop(choice.unknown, None)
        if unknown is None or choice.key or isinstance(command, Send):
            return unknown
        if digest_of(payload=command.arguments) != unknown.kept.digest:
            self._replaced[choice.unknown] = unknown
        return unknown

    def _note_repair(self, command: ScheduleStep | Send) -> None:
        if self._unaccounted and acts(command):
            call = as_call(command)
            if call.kind in self._kinds:
                self._repairs[call.kind] = call

    def check(self) -> None:
        """Raise ``UndecidedCall`` if this activation must not be recorded."""
        self._arguments.check()
        if self._question:
            raise self._question

    def unaccounted(self) -> list[UnknownCall]:
        """The unknown calls that the fork has not repeated so far."""
        return list(self._unaccounted.values())

    def step(self, call: ScheduleStep, signature: Signature | None) -> ScheduleStep:
        """Return the command for a new call of a step, with its key and its arguments."""
        call = self._without_doubted_checkpoints(self._checked_step(call, signature))
        self._note_repair(call)
        return call

    def _without_doubted_checkpoints(self, call: ScheduleStep) -> ScheduleStep:
        """The checkpoints of a step that a saga may have undone count only with that step's key."""
        number = self._doubted.get(call.step)
        if number is None:
            return call
        note = call.note or CallNote()
        if note.choice and note.choice.key and note.choice.unknown == number:
            return call
        return evolve(call, note=evolve(note, starts_over_in=self._run_id))

    def _checked_step(self, call: ScheduleStep, signature: Signature | None) -> ScheduleStep:
        if call.earlier and call.earlier.outcome:  # its body does not run
            return call
        kept = self._arguments.key_of(call)
        number = self._by_key.get(kept.key, -1) if kept else -1
        resumed = self._unaccounted.get(number)
        suspicion: _Suspicion | None = None
        if resumed:
            arguments = arguments_for(resumed.kept, call, signature)
            # An actor's state may have changed the arguments, which no deploy would change back.
            if resumed.doubt or (arguments is None and self._is_redelivery):
                suspicion = _Suspicion(number, arguments)
        else:
            suspicion = self._suspicion(call, signature, is_resumed=kept is not None)
        if suspicion:
            return self._decided(call, suspicion)
        is_checkpointed = kept is not None and kept.step in self._checkpointed
        if kept and is_checkpointed and arguments_for(kept, call, signature) is None:
            return self._replacing(call, kept, signature)
        if kept:
            call = evolve(call, arguments=self._arguments.adopted(call, kept, signature))
        return self._noted(call, KeyChoice(number, resumed.kept.key)) if resumed else call

    def message(self, send: Send) -> Send:
        """Like ``step``, for a message to another run."""
        send = self._checked_message(send)
        self._note_repair(send)
        return send

    def _checked_message(self, send: Send) -> Send:
        earlier = send.earlier
        if not self._unaccounted or (earlier and earlier.is_reused):
            return send
        # The receiver recognizes an unanswered update by its id.
        given_id = send.message.id if isinstance(send.message, SendUpdate) else ""
        if update_id := given_id or (earlier.first_key if earlier else ""):
            for number, unknown in self._unaccounted.items():
                is_same = (unknown.target, unknown.first_key) == (send.target, update_id)
                if is_same and not unknown.doubt:
                    return self._noted(send, KeyChoice(number, ""))
        suspicion = self._suspicion(send, None, is_resumed=False)
        return self._decided(send, suspicion) if suspicion else send

    def _suspicion(
        self, command: ScheduleStep | Send, signature: Signature | None, *, is_resumed: bool
    ) -> _Suspicion | None:
        """Find the unknown call that a new call may repeat, and prefer one whose key it can keep.

        A call that ``is_resumed`` has the key of another call, so only an equal call is suspect.
        """
        call = as_call(command)
        for number, unknown in self._replaced.items():
            if as_earlier(unknown).kind == call.kind and (
                arguments := _arguments_with_key(unknown, command, signature)
            ):
                # Its replacement was other work after all.
                self._unaccounted[number] = self._replaced.pop(number)
                return _Suspicion(number, arguments)
        if not self._unaccounted:
            return None
        first = None
        for number in self._similar_to(call):
            arguments = _arguments_with_key(self._unaccounted[number], command, signature)
            if arguments is not None:
                return _Suspicion(number, arguments)
            first = first or _Suspicion(number, None)
        if is_resumed or call_digest(call) in self._known:
            return None
        return first or self._displaced_by(command)

    def _displaced_by(self, command: ScheduleStep | Send) -> _Suspicion | None:
        """Find an unknown call whose work this call may do, with another name and other values."""
        call = as_call(command)
        note = command.note
        # The generated id of a child differs from the origin's, so its digest is never known.
        has_matched = note is not None and note.earlier >= 0 and note.likeness is Likeness.EQUAL
        is_built_in = call.key[1].startswith(_BUILT_IN)
        if not self._is_guarded or has_matched or is_built_in or not acts(command):
            return None
        values = values_of(call)
        latest = ((kind, values_of(repair)) for kind, repair in self._repairs.items())
        sources = [(kind, given) for kind, given in latest if values <= given]
        for number, unknown in self._unaccounted.items():
            is_other_item = any(self._items.differ(number, values, *each) for each in sources)
            if not is_other_item and unknown.kept.step[1] not in self._cleanup:
                return _Suspicion(number, None)
        return None

    def _similar_to(self, call: EarlierCall) -> Iterator[int]:
        """The unknown calls with the same name. For a new name, the calls with its values."""
        is_new = name_digest(call) not in self._known
        values = _argument_values(call) if is_new else set()
        for number, unknown in self._unaccounted.items():
            earlier = as_earlier(unknown)
            if earlier.kind == call.kind:
                yield number
            elif is_new:
                earlier_values = _argument_values(earlier)
                is_hidden = not earlier.arguments  # they did not fit into the fork
                if is_hidden or (earlier_values <= values if earlier_values else not values):
                    yield number

    def _decided(self, command: _Call, suspicion: _Suspicion) -> _Call:
        """Apply the operator's decision about a suspect call, or ask for one."""
        call = as_call(command)
        unknown = self._unaccounted[suspicion.number]
        subject = Subject.NEW_KEY if suspicion.arguments is None else Subject.KEY
        decision = self._decision_about(call.key, subject)
        if decision is None:
            self._question = self._question or self._ask(call, unknown, subject)
            return command
        if decision.reuses and suspicion.arguments is not None:
            kept = _with_key(command, unknown, suspicion.arguments)
            has_moved = self._is_guarded and not call.is_message and call.key != unknown.kept.step
            moved_from = (unknown.kept.step,) if has_moved else ()
            return self._noted(kept, KeyChoice(suspicion.number, unknown.kept.key, moved_from))
        if isinstance(command, Send):
            command = evolve(command, earlier=None)  # so that it gets a new id
        # "Rerun" may also mean that this is other work. The unknown call may then still follow.
        is_same_place = call.key == unknown.kept.step and (subject is Subject.KEY or unknown.doubt)
        if is_same_place and unknown.doubt and self._is_guarded:
            command = self._started_over(command)
        return self._noted(command, KeyChoice(suspicion.number if is_same_place else -1, ""))

    def _started_over(self, call: _Call) -> _Call:
        """The earlier call was undone, so its checkpoints and its original key no longer count."""
        if as_call(call).is_message:
            return call
        note = evolve(call.note or CallNote(), starts_over_in=self._run_id)
        return evolve(call, earlier=call.earlier and evolve(call.earlier, first_key=""), note=note)

    def _replacing(
        self, call: ScheduleStep, kept: KeptKey, signature: Signature | None
    ) -> ScheduleStep:
        """Give a new key to other work in a checkpointed call's place, or ask whether it is."""
        if self._decision_about(call.step, Subject.NEW_KEY):
            return self._noted(call, KeyChoice(-1, ""))
        found = difference_from(kept, call, signature)
        self._question = self._question or UndecidedCall(
            _about_replacing(call.step, found), _about_replacing(call.step, found.without_values())
        )
        return call

    def _decision_about(self, key: StepKey, subject: Subject) -> CallDecided | None:
        _, name, _ = key
        decision = self._decisions.get(describe_key(key))
        if decision is None or decision.subject is not subject:
            return self._for_remaining.get((name, subject))
        return decision

    def _noted(self, command: _Call, choice: KeyChoice) -> _Call:
        unknown, earlier = self._account(command, choice), command.earlier
        if choice.key and earlier and unknown and unknown.kept.step in self._checkpointed:
            # An agent also needs its ``original_key``, which only a call in the same place gets.
            earlier = evolve(earlier, key=as_call(command).key, first_key=unknown.first_key)
            command = evolve(command, earlier=earlier)
        return evolve(command, note=evolve(command.note or CallNote(), choice=choice))

    def _ask(self, call: EarlierCall, unknown: UnknownCall, subject: Subject) -> UndecidedCall:
        name = describe_key(call.key)
        why = f"The failed run's {describe_key(unknown.kept.step)} may have had its effect, "
        if unknown.doubt:
            why += f"but {unknown.doubt}."
        else:
            why += "and the retry cannot tell whether this call repeats it."
        values = f"\nThis call is: {shown_call(call)}"
        if unknown.kept.arguments:
            values += f"\nThe earlier call was: {shown_call(as_earlier(unknown))}"
        if not self._may_ask:
            text = f"the retry has not run {name}. {why} {NEVER_ASKS}."
            return UnaccountedCall(text + values, text)
        offers_key = subject is Subject.KEY
        return UndecidedCall(
            question_about_key(name, why, values, offers_key=offers_key),
            question_about_key(name, why, offers_key=offers_key),
        )


def _about_replacing(step: StepKey, found: Finding) -> str:
    lines = (
        (
            "It takes the place of a call that had done part of its work, such as the tool calls of"
            f" an agent, but it has other arguments: {found.difference}."
        ),
        found.advice,
        (
            "If it is the same work, deploy code that makes the same call as before, and resume the"
            " run. It then continues with the old keys."
        ),
    )
    return question_about_key(describe_key(step), "\n".join(filter(None, lines)), offers_key=False)


def _argument_values(call: EarlierCall) -> set[str]:
    return set(values_of_payload(without_context(call.arguments)))


def _arguments_with_key(
    unknown: UnknownCall, command: ScheduleStep | Send, signature: Signature | None
) -> bytes | None:
    """The arguments with which a new call can keep an unknown call's key. None if it cannot."""
    if isinstance(command, ScheduleStep):
        return None if unknown.target else arguments_for(unknown.kept, command, signature)
    call = as_call(command)
    is_equal = (call.kind, call.target) == (as_earlier(unknown).kind, unknown.target)
    is_equal = is_equal and digest_of(payload=call.arguments) == unknown.kept.digest
    has_own_id = isinstance(command.message, SendUpdate) and command.message.id
    has_key = unknown.first_key or (unknown.kept.key and not has_own_id)
    return call.arguments if is_equal and has_key else None


def _with_key(command: _Call, unknown: UnknownCall, arguments: bytes) -> _Call:
    """Make a call look to its receiver like the unknown call."""
    call = as_call(command)
    # ``first_key`` gives a step its ``original_key``, and an unanswered update its id.
    earlier = EarlierCall(-1, call.key, b"", target=call.target, first_key=unknown.first_key)
    changes: dict[str, Any] = {"earlier": earlier}
    if isinstance(command, Send):
        # The idempotency keys of a handler derive from the identity of its message.
        changes["identity"] = bytes.fromhex(unknown.kept.key)
    else:
        changes["arguments"] = arguments
        if command.earlier is not None and command.earlier.first_key:  # it is already resumed
            del changes["earlier"]
    return evolve(command, **changes)
