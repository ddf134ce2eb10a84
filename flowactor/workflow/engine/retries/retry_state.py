"""Holds what one run has from the run that it retries, and what its own retry will need."""

from typing import TYPE_CHECKING

from flowactor.codec.payloads.context_envelope import NO_CONTEXT, encode_context
from flowactor.identity import ACTOR_VERSION, StepKey
from flowactor.levels import CHECKED_RETRIES, REPEATED_CLEANUP, RETRIED_MESSAGES
from flowactor.machine.commands import CallNote, ScheduleStep
from flowactor.machine.events import EarlierCall
from flowactor.machine.execution.call_identities import digest_of
from flowactor.workflow.engine.retries.call_matching import AfterRepair
from flowactor.workflow.engine.retries.calls_by_arguments import CallsByArguments
from flowactor.workflow.engine.retries.cleanups import handled_error
from flowactor.workflow.engine.retries.earlier_calls import Claim, EarlierCalls
from flowactor.workflow.engine.retries.item_values import ANY_TARGET, HIDDEN_DATA
from flowactor.workflow.engine.retries.kept_keys import KeptKeys
from flowactor.workflow.engine.retries.replaced_steps import ReplacedSteps
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.engine.tasks import Task
from flowactor.workflow.steps.call_data import data_digest, inputs_of

if TYPE_CHECKING:
    from flowactor.workflow.engine.scheduler import Scheduler


class RetryState:
    """What one run knows about retries. It belongs to the run's ``Scheduler``.

    Attributes:
        earlier: in a fork, which retries another run, the calls of that run that it may reuse.
        kept_keys: in a fork, the idempotency keys that it has kept, and the calls of its origin
            whose outcome is unknown.
        replaced_steps: in a fork, the failed steps whose checkpoints other work must not inherit.
        handling: the calls that were made while handling an error, each with that error (see
            ``cleanups``).
    """

    __slots__ = ("earlier", "handling", "kept_keys", "replaced_steps")

    def __init__(self) -> None:
        self.earlier: EarlierCalls | CallsByArguments | None = None
        self.kept_keys: KeptKeys | None = None
        self.replaced_steps: ReplacedSteps | None = None
        self.handling: dict[StepKey, BaseException] = {}

    def claim(
        self,
        scheduler: "Scheduler",
        task: Task,
        key: StepKey,
        target: str,
        arguments: bytes,
        signature: Signature | None,
        function: object = None,
        declared: AfterRepair | None = None,
    ) -> Claim:
        """Describe a call for a later retry. In a retry, also look for the same call of the origin.

        The result has the key that the caller must use, the note for its command, and the matching
        call, which no other call can then claim.

        Args:
            scheduler: the owner of this object.
            task: the caller.
            key: the key that the task has given to the call.
            target: empty for a step, and ``ANY_TARGET`` for a child whose id is generated.
            arguments: the encoded arguments.
            signature: their types, if they are known.
            function: the function of a ``compute``.
            declared: the ``after_repair`` option of a step.
        """
        # ``EarlierCalls`` also compares the notes, whereas ``CallsByArguments`` ignores them. A
        # replay makes no note, because notes do not count when commands are compared.
        earlier = self.earlier
        note = None
        is_actor = scheduler.info.version == ACTOR_VERSION
        is_noted = scheduler.level >= (RETRIED_MESSAGES if is_actor else CHECKED_RETRIES)
        if (is_noted or isinstance(earlier, EarlierCalls)) and scheduler.replay.recorded is None:
            # A message carries its context in its arguments, and the run's context is implied.
            context = NO_CONTEXT if target or task.values == scheduler.values else task.values
            if function is not None and (digest := _captured_by(function)):
                context = {**context, "": digest}
            is_handling = handled_error() is not None
            if is_handling or context:
                note = CallNote(encode_context(context) if context else b"", is_handling)
        if isinstance(earlier, EarlierCalls):
            # The new call has the form of an earlier call, but no number among them.
            new = EarlierCall(number=-1, key=key, arguments=arguments, target=target)
            return earlier.claim(task, new, signature, note, declared)
        if not earlier:
            return Claim(key, note, None)
        explicit_target = None if target == ANY_TARGET else target
        return Claim(key, note, earlier.claim(key, explicit_target, arguments, signature))

    def note_call(self, key: StepKey, level: int) -> None:
        """Remember a step or a message if the running task is handling an error."""
        if (error := handled_error()) is not None and level >= REPEATED_CLEANUP:
            self.handling[key] = error

    def with_keys(self, call: ScheduleStep, signature: Signature | None) -> ScheduleStep:
        """Apply a fork's option ``keys`` to a new call."""
        if self.kept_keys:
            call = self.kept_keys.step(call, signature)
        return self.replaced_steps.step(call, signature) if self.replaced_steps else call

    def check_doubts(self) -> None:
        """Raise ``UndecidedCall`` if a call of this activation may repeat an effect."""
        if isinstance(self.earlier, EarlierCalls) and self.earlier.doubt:
            raise self.earlier.doubt
        if self.kept_keys:
            self.kept_keys.check()


def _captured_by(function: object) -> str:
    """A digest of the data that a function has captured. Empty if it has captured nothing."""
    given, captured = inputs_of(function, ())
    values = (*given, *captured, *(getattr(function, "__kwdefaults__", None) or {}).values())
    if not values:
        return ""
    # Only the beginning of a captured value counts, so each is passed in a closure.
    digests = [data_digest(lambda value=value: value, ()) for value in values]
    # A value with the digest of a bare object has no data that could be compared.
    is_hidden = data_digest(lambda value=object(): value, ()) in digests  # noqa: B008
    return digest_of(*digests).hex()[:16] + (HIDDEN_DATA if is_hidden else "")
