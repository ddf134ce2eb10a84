"""Ensures that a kept idempotency key is only used with the arguments that it had before.

A retry with ``keys="keep"`` gives the key of a failed call to the call that takes its place. If the
fix has skipped Bob, that is the payment for Cid, which the bank would take for a repetition.

So such a call is compared as in a replay. It gets the recorded arguments if its values are equal,
or differ only where they ``may_change``. Otherwise the activation is discarded and the run is
parked, which workflow code cannot catch. A replay needs none of this, because it adopts the
arguments in the history (``recorded_commands``).

``tests/features/repair/test_kept_arguments.py`` checks these rules.
"""

from typing import Final

from flowactor.identity import StepKey, describe_key
from flowactor.machine.commands import ScheduleStep
from flowactor.machine.events import Forked, KeptKey
from flowactor.machine.execution.call_identities import digest_of
from flowactor.machine.forks.lineage import key_sources
from flowactor.workflow.engine import findings
from flowactor.workflow.engine.recorded_commands import is_same_call
from flowactor.workflow.engine.retries.earlier_calls import UndecidedCall
from flowactor.workflow.engine.signatures import Signature


class KeptArguments:
    """The arguments that belong to the keys which a fork keeps."""

    def __init__(self, forked: Forked) -> None:
        self._keys: Final = {(kept.step, kept.first_key): kept for kept in forked.kept_keys}
        self._resumed: Final = {step for step, _ in forked.resumed}
        self._conflict: tuple[ScheduleStep, KeptKey, Signature | None] | None = None

    def key_of(self, call: ScheduleStep) -> KeptKey | None:
        """The key that a new call gets because it resumes a call of the origin, if any."""
        sources = key_sources(call, is_listed=call.step in self._resumed)
        return next(filter(None, map(self._keys.get, sources)), None)

    def adopted(self, call: ScheduleStep, kept: KeptKey, signature: Signature | None) -> bytes:
        """The arguments that a call must use with this key. Notes any conflict."""
        arguments = arguments_for(kept, call, signature)
        if arguments is None:
            self._conflict = self._conflict or (call, kept, signature)
        return call.arguments if arguments is None else arguments

    def check(self) -> None:
        """Raise ``UndecidedCall`` if a call would use a kept key with other arguments."""
        if self._conflict is None:
            return
        call, kept, signature = self._conflict
        found = difference_from(kept, call, signature)
        raise UndecidedCall(_reason(call.step, found), _reason(call.step, found.without_values()))


def arguments_for(kept: KeptKey, call: ScheduleStep, signature: Signature | None) -> bytes | None:
    """The arguments with which a call can use a kept key. None if its values differ."""
    if has_other_context(call, kept):
        return None
    if not kept.arguments:
        return call.arguments if kept.digest == digest_of(payload=call.arguments) else None
    if kept.arguments == call.arguments or is_same_call(signature, kept.arguments, call.arguments):
        return kept.arguments
    return None


def difference_from(
    kept: KeptKey, call: ScheduleStep, signature: Signature | None
) -> findings.Finding:
    """Say why a call cannot use a kept key."""
    if has_other_context(call, kept):
        problem = "its context or the captured data of its function has changed"
    elif kept.arguments:
        return findings.of_call(signature, kept.arguments, call.arguments)
    else:
        why = "are too large to show or reuse" if kept.digest else "are no longer known"
        problem = f"the earlier arguments {why}"
    return findings.Finding(problem, problem)


def has_other_context(call: ScheduleStep, kept: KeptKey) -> bool:
    """A loop may name its item in ``fa.context``, or capture it in a lambda. Older histories have
    recorded neither.
    """
    return bool(kept.context) and kept.context != (call.note.context if call.note else b"")


def _reason(step: StepKey, found: findings.Finding) -> str:
    lines = (
        (
            f"the retry has not run {describe_key(step)}, because it would use the idempotency key"
            f" of an earlier call with other arguments: {found.difference}."
        ),
        found.advice,
        (
            "To keep the keys, deploy code that makes the same calls as before, and the run"
            " continues. To skip an item, keep its call and return early inside the step."
        ),
        (
            "To send the new arguments, first check whether the failed calls have had their effect."
            ' Then terminate this run, and retry it with keys="new" (--keys new).'
        ),
    )
    return "\n".join(filter(None, lines))
