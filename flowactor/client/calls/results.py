"""Waits for a run to end, and converts its outcome to a return value or an exception.

If the wait times out, the error explains what the run is waiting for and why its steps have failed.
"""

from collections.abc import Iterator, Sequence
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from itertools import islice
from math import inf
from typing import Any, Final

import trio

from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.client.streams import POLL_SECONDS
from flowactor.codec.payloads import api as payloads
from flowactor.errors import (
    DeadlineExceeded,
    DeterminismViolation,
    FlowactorError,
    NotFound,
    WorkflowCancelled,
    WorkflowFailed,
    WorkflowTerminated,
    WorkflowTimedOut,
    by_code,
)
from flowactor.limits import NANOSECONDS
from flowactor.machine.forks.decisions import needs_a_person
from flowactor.machine.replies import RunStatus, Started
from flowactor.machine.requests import StartRun
from flowactor.protocol.requests import DescribeRun, Ended, GetResult
from flowactor.protocol.run_views import CANCELLING, WAITING_FOR_A_WORKER, RunView, StepView
from flowactor.workflow import decode_failure, summary
from flowactor.workflow.engine.errors.tracebacks import file_with_line

_NAMED_MAX: Final = 3
_LOOK_SECONDS_MIN: Final = 0.2
"""How soon the handle of a retry notices a question. The interval grows with the wait."""
ANSWER_SECONDS: Final = 1.0
"""The node waits until the caller's deadline. This is the extra time for its answer to arrive."""


async def start_and_wait(sender: RequestSender, start: StartRun) -> Ended:
    """Implement ``Client.execute`` in the channel's event loop, so the caller wakes only once."""
    # The node waits briefly, so it can answer the start of a short run with its result.
    answer = await sender.send_change(start, "", waits=True)
    if isinstance(answer, Ended):
        return answer
    started = expect(answer, Started)
    return await wait_for_end(sender, started.workflow_id, started.run_id, inf)


async def wait_for_end(
    sender: RequestSender,
    workflow_id: str,
    run_id: str,
    seconds: float,
    retries: Sequence[tuple[str, str]] = (),
) -> Ended:
    """Implement ``WorkflowHandle.wait`` in the channel's event loop.

    ``retries`` are the workflow ids and run ids of the forks whose questions end the wait.
    """
    began = trio.current_time()
    deadline = began + seconds
    with nullcontext() if seconds == inf else trio.move_on_at(deadline + ANSWER_SECONDS):
        # ``state`` is set before the first await, because the timeout may end this block at any
        # await.
        is_last = False
        is_parked = False
        state = "it is still running"
        while not is_last:
            left = max(0.0, deadline - trio.current_time())
            interval = POLL_SECONDS
            if retries:
                interval = min(interval, _LOOK_SECONDS_MIN + (trio.current_time() - began) / 10)
            is_last = left < interval
            wait = min(left, interval)
            body = GetResult(workflow_id, run_id, int(wait * 1000))
            ended = expect(await sender.send_read(body, wait), Ended)
            if not ended.status.is_open:
                return ended
            await _raise_questions(sender, retries)
            is_parked = ended.status is RunStatus.PARKED
            state = f"it is parked: {ended.reason}" if is_parked else "it is still running"
        if not is_parked:
            state = await standing_of(sender, workflow_id, run_id)
    error = DeadlineExceeded(f"run {workflow_id!r} has not ended within {seconds} s; {state}")
    error.outcome_unknown = False
    raise error


async def _raise_questions(sender: RequestSender, retries: Sequence[tuple[str, str]]) -> None:
    """Raise ``DeterminismViolation`` if one of these runs is parked until a person decides."""
    for workflow_id, run_id in retries:
        with suppress(NotFound):  # a child may have ended, and been deleted
            run = expect(await sender.send_read(GetResult(workflow_id, run_id, 0), 0), Ended)
            if run.status is RunStatus.PARKED and needs_a_person(run.reason):
                raise DeterminismViolation(f"{workflow_id!r} is parked: {run.reason}")


def check_readable(ended: Ended) -> None:
    """Raise ``Forbidden`` or ``UnsealError`` if the result or error is only a placeholder."""
    if ended.withheld is not None:
        raise by_code(ended.withheld.code, ended.withheld.message)


def outcome(ended: Ended, result_type: Any) -> Any:
    """Return the result of a closed run, or raise the error it ended with."""
    check_readable(ended)
    match ended.status:
        case RunStatus.COMPLETED:
            return payloads.decode_payload(ended.result, result_type, "result")
        case RunStatus.FAILED:
            assert ended.failure is not None, "a failed run has a failure"
            error = decode_failure(ended.failure, file_with_line)
            raise WorkflowFailed(summary(ended.failure)) from error
        case RunStatus.CANCELLED:
            raise WorkflowCancelled(ended.reason or "cancelled")
        case RunStatus.TERMINATED:
            raise WorkflowTerminated(ended.reason or "terminated")
        case RunStatus.TIMED_OUT:
            raise WorkflowTimedOut(ended.reason or "the run's time-out passed")
        case RunStatus.RUNNING | RunStatus.PARKED:
            raise AssertionError(f"a run that is {ended.status.value} has no outcome")


async def standing_of(sender: RequestSender, workflow_id: str, run_id: str) -> str:
    """Describe what an open run is waiting for. Never raises, because it explains another error."""
    try:
        view = expect(await sender.read(DescribeRun(workflow_id, run_id)), RunView)
    except FlowactorError:
        return "it is still running"
    return describe_waits(view)


def describe_waits(view: RunView) -> str:
    """Describe what an open run is waiting for, starting with its failing steps."""
    if view.paused:
        return "it is paused until it is resumed"
    if view.repair.delayed_until_ns:
        return f"its start is delayed until {_time(view.repair.delayed_until_ns)}"
    if view.repair.queued_in:
        return f"it is waiting in queue {view.repair.queued_in}"
    steps = sorted(view.steps, key=lambda step: step.last_failure is None)
    count = sum(1 for _ in _waits(steps, view))
    waits = [*islice(_waits(steps, view), _NAMED_MAX)]
    if count > len(waits):
        waits.append(f"{count - len(waits)} more")
    if not waits:  # the run's state looks the same for a condition and for blocked code
        return (
            "it is still running, and waits for a signal or a condition, unless its code is"
            " blocked: the log of its node says so"
        )
    return f"it is still running, and waits for {'; '.join(waits)}"


def _waits(steps: list[StepView], view: RunView) -> Iterator[str]:
    yield from map(_step, steps)
    yield from (f"the delivery of a message to {each.target!r}" for each in view.family.messages)
    yield from (f"child {each.workflow_id!r}" for each in view.family.children if each.pending)
    yield from (f"{each.message} of {each.target!r}" for each in view.family.awaited)
    yield from (f"a promise of {each.expects}" for each in view.calls.promises)
    yield from (f"{name} until {_time(due_ns)}" for name, due_ns in view.timers)


def _step(step: StepView) -> str:
    if step.state == WAITING_FOR_A_WORKER:
        return f"step {step.key}, which is waiting for a worker with the label {step.label}"
    if step.state == CANCELLING:
        return f"the cleanup of step {step.key}, which it has cancelled"
    if step.queue:
        return f"step {step.key}, whose attempt {step.attempt} is waiting in the queue {step.queue}"
    if step.last_failure is None:
        return f"step {step.key}, attempt {step.attempt}"
    why = " ".join(summary(step.last_failure).split())
    if step.due_ns:
        return (
            f"step {step.key}, whose attempt {step.attempt} failed ({why}) and which will"
            f" be retried at {_time(step.due_ns)}"
        )
    return f"step {step.key}, attempt {step.attempt} (the last one failed: {why})"


def _time(stamp_ns: int) -> str:
    return f"{datetime.fromtimestamp(stamp_ns / NANOSECONDS, UTC):%Y-%m-%dT%H:%M:%SZ}"
