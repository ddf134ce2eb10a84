"""Executes one attempt of a task, and decides whether another follows.

This runs on a node, on a worker or in one of their processes, which may have other code than the
process that enqueued the task. If that code cannot call the task, the job waits for a deploy
without using up its attempts (``_wait_for_code``).
"""

import asyncio
from dataclasses import replace
from typing import Final, NoReturn

from flowactor._support.import_decimals import use_decimals_of
from flowactor.client.connection.system import wall_time
from flowactor.errors import RetryAfter
from flowactor.extending import (
    Reason,
    decide_retry,
    give_reason,
    is_cut_off,
    is_retryable,
    is_transactional,
    reason_for,
)
from flowactor.tasks.jobs import OUTDATED_KEY, PRESENT_TASK_KEY, Job, fitted_at_enqueue
from flowactor.tasks.options import TaskOptions
from flowactor.tasks.sources import BoundJob, TaskSource, current_job
from flowactor.workflow.contexts import current_context
from flowactor.workflow.logs import logger
from flowactor.workflow.scopes import span_seconds
from flowactor.workflow.steps.calls import step_info

_CODE_WAIT_SECONDS_MAX: Final = 60
"""The longest wait before a task is offered again to workers that could not call it."""


def run_attempt(source: TaskSource, job: Job) -> object:
    """Call the task. It is retried if it asks for that, or if its options say so."""
    info = step_info()
    checks_arguments = fitted_at_enqueue(job.task)
    bound = _bind(source, job, info.workflow_id, checks_arguments=checks_arguments)
    has_returned = False
    try:
        _check_expiry(bound)
        use_decimals_of(bound.job.task.rpartition(".")[0])
        returned = bound.call()
        has_returned = True
        value = bound.storable(returned)
    except BaseException as error:
        if isinstance(error, asyncio.CancelledError) and info.tasks and info.tasks.is_stopped:
            raise  # the node has stopped the attempt, and decides what follows
        # Behind a decorator, a misfit only shows when the task is called.
        if checks_arguments and not has_returned and bound.is_refusal_of_arguments(error):
            _wait_for_code(error)
        if _is_fault_of_database(bound, error):
            raise
        if not _is_repeated(error, bound.options, has_returned=has_returned):
            _finish(bound, None, error)
        raise
    _finish(bound, value, None)
    # The options give this task no retries, so a later error must not repeat its finished work.
    if bound.options.policy is None:
        decide_retry(is_retried=False)  # an ``around`` hook could still raise an error
    return value


def _bind(source: TaskSource, job: Job, workflow_id: str, *, checks_arguments: bool) -> BoundJob:
    context = current_context()
    if context.get(OUTDATED_KEY) == workflow_id:
        logger.warning(
            "the stored call of %s no longer fits, so it is taken from its schedule's declaration",
            job.task,
        )
        moved = replace(job, task=context.get(PRESENT_TASK_KEY, job.task))
        if moved.task != job.task:
            job = source.scheduled_job(moved, workflow_id) or job
        else:
            job = current_job(source, job, workflow_id, checks_arguments=checks_arguments)
    try:
        return source.bind(job, checks_arguments=checks_arguments)
    except LookupError as error:
        _wait_for_code(error)


def _finish(bound: BoundJob, value: object, error: BaseException | None) -> None:
    # If the task was terminated or will be repeated, this outcome is not stored.
    if not getattr(step_info().reporter, "is_over", False):
        bound.finish(value, error)


def _is_fault_of_database(bound: BoundJob, error: BaseException) -> bool:
    """True if ``once`` has lost its database, so that the task runs again whatever its options say.

    That needs ``once`` around the whole task. A task that only calls such a function may have done
    other work before, which it would repeat throughout the outage. So its own options decide.
    """
    reason = reason_for(error)
    # The option may be newer than the recorded call.
    may_repeat = reason is Reason.COMMIT_LOST and not bound.options.at_most_once
    if (reason is Reason.DATABASE_LOST or may_repeat) and is_transactional(bound.function):
        if reason is Reason.DATABASE_LOST:
            give_reason(error, Reason.NOT_BEGUN)
        decide_retry(is_retried=True, is_counted=False)
        return True
    advice = step_info().retry_advice
    advice[:] = [each for each in advice if each.reason is Reason.RAISED]
    return False


def _is_repeated(error: BaseException, options: TaskOptions, *, has_returned: bool) -> bool:
    """Decide whether another attempt follows this error, and tell the engine.

    A task that has returned has done its work. Its result would be just as unusable next time.
    """
    is_allowed = options.retries(type(error)) and is_retryable(error)
    is_retried = is_allowed and not (has_returned or step_info().is_last_attempt)
    decide_retry(is_retried=is_retried)
    if has_returned or options.at_most_once:
        return is_cut_off(may_repeat=False) or is_retried
    return is_retried or is_cut_off()


def _check_expiry(bound: BoundJob) -> None:
    job, expires = bound.job, bound.options.expires
    if expires is None:
        return
    due = max(job.enqueued_at.timestamp(), (job.run_after or job.enqueued_at).timestamp())
    waited = wall_time().timestamp() - due
    limit = span_seconds(expires)
    if waited > limit:
        raise bound.expired(
            f"the task {job.task} has expired: it was due {waited:.1f} s ago, and its option"
            f" 'expires' is {limit:g} s"
        )


def _wait_for_code(error: BaseException) -> NoReturn:
    """Give the attempt back without using it up. A worker may have older code than the node."""
    seconds = min(step_info().attempt, _CODE_WAIT_SECONDS_MAX)
    waiting = RetryAfter(seconds, f"waiting for code that can call the task: {error}")
    give_reason(waiting, Reason.NOT_BEGUN)
    raise waiting from error
