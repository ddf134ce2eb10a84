"""Sends an update and waits for its answer.

The coroutines must run in the event loop of the sender's channel.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import trio
from attrs import evolve

from flowactor.client.calls.results import ANSWER_SECONDS
from flowactor.client.connection.request_sender import RequestSender, ValidatorRefused, expect
from flowactor.client.streams import POLL_SECONDS
from flowactor.codec.payloads import api as payloads
from flowactor.errors import DeadlineExceeded, InvalidInput, WorldError
from flowactor.identity import UNIQUE_ID_PREFIX
from flowactor.machine.commands import AnswerUpdate
from flowactor.machine.requests import UpdateRun
from flowactor.ports import Entropy
from flowactor.protocol.calls import GetUpdate, UpdateRunJson, UpdateState
from flowactor.workflow import result_of
from flowactor.workflow.engine.errors.tracebacks import file_with_line


def update_id(given: object, entropy: Entropy) -> str:
    """The id that the caller gave, or a random one.

    Raises:
        InvalidInput: it is not a string, or it is empty.
    """
    if given is None:
        return UNIQUE_ID_PREFIX + entropy.token_hex(12)
    if not isinstance(given, str) or not given:
        raise InvalidInput(f"the id of an update must be a non-empty string, not {given!r:.80}")
    return given


def value_of(answer: AnswerUpdate, result_type: Any) -> Any:
    """Return the result of an update, or raise ``UpdateFailed``."""
    return result_of(answer, answer.name, result_type, file_with_line)


def json_of(answer: AnswerUpdate) -> Any:
    """Like ``value_of``, as a JSON value."""
    return value_of(answer, Any) if answer.failure else payloads.payload_to_json(answer.result)


async def send_update(
    sender: RequestSender, body: UpdateRun | UpdateRunJson, seconds: float, trace: str = ""
) -> AnswerUpdate:
    """Send an update, and wait up to ``seconds`` for its answer."""
    deadline = trio.current_time() + seconds
    with trio.move_on_at(deadline + ANSWER_SECONDS):
        try:
            answer = await sender.send_change(body, trace)
        except ValidatorRefused as error:
            if not error.outcome_unknown:
                return AnswerUpdate(body.id, failure=error.cause, refused=True, name=body.name)
            # An earlier attempt may still reach the log. So record the refusal there too, under the
            # same update id. Whichever arrives first decides the answer.
            ids = (body.workflow_id, body.run_id, body.id)
            refusal = UpdateRun(*ids, body.name, b"", refusal=error.cause)
            with _may_have_effect(body.id):
                answer = await sender.send_change(refusal, trace)
        except WorldError as error:
            if error.outcome_unknown:
                error.args = (f"{error}; {_advice(body.id)}",)
            raise
        state = expect(answer, UpdateState)
        # Stay with the run that has accepted the update. ``_poll`` fills in the time to wait.
        get = GetUpdate(body.workflow_id, state.run_id, body.id, 0)
        if found := state.answer or await _poll(sender, get, deadline):
            return found
    raise _late(body.workflow_id, body.id, seconds)


async def wait_for_update(sender: RequestSender, get: GetUpdate, seconds: float) -> AnswerUpdate:
    """Wait up to ``seconds`` for the answer of an update that was sent before."""
    deadline = trio.current_time() + seconds
    with trio.move_on_at(deadline + ANSWER_SECONDS):
        if found := await _poll(sender, get, deadline):
            return found
    raise _late(get.workflow_id, get.id, seconds)


async def _poll(sender: RequestSender, get: GetUpdate, deadline: float) -> AnswerUpdate | None:
    """Wait for the answer with long polls. Returns None if there is none by the deadline."""
    while True:
        left = max(0.0, deadline - trio.current_time())
        wait = min(left, POLL_SECONDS)
        with _may_have_effect(get.id):
            answer = await sender.read(evolve(get, wait_ms=int(wait * 1000)), wait_seconds=wait)
        state = expect(answer, UpdateState)
        if state.answer is not None or left <= POLL_SECONDS:
            return state.answer


@contextmanager
def _may_have_effect(update: str) -> Iterator[None]:
    """Mark the outcome of an error as unknown, because the update has already been sent."""
    try:
        yield
    except WorldError as error:
        error.outcome_unknown = True
        error.args = (f"{error}; {_advice(update)}",)
        raise


def _advice(update: str) -> str:
    return f"repeat the call with the id {update!r} to get its answer; it takes effect only once"


def _late(workflow_id: str, update: str, seconds: float) -> DeadlineExceeded:
    return DeadlineExceeded(
        f"the update of {workflow_id!r} has no answer within {seconds:g} s: {_advice(update)}"
    )
