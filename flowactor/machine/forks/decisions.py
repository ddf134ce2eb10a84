"""Writes and parses the question with which a retry is parked. Since level 9.

A retry reuses the results of the failed run's calls. Guessing about a doubtful call could repeat or
skip a payment, so the run is parked, and an operator chooses "reuse" or "rerun". Its reason then
begins with a line such as ``the retry needs a decision about pay#1``.

That text is the only record of the question, and the state machine parses it to check the answer.
So the constants below are a stored format: rewording them would break runs that are already parked.
"""

import re
from collections.abc import Sequence
from typing import Final

from flowactor.machine.events import Subject

_ASKS: Final = "the retry needs a decision about "
_OFFERS: Final = "Choose reuse to give it the result of "
_ACCEPTS: Final = "Choose reuse to accept that and let the retry complete."
_CONTINUES: Final = "Choose reuse to let the retry continue, if nothing was undone or replaced."
_UNDONE: Final = (
    "If a finished step was undone, terminate the retry, and fork it with before= that step. A step"
    ' that undoes and replaces nothing needs no answer if you give it after_repair="rerun".'
)
KEY_CONFLICT: Final = "the retry has not run "
"""Begins the reason of a retry that needs a deploy or other options, rather than a choice."""
START: Final = "its start"
"""Takes the place of a call's key in the question whether a retry may begin. Since level 13."""
_MAY_REPEAT: Final = "It has not run, because it may repeat a call whose outcome is unknown."
_OFFERS_KEY: Final = "Choose reuse to keep the idempotency key,"
_ABOUT_CHECKPOINT: Final = "Its attempt has stopped at a call of fa.compute, with question "
ANSWER_PREFIX: Final = "/answer "
"""Begins the key of a checkpoint that holds an answer. No key of a call begins with a slash."""
END: Final = "its end"
"""Takes the place of a call's key in the question whether a retry may complete. Since level 10."""
# An optional task path, a name and an optional count, as in "1.2/pay#3".
_KEY: Final = re.compile(r"(?:(-?\d+(?:\.-?\d+)*)/)?(.*?)(?:#\d+)?", re.DOTALL)


def question(call: str, why: str, rival: str | None, values: str = "") -> str:
    """The reason for parking. ``rival`` is the earlier call that can be reused, if there is one."""
    choices = "No earlier result fits it. Choose rerun to execute it"
    if rival:
        choices = f"{_OFFERS}the failed run's {rival}, or rerun to execute it"
    return f"{_ASKS}{call}\nIt has not run, because {why}.\n{choices}.{values}"


def question_about_end(left_out: str) -> str:
    """The reason for parking a retry that would complete without these finished calls."""
    return (
        f"{_ASKS}{END}\nThe failed run had finished {left_out}, which this retry has left out."
        " That work has happened, but the result of the retry would not include it.\n"
        f"{_ACCEPTS} If the work should not have happened, undo it first, or terminate the retry."
    )


def question_about_start(cautions: Sequence[str]) -> str:
    """The reason for parking a retry whose work may have been undone, or done in another way."""
    why = "It has made no call, because work that it keeps or repeats may be undone or replaced."
    return "\n".join((f"{_ASKS}{START}", why, *cautions, _CONTINUES, _UNDONE))


def with_cautions(reason: str, cautions: Sequence[str]) -> str:
    """Add the cautions of a retry to its first question."""
    why = "Before you answer, also check that no other work was undone or replaced."
    return "\n".join((reason, why, *cautions, _UNDONE))


def question_about_key(call: str, why: str, values: str = "", *, offers_key: bool) -> str:
    """The reason for parking a retry before a call that may repeat an effect. Since level 12."""
    choices = (
        "Choose rerun to execute it with a new idempotency key, if it is other work, or if the"
        " earlier call had no effect or was undone. Otherwise terminate this retry."
    )
    if offers_key:
        choices = (
            f"{_OFFERS_KEY} if it is the same work and nothing has undone it. Choose rerun to use a"
            " new key, if the earlier call was undone or this is other work."
        )
    return f"{_ASKS}{call}\n{_MAY_REPEAT}\n{choices}\n{why}{values}"


def question_about_checkpoint(step: str, question_id: str, details: str) -> str:
    """The reason for parking a run whose step has a doubtful call of ``fa.compute``
    (``workflow.steps.checkpoint_matching``). Since level 13.
    """
    return (
        f"{_ASKS}{step}\n{_ABOUT_CHECKPOINT}{question_id}\n{details}.\n"
        f"{_OFFERS}that checkpoint, if it is the same work. Choose rerun to execute the call, if it"
        " is other work. Or fix the step and resume the run: list an argument such as a timestamp"
        " in may_differ=, and make setup calls before fa.last_heartbeat."
    )


def checkpoint_question(reason: str) -> str:
    """The id in the result of ``question_about_checkpoint``. Empty for any other reason."""
    line = reason.partition("\n")[2].partition("\n")[0]
    is_question = reason.startswith(_ASKS) and line.startswith(_ABOUT_CHECKPOINT)
    return line.removeprefix(_ABOUT_CHECKPOINT) if is_question else ""


def answer_key(question_id: str, *, reuses: bool, is_for_remaining: bool) -> str:
    """The key of the checkpoint that tells a step's next attempts the answer to a question."""
    choice, scope = "reuse" if reuses else "rerun", "remaining" if is_for_remaining else "once"
    return f"{ANSWER_PREFIX}{choice} {scope} {question_id}"


def subject_of(reason: str) -> Subject:
    """What the question of a parked run is about."""
    _, _, explanation = reason.partition("\n")
    if explanation.startswith(f"{_MAY_REPEAT}\n{_OFFERS_KEY}"):
        return Subject.KEY
    return Subject.NEW_KEY if explanation.startswith(_MAY_REPEAT) else Subject.RESULT


def is_about_end(reason: str) -> bool:
    """True for the result of ``question_about_end``."""
    return doubtful_call(reason) == END and f"\n{_ACCEPTS}" in reason


def is_about_start(reason: str) -> bool:
    """True for the result of ``question_about_start``."""
    return doubtful_call(reason) == START and f"\n{_CONTINUES}" in reason


def is_confirmation(reason: str) -> bool:
    """True if the question is about the whole retry, so that there is no call to rerun."""
    return is_about_start(reason) or is_about_end(reason)


def needs_a_person(reason: str) -> bool:
    """True if a run is parked because it is a retry that must not guess."""
    return reason.startswith((_ASKS, KEY_CONFLICT))


def doubtful_call(reason: str) -> str:
    """The call about which a parked run asks. Empty if it is parked for another reason."""
    return reason.removeprefix(_ASKS).partition("\n")[0] if reason.startswith(_ASKS) else ""


def parts_of(call: str) -> tuple[tuple[int, ...], str]:
    """The task and the name in a key that ``describe_key`` has formatted."""
    match = _KEY.fullmatch(call)
    assert match is not None, "every part is optional"
    return tuple(map(int, match[1].split("."))) if match[1] else (), match[2]


def is_named(call: str, name: str) -> bool:
    """True if ``name`` is the key of this call or the name of its step. ``pay#0`` is only the first
    call, whose key is ``pay``.
    """
    return name in (call, f"{call}#0", parts_of(call)[1])


def offers_reuse(reason: str) -> bool:
    """True if there is an earlier result or key for the doubtful call, or work to accept."""
    if (subject := subject_of(reason)) is not Subject.RESULT:
        return subject is Subject.KEY
    if is_confirmation(reason):
        return True
    return bool(doubtful_call(reason)) and f"\n{_OFFERS}" in reason
