"""Keeps an attempt from a worker whose classes would lose a field of its arguments.

1. A worker takes an offer. If the arguments have a description that it has not been asked about,
   the node sends ``AskGaps``. The answer is remembered for the connection, and is usually empty.
2. If there are gaps, the workflow side looks at the arguments (``codec.changes.field_gaps``).
3. If a gap matters, the worker gets ``Nothing``. The attempt waits again, in a queue that is only
   offered to workers that have not reported this gap.

The attempt has not begun by then, so it is not counted, and nothing enters the log. Workers of
earlier versions and workers in other languages cannot be asked, so they get every attempt.

**Rejected alternatives.** If a worker refused unknown fields by itself, a recorded call with a
removed field would wait forever, and retries would keep reaching the idle old workers. A list of
classes in ``Join`` would miss the classes that no hint names.
"""

from collections.abc import Callable
from typing import Final

from flowactor.cluster.user_code import UserCode
from flowactor.codec.changes.field_gaps import FieldGap, description_in, gaps_that_matter
from flowactor.concurrency import Promise
from flowactor.errors import MalformedDataError
from flowactor.protocol.workers import AskGaps, Gaps
from flowactor.workflow import StepCall

_ANSWERS_MAX: Final = 1000
"""How many answers of a worker are remembered. A description also depends on the value."""

_Answer = Promise[frozenset[FieldGap]]


class WorkerClasses:
    """What a node has learned about the classes of one worker.

    Args:
        send: sends a message to the worker.
        can_answer: the worker knows ``AskGaps``.
    """

    def __init__(self, send: Callable[[object], None], *, can_answer: bool) -> None:
        self._send: Final = send
        self._can_answer: Final = can_answer
        self._answers: Final[dict[tuple[str, bytes], _Answer]] = {}  # by step and description
        self._questions: Final[dict[int, tuple[str, _Answer]]] = {}  # by the number of the offer

    def needs_check(self, call: StepCall) -> bool:
        """False if the worker can have the call right away."""
        if not self._can_answer or not (description := description_in(call.arguments)):
            return False
        answer = self._answers.get((call.name, description))
        return answer is None or not answer.done or bool(answer.result())

    async def gaps_for(self, call: StepCall, number: int, code: UserCode) -> frozenset[FieldGap]:
        """The gaps that keep the worker from executing a call. It has taken the offer ``number``.

        Raises:
            FlowactorError: the workflow side could not look at the arguments.
        """
        description = description_in(call.arguments)
        answer = self._answers.get((call.name, description))
        if answer is None:
            if len(self._answers) >= _ANSWERS_MAX:
                self._answers.clear()
            answer = self._answers[call.name, description] = Promise()
            self._questions[number] = call.name, answer
            self._send(AskGaps(number, call.name, description))
        gaps = await answer.wait()
        return await code.call(_affecting, call, gaps) if gaps else gaps

    def on_answer(self, message: Gaps) -> tuple[str, frozenset[FieldGap]]:
        """Take the worker's answer, and return it with the name of its step.

        Raises:
            MalformedDataError: the worker was not asked.
        """
        if message.number not in self._questions:
            raise MalformedDataError("Gaps is only the answer to AskGaps")
        step, answer = self._questions.pop(message.number)
        answer.set(frozenset(FieldGap(*each) for each in message.fields))
        return step, answer.result()


def _affecting(call: StepCall, gaps: frozenset[FieldGap]) -> frozenset[FieldGap]:
    assert call.signature is not None, "a step with a label is declared"
    return gaps_that_matter(call.arguments, [*call.signature.hints.values()], gaps)
