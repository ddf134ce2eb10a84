"""Decides which checkpoint a call of ``fa.compute`` gets, or that a person has to decide.

The calls with one name are numbered, and a call gets the checkpoint with its number only if their
data is equal. A step that has read its last heartbeat continues with the numbers that it had at
that heartbeat. The checkpoints that the numbering has jumped over are *passed*. A call is doubtful
in two cases:

- Its checkpoint was recorded for other data. The call may be for another item, or for the same
  item with a fresh timestamp.
- It has the data of a passed checkpoint. The step may be starting over, or the call may be for a
  second, equal item. After a heartbeat, only the next call with each name is checked.

A doubtful call stops the attempt, and the run's owner parks the run. The state machine stores the
operator's answer as a checkpoint of the step (``machine.forks.decisions``), so that it reaches
later attempts, workers and forks in the same way as results do. An answer applies whenever the same
doubt comes up again:

- With ``reuse``, the call gets the checkpoint that the question has named.
- With ``rerun``, a call with other data takes the first number that had no checkpoint. If a list
  has lost its finished items, that is the number and the idempotency key that the item had before.

**What a change must preserve.** The ids of questions are stored in their answers. Arguments are not
stored, because they may be secrets. See ``tests/features/calls/test_checkpoint_questions.py``.
"""

from collections.abc import Container, Mapping, Sequence
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from flowactor.codec.payloads import api as payloads
from flowactor.codec.truncation import shortened
from flowactor.errors import DeterminismViolation
from flowactor.machine.forks.decisions import ANSWER_PREFIX
from flowactor.workflow.steps.call_data import digests_of, has_private_data, inputs_of, named_inputs
from flowactor.workflow.steps.checkpoint_positions import (
    NO_BEAT,
    CheckpointOrigin,
    Position,
    key_of,
    origin_in,
    without_note,
)

_SHOWN_STRING_MAX: Final = 16
"""A longer string is not quoted in a question, because it may be an access token."""
_SHOWN_TYPES: Final = (bool, float, Decimal, date, time, timedelta, Enum, type(None))
_RESULT_BYTES_MAX: Final = 200


class CheckpointMismatch(DeterminismViolation):
    """The error of an attempt that has stopped at a doubtful call. Its first note is the id of the
    question.
    """


class CallStopped(BaseException):
    """Ends the body of a step at a doubtful call. The step's ``except Exception`` lets it pass."""


class Doubt(NamedTuple):
    """A question about a call.

    Attributes:
        text: describes the call and its checkpoint.
        id: consists of a digest of this doubt, a digest that similar doubts share, and the number
            with which ``rerun`` continues.
    """

    text: str
    id: str


class Place(NamedTuple):
    """The ``number`` of a call. The next call has the number ``retry_count`` if this one fails,
    and ``next_count`` if it returns.
    """

    number: int
    retry_count: int
    next_count: int


class CallData:
    """The data of one call. Create it before the function runs, which may change its arguments.

    Args:
        may_differ: the names of the inputs that are not compared.

    Attributes:
        inputs: the arguments and the captured values, by name.
        values: the same in order, without their names.
        digest: covers all inputs.
        parts: the digest of each input. It is empty for an object without data, such as a client.
    """

    def __init__(self, function: object, args: tuple[Any, ...], may_differ: frozenset[str]) -> None:
        self.function: Final = function
        self.args: Final = args
        self.may_differ: Final = may_differ
        self.inputs: Final = named_inputs(function, args)
        given, captured = inputs_of(function, args)
        self.values: Final = (*given, *captured)
        self.digest, self.parts = digests_of(function, args, self.inputs)

    def compared(self, parts: Mapping[str, bytes]) -> frozenset[tuple[str, bytes]]:
        """The parts of this or of a recorded call that must be equal."""
        return frozenset(
            (x, part) for x, part in parts.items() if part and x not in self.may_differ
        )

    def differences(self, origin: CheckpointOrigin) -> tuple[str, ...]:
        """The names of the inputs in which a recorded call differs."""
        if origin.data in (b"", self.digest):
            return ()
        if origin.parts is None:  # a worker of version 0.9.0 has recorded it
            return () if self.may_differ else tuple(self.parts)
        differing = self.compared(self.parts) ^ self.compared(origin.parts)
        return tuple(sorted({name for name, _ in differing}))

    @property
    def is_hidden(self) -> bool:
        """True if the call has no data to compare, but private attributes may hold its item."""
        return not self.compared(self.parts) and any(map(has_private_data, self.inputs.values()))


class Matching:
    """Numbers the calls of one attempt that have the same name.

    Args:
        name: the name, with the keys of the enclosing calls.
        results: the payloads of the step, by key. An interrupted call has its start record here.
        skipped: the keys that no call shall have.
    """

    def __init__(self, name: str, results: Mapping[str, bytes], skipped: Container[str]) -> None:
        self._name: Final = name
        self._results: Final = results
        self._skipped: Final = skipped
        self._origins: Final[list[CheckpointOrigin]] = []
        self._has_resumed = False
        # The passed numbers that no call has taken: before the heartbeat, and after a decision.
        self._before_heartbeat: list[int] = []
        self._passed: Final[dict[frozenset[tuple[str, bytes]], list[int]]] = {}
        self._answers: dict[str, tuple[str, int]] | None = None

    def place(self, count: int, call: CallData, saved: Position | None) -> Place | Doubt:
        """Choose the number of a call, which is ``count`` unless checkpoints are passed.

        ``saved`` is the position of the last heartbeat, if the step has read it.
        """
        if saved is not None and not self._has_resumed:
            self._has_resumed = True
            origins = self._recorded()
            restored = saved.counts.get(self._name) or sum(x.beat < saved.beat for x in origins)
            self._before_heartbeat = list(range(count, min(restored, len(origins))))
            count = max(count, restored)
        count = self._usable(count)
        if passed := self._passed_equal(call, saved):
            why = "has the same arguments as a call that this attempt has skipped"
            doubt, answer = self._ask(count, passed[0], (), count, why)
            if answer is None:
                return doubt
            if answer[0] == "reuse":
                return Place(passed.pop(0), count, count)
        self._before_heartbeat = []
        return self._compare(count, call)

    def _compare(self, count: int, call: CallData) -> Place | Doubt:
        """Compare a call with the checkpoint that has its number, and apply the answers."""
        while differences := call.differences(self._origin(count)):
            recorded = self._recorded()
            later = range(count + 1, len(recorded))
            equal = next((x for x in later if not call.differences(recorded[x])), None)
            why = f"has other arguments than before: {_described(differences, call.inputs)}"
            if equal is None:
                doubt, answer = self._ask(count, count, differences, len(recorded), why)
            else:
                why += ". A later call had its arguments"
                doubt, answer = self._ask(count, equal, (), len(recorded), why)
                # The earlier answer for this call is the reason why the later checkpoint exists.
                _, before = self._ask(count, count, differences, equal, why)
                answer = before if before and before[0] == "rerun" else answer
            if answer is None:
                return doubt
            choice, number = answer
            if choice == "reuse" and equal is None:
                break
            target = equal if choice == "reuse" and equal is not None else max(number, count + 1)
            for each in range(count, min(target, len(recorded))):
                self._passed.setdefault(call.compared(recorded[each].parts or {}), []).append(each)
            count = self._usable(target)
        return Place(count, count, count + 1)

    def _passed_equal(self, call: CallData, saved: Position | None) -> list[int]:
        """The list from which ``reuse`` would take its first number, or an empty list."""
        if saved is not None:
            for index, number in enumerate(self._before_heartbeat):
                if self._may_repeat(call, self._origins[number], saved):
                    self._before_heartbeat.insert(0, self._before_heartbeat.pop(index))
                    return self._before_heartbeat
        return self._passed.get(call.compared(call.parts), []) if self._passed else []

    def _may_repeat(self, call: CallData, origin: CheckpointOrigin, saved: Position) -> bool:
        """True if a call may be a repetition of this call from before the heartbeat."""
        if not origin.data:
            return False
        if not call.is_hidden:
            return not call.differences(origin)
        # Agents hide their data. Their prompt, which may differ, tells their runs apart.
        if any(call.parts.values()):
            return origin.data == call.digest
        # Nothing tells the calls apart, so only a name that the loop was using continues.
        return self._name not in saved.counts

    def _ask(
        self, count: int, offered: int, differences: Sequence[str], free: int, why: str
    ) -> tuple[Doubt, tuple[str, int] | None]:
        """Return a question, and its answer if it has one: the choice, and where to rerun."""
        key, offered_key = key_of(self._name, count), key_of(self._name, offered)
        own = _digest(key, offered_key, *differences)
        # Equal data is similar under any name, because a step that starts over repeats all names.
        similar = _digest(self._name, *differences) if differences else _digest()
        result = payloads.payload_to_json(without_note(self._results[offered_key]))
        shown = shortened(repr(result), _RESULT_BYTES_MAX)
        earlier = f"The checkpoint {offered_key!r} has the result {shown}"
        if self._origin(offered).beat == NO_BEAT:
            earlier = (
                f"The call {offered_key!r} has failed or was interrupted, and may have had its"
                " effect. It has no result, so reuse executes this call with its idempotency key"
            )
        text = f"fa.compute({self._name!r}, ...) {why}. {earlier}"
        if self._answers is None:
            self._answers = _answers_in(self._results)
        answer = self._answers.get(own) or self._answers.get(similar)
        return Doubt(text, f"{own}-{similar}-{free}"), answer

    def _usable(self, number: int) -> int:
        while key_of(self._name, number) in self._skipped:
            number += 1
        return number

    def _origin(self, number: int) -> CheckpointOrigin:
        return origin_in(self._results.get(key_of(self._name, number), b""))

    def _recorded(self) -> list[CheckpointOrigin]:
        """The notes of all checkpoints with this name, in order."""
        while key_of(self._name, len(self._origins)) in self._results:
            self._origins.append(self._origin(len(self._origins)))
        return self._origins


def _answers_in(results: Mapping[str, bytes]) -> dict[str, tuple[str, int]]:
    """The operators' choices, by the digests of the doubts to which they apply."""
    answers = {}
    for key in sorted(each for each in results if each.startswith(ANSWER_PREFIX)):
        choice, scope, question = key.removeprefix(ANSWER_PREFIX).split()
        own, similar, free = question.split("-")
        answers[own] = choice, int(free)
        if (choice, scope) == ("reuse", "remaining"):
            answers[similar] = choice, 0
    return answers


def _digest(*parts: str) -> str:
    return blake2b(ascii(parts).encode(), digest_size=8).hexdigest()


def _described(names: Sequence[str], inputs: Mapping[str, Any]) -> str:
    """Name the differing inputs, and quote the values that cannot be secrets."""

    def described(name: str) -> str:
        if name not in inputs:
            return f"{name} is missing"
        value = inputs[name]
        is_short = isinstance(value, str) and len(value) <= _SHOWN_STRING_MAX
        is_small = isinstance(value, int) and abs(value) < 2**64
        is_shown = is_short or is_small or isinstance(value, _SHOWN_TYPES)
        return f"{name} is now {value!r}" if is_shown else f"{name} has changed"

    return ", ".join(map(described, names))
