"""Words the questions that ``fa.run`` asks before it uses an outcome that may be outdated."""

from typing import Final, assert_never

from flowactor.script_journal.entries import Concern, ConcernRaised
from flowactor.script_journal.matching import FRESH_HOURS
from flowactor.script_journal.retries import VARIABLE

_START_OVER: Final = (
    f"{VARIABLE}=reuse to continue with the stored outcomes, or with {VARIABLE}=rerun to start"
    " over, which repeats the finished calls"
)
CAUTION: Final = (
    "This execution has also had an error. Before you answer, check that the calls after that error"
    " have undone no earlier work."
)
"""Ends a question about a doubtful call, so that one answer covers ``Concern.CLEANUP`` too."""


def question_about_arguments(workflow: str) -> str:
    """The question about a call that takes the place of a failed call with other arguments."""
    return (
        f"fa.run needs a decision about {workflow}. It has not run, because it replaces a failed"
        " call with other arguments, which may have had its effect. Execute the script again with"
        f" {VARIABLE}=reuse to retry that call with its arguments and idempotency keys, or with"
        f" {VARIABLE}=rerun to start a new run with new keys."
    )


def question_about(workflow: str, raised: ConcernRaised) -> str:
    """What to tell the person who has executed the script."""
    answers = _START_OVER
    match raised.concern:
        case Concern.CONTEXT:
            why = (
                "an unfinished execution has made the same call with another value of"
                f" {', '.join(map(repr, raised.names))} in fa.context"
            )
            answers = (
                f"{VARIABLE}=reuse if it is the same work, as with a new request id, or with"
                f" {VARIABLE}=rerun if it is other work, as with another tenant"
            )
        case Concern.AGE:
            why = f"its stored outcome is more than {FRESH_HOURS} hours old"
        case Concern.NO_PROGRESS:
            why = (
                "the last execution raised an exception after it had only read stored outcomes,"
                " which may be the cause"
            )
        case Concern.UNKNOWN_END:
            why = "it is unknown whether the execution that stored its outcome was complete"
        case Concern.CLEANUP:
            why = (
                "the script has reacted to an error with another call, which may have undone the"
                " earlier work of this call. A step that undoes nothing needs no answer if it"
                " declares after_repair="
            )
        case Concern.COMMAND:
            why = "an unfinished execution with another command line has made the same call"
            answers = (
                f"{VARIABLE}=reuse to continue the job of that execution, or with {VARIABLE}=rerun"
                " if this command line selects other work"
            )
        case Concern.POLLING:
            why = "the interrupted execution has made the same call again and again"
            answers = (
                f"{VARIABLE}=reuse if these calls are equal items that must not be repeated, or"
                f" with {VARIABLE}=rerun if they poll for a change. To avoid this question, give"
                " each call its own id="
            )
        case _:
            assert_never(raised.concern)
    return (
        f"fa.run needs a decision about {workflow}. It has not run, because {why}. Execute the"
        f" script again with {answers}."
    )
