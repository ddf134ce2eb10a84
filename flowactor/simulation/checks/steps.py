"""The step checker: compares the attempts that step bodies made with what the log records.

The checker has two sources, which meet in one ``_StepBook`` per step. ``started`` and ``finished``
report what really executed. ``scheduled``, ``due`` and ``recorded`` report what the log says. For
example, if the log records a result of attempt 2, the body of attempt 2 must have completed.
"""

from collections.abc import Iterable
from typing import Final

from attrs import Factory, define

from flowactor.identity import NodeId, RunId, StepKey, describe_key
from flowactor.machine import Machine
from flowactor.machine.commands import RetryRule, ScheduleStep
from flowactor.machine.events import StepCompleted, StepEnded
from flowactor.machine.failures import CLEANED_UP, Failure
from flowactor.machine.history import Checkpoint
from flowactor.machine.interaction.checkpoints import digest_of_arguments
from flowactor.machine.notices import ProgressRecorded
from flowactor.machine.state import RunState, StepState
from flowactor.simulation.checks.features.workers import WorkersChecker
from flowactor.simulation.failure import CheckFailed

DEFERRED: Final = "deferred"
FAILED: Final = ("failed", "timed out", DEFERRED)
NOT_BEGUN: Final = "not begun"
UNKNOWN: Final = "flowactor.errors.StepOutcomeUnknown"
OUT_OF_TIME: Final = "flowactor.errors.StepTimedOut"
NO_QUEUE: Final = "flowactor.errors.NotFound"


@define(eq=False)
class _StepBook:
    """The checker's record of a step.

    Attributes:
        rule: its retry policy; None if no run has requested it yet.
        attempts: attempt -> outcome of its body, such as "completed", "cancelled" or one of
            ``FAILED``; empty while it runs.
        retries: number of attempts made after a backoff.
        ended: True once the log records its outcome.
        is_remote: workers execute it.
        call: the command that requested it.
        last_attempt: the highest attempt that may begin, if the run waits for its cleanup.
        checkpoints: the recorded calls of ``fa.compute``, by key.
    """

    rule: RetryRule | None = None
    attempts: dict[int, str] = Factory(dict)
    retries: int = 0
    ended: bool = False
    is_remote: bool = False
    call: ScheduleStep | None = None
    last_attempt: int | None = None
    checkpoints: dict[str, Checkpoint] = Factory(dict)

    @property
    def failures(self) -> int:
        """Number of attempts after which a backoff may follow."""
        return sum(outcome in (*FAILED, NOT_BEGUN) for outcome in self.attempts.values())


class StepsChecker:
    """Checks the steps of all runs on all nodes (I22, I23).

    Attributes:
        workers: checks the bodies on workers.
    """

    def __init__(self) -> None:
        self.workers: Final = WorkersChecker()
        self._books: Final[dict[tuple[RunId, str], _StepBook]] = {}

    def _book(self, run_id: RunId, step: str) -> _StepBook:
        return self._books.setdefault((run_id, step), _StepBook())

    # -- bodies -----------------------------------------------------------------------------------

    def assigned(self, machines: list[Machine], run_id: RunId, step: str, attempt: int) -> None:
        """Forget an earlier assignment of this attempt to a worker, if its body cannot have begun.

        A worker holds back a body that must not be repeated until the log has its start. If the
        owner is lost before that, the next owner assigns the same attempt again.
        """
        book = self._book(run_id, step)
        if not book.is_remote or book.call is None or book.call.retry.is_repeatable:
            return
        has_started = [
            machine.progress.has_started(run_id, run.steps[book.call.step])
            for machine in machines
            if (run := machine.runs.get(run_id)) and book.call.step in run.steps
        ]
        if not any(has_started) and book.attempts.get(attempt) in ("", "cancelled"):
            del book.attempts[attempt]

    def started(self, run_id: RunId, step: str, attempt: int) -> ScheduleStep:
        """I23: a body begins only after its request was committed, and only once per attempt.
        The body of an at-most-once step begins only once in all, unless it retries errors and all
        its attempts have failed. Returns the request.
        """
        book = self._book(run_id, step)
        if book.rule is None or book.call is None:
            raise CheckFailed("I23", f"the body of step {step} began before it was requested")
        may_follow = {NOT_BEGUN, DEFERRED, "failed"} if book.rule.retries_errors else {NOT_BEGUN}
        if book.rule.at_most_once and not may_follow.issuperset(book.attempts.values()):
            raise CheckFailed("I22", f"at-most-once step {step} of run {run_id} began twice")
        # A later attempt on a worker may adopt the body, and a body may ask for another attempt.
        has_begun = not {NOT_BEGUN, DEFERRED}.issuperset(book.attempts.values())
        if book.rule.is_single and has_begun and not book.is_remote:
            raise CheckFailed("I22", f"the single attempt of step {step} of {run_id} began twice")
        if book.last_attempt is not None and attempt > book.last_attempt:
            raise CheckFailed("I22", f"step {step} of run {run_id} began again after its cancel")
        # If a worker has no body to adopt, the node assigns the same attempt again.
        is_assigned_again = book.is_remote and book.attempts.get(attempt) == "cancelled"
        if attempt in book.attempts and not is_assigned_again:
            raise CheckFailed("I22", f"attempt {attempt} of step {step} of run {run_id} ran twice")
        book.attempts[attempt] = ""
        return book.call

    def finished(self, run_id: RunId, step: str, attempt: int, outcome: str) -> None:
        """The body of an attempt has ended."""
        self._book(run_id, step).attempts[attempt] = outcome

    def kept(self, run_id: RunId, event: StepCompleted | StepEnded) -> None:
        """Record an outcome that a fork has copied, as if the fork had made that attempt
        itself.
        """
        name = describe_key(event.step)
        if isinstance(event, StepEnded):
            self.finished(run_id, name, event.attempts, "failed")
        else:
            self.finished(run_id, name, event.attempt, "completed")

    def describe(self, run_id: RunId, key: StepKey) -> str:
        """The step's name, and how its last attempt ended."""
        name = describe_key(key)
        attempts = self._book(run_id, name).attempts
        if not attempts:
            return f"step {name}, which never began"
        last = max(attempts)
        return f"step {name}, whose attempt {last} {attempts[last] or 'has not ended'}"

    # -- the log ----------------------------------------------------------------------------------

    def scheduled(self, run_id: RunId, command: ScheduleStep) -> None:
        """A run requests a step."""
        name = describe_key(command.step)
        book = self._book(run_id, name)
        if book.rule is not None:
            raise CheckFailed("I22", f"step {name} is requested twice")
        book.rule, book.is_remote = command.retry, command.name in self.workers.steps
        book.call = command

    def awaited(self, run_id: RunId, key: StepKey, attempt: int) -> None:
        """Record that a run cancelled a step and awaits its cleanup. No later attempt may
        begin.
        """
        self._book(run_id, describe_key(key)).last_attempt = attempt

    def inherited(self, run_id: RunId, checkpoint: Checkpoint) -> None:
        """A fork has this checkpoint from its origin."""
        self._book(run_id, describe_key(checkpoint.step)).checkpoints[checkpoint.key] = checkpoint

    def progressed(self, notice: ProgressRecorded) -> None:
        """The log records a report of a running attempt."""
        for checkpoint in notice.checkpoints:
            self._checkpointed(notice.run_id, checkpoint)

    def _checkpointed(self, run_id: RunId, checkpoint: Checkpoint) -> None:
        """The log records a call of ``fa.compute``, so that call was executed. It must not have a
        result already, but a body may send its result again, for example after an adoption.
        """
        name = describe_key(checkpoint.step)
        book = self._book(run_id, name)
        earlier = book.checkpoints.get(checkpoint.key)
        book.checkpoints[checkpoint.key] = checkpoint
        if earlier is None or book.call is None:
            return
        if not earlier.attempt and book.call.starts_over_in(run_id):
            return
        # A body on a worker can outlive its attempt, if the run's next owner adopts it. Attempt 0
        # marks a checkpoint that a fork has inherited.
        may_be_adopted = book.is_remote and earlier.attempt > 0
        may_be_same_body = may_be_adopted or earlier.attempt == checkpoint.attempt
        is_resent = may_be_same_body and earlier.value == checkpoint.value
        # Only an inherited checkpoint has ``arguments``: the digest of the step's arguments in the
        # origin. If the fork passes other arguments, it is right to compute again.
        if not is_resent and earlier.arguments in (b"", digest_of_arguments(book.call)):
            source = f"attempt {earlier.attempt}" if earlier.attempt else "the origin of this fork"
            raise CheckFailed(
                "checkpoints",
                f"attempt {checkpoint.attempt} of step {name} of run {run_id} executed compute"
                f" {checkpoint.key} again, although {source} had recorded its result",
            )

    def due(self, run_id: RunId, key: StepKey, last_failure: Failure | None) -> None:
        """A backoff has ended. Each retry must follow a failed attempt and respect the retry
        policy.
        """
        name = describe_key(key)
        book = self._book(run_id, name)
        # A queue also admits the first attempt, and those that follow a change of the owner.
        is_queued = book.call and book.call.place
        if not is_queued:
            book.retries += 1
        if book.retries > book.failures:
            raise CheckFailed("I22", f"step {name} of run {run_id} is retried without a failure")
        attempts_max = book.rule.attempts_max if book.rule is not None else 0  # 0 means no limit
        uncounted = sum(outcome in (NOT_BEGUN, DEFERRED) for outcome in book.attempts.values())
        if attempts_max and book.retries >= attempts_max + uncounted:
            raise CheckFailed(
                "I22", f"step {name} of run {run_id} is retried more than {attempts_max - 1}x"
            )
        if last_failure is not None and not _may_retry(book, last_failure):
            raise CheckFailed("I22", f"step {name} is retried after {last_failure.error_type}")

    def recorded(self, run_id: RunId, event: StepCompleted | StepEnded) -> None:
        """The log records the outcome of a step. It must be the only one, and match the outcome of
        an attempt.
        """
        name = describe_key(event.step)
        book = self._book(run_id, name)
        where = f"step {name} of run {run_id}"
        if book.ended or book.rule is None:
            raise CheckFailed("I22", f"{where} has two outcomes")
        book.ended = True
        earlier = book.call and book.call.earlier
        is_queued = book.call and book.call.place
        match event:
            case _ if earlier and earlier.outcome:
                # A retry has matched this step with a finished call, and must reuse its result.
                if book.attempts or not isinstance(event, StepCompleted):
                    raise CheckFailed("I91", f"{where} ran, although its origin had finished it")
            case StepCompleted(attempt=attempt):
                if book.attempts.get(attempt) != "completed":
                    raise CheckFailed("I22", f"{where}: attempt {attempt} did not complete")
                self.workers.recorded(run_id, name, event.result)
            case StepEnded() if event.failure.error_type == CLEANED_UP.error_type:
                if not (book.call and book.call.cleanup_ns):
                    raise CheckFailed("I22", f"{where} is awaited after its cancel, unasked")
            case StepEnded() if book.is_remote and event.failure.error_type == OUT_OF_TIME:
                pass  # its time may have run out while it waited for a worker
            case StepEnded() if is_queued and event.failure.error_type in (OUT_OF_TIME, NO_QUEUE):
                pass  # it may never have been admitted
            case StepEnded() if not book.rule.is_repeatable and event.failure.error_type == UNKNOWN:
                pass  # the body may have begun, ended, or neither
            case StepEnded(attempts=attempts, failure=failure):
                if book.attempts.get(attempts) not in FAILED:
                    raise CheckFailed("I22", f"{where}: attempt {attempts} did not fail")
                too_few = attempts < book.rule.attempts_max or not book.rule.attempts_max
                if too_few and failure.error_type != OUT_OF_TIME and _may_retry(book, failure):
                    raise CheckFailed("I22", f"{where} is given up after {attempts} attempts")


def check_is_due(
    node: NodeId, known: Iterable[RunState | None], run_id: RunId, step: str, attempt: int
) -> None:
    """I23: a node begins an attempt only if some group's log, as far as applied there, requires it.

    That log may be behind. The run may already have another owner or be in another group, and this
    node has yet to learn of it. ``known`` are the run's states in the groups of this node.
    """
    due = [
        pending.attempt
        for run in known
        if run is not None and run.owner == node
        for key, pending in run.steps.items()
        if describe_key(key) == step and pending.state is StepState.RUNNING
    ]
    if attempt not in due:
        knows = f"only attempt {due[0]} is due there" if due else "no attempt is due there"
        raise CheckFailed(
            "I23",
            f"node {node} begins attempt {attempt} of step {step} of run {run_id}, but {knows}",
        )


def _may_retry(book: _StepBook, failure: Failure) -> bool:
    """True if the step's retry policy allows another attempt after this error."""
    non_retryable = book.rule.non_retryable if book.rule is not None else ()
    class_name = failure.error_type.split(".")[-1]
    return (
        failure.retryable
        and failure.error_type not in non_retryable
        and class_name not in non_retryable
    )
