"""The workflow of all tasks. It calls one step once, with the options of the task.

All tasks share the workflow type and the step name ``django_task``, which dates from the time when
only Django had tasks. A task's options change only the step's options, which a replay ignores, so
they can be edited while tasks are waiting.

If a node cannot call a task, it parks the run, and the first node that can call the task recovers
it. This uses neither a queue slot nor an attempt.

A scheduled run may be *outdated*: a deploy has removed its task, or changed the task's parameters.
Such a run makes the call that its schedule has now (``current_job``).

Most runs never execute this code, because their first activation follows a pattern
(``machine.execution.task_patterns``). Whatever it reads from a job must be part of the job's kind.

**Why not a workflow type for each task.** Nodes announce their types at startup, whereas a task can
live in any module. A type would also say nothing about a new parameter.
"""

import dataclasses
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Annotated, Any, Protocol

import attrs

from flowactor.errors import StepTimedOut, Unavailable
from flowactor.extending import (
    JSON_LIKE,
    as_job,
    is_transactional,
    never_after_interruption,
    require_code,
)
from flowactor.identity import TASK_TYPE
from flowactor.tasks.jobs import (
    FILLED_IN,
    LATE_QUEUE_KEY,
    NOT_ENQUEUED,
    OUTDATED_KEY,
    PRESENT_TASK_KEY,
    Job,
    ReturnValue,
    fitted_at_enqueue,
)
from flowactor.tasks.kinds import JobKinds, KindSource
from flowactor.tasks.options import TaskOptions
from flowactor.tasks.sources import BoundJob, current_job
from flowactor.workflow import (
    FAIL_ON_ERROR,
    RetryPolicy,
    Step,
    context,
    now,
    step,
    workflow,
    workflow_info,
)
from flowactor.workflow.definition import with_kinds
from flowactor.workflow.starting.scheduled_time import scheduled_time
from flowactor.workflow.steps.definition import keyed_as

JobStep = Step[[Job], Any]


class TaskHost(KindSource, Protocol):
    """The tasks of an app.

    Attributes:
        body: the function of the step.
    """

    body: Callable[[Job], Any]

    def has_queue(self, name: str) -> bool:
        """True if the app declares this queue."""


def task_workflow(host: TaskHost) -> object:
    """Return the workflow that an app with tasks registers."""
    steps: dict[tuple[str, str, bool], tuple[object, JobStep]] = {}
    kinds = JobKinds(host)

    def step_for(bound: BoundJob) -> JobStep:
        may_use_process = host.may_use_processes()
        key = (bound.job.task, bound.job.queue, may_use_process)
        # A task has another function once its module has been reloaded.
        if key not in steps or steps[key][0] is not bound.function:
            options = bound.options
            if options.retry is not None and is_transactional(bound.function):
                policy = attrs.evolve(options.retry, repeats_interrupted=True)
                options = attrs.evolve(options, retry=policy)
            if not may_use_process:
                options = attrs.evolve(options, process=False)
            steps[key] = bound.function, _step(host, options)
        return steps[key][1]

    @workflow(name=TASK_TYPE)
    async def django_task(job: Annotated[Job, JSON_LIKE]) -> ReturnValue:
        workflow_id = workflow_info().workflow_id
        # A call that was already wrong when it was enqueued must fail, not wait for other code.
        checks_arguments = fitted_at_enqueue(job.task)
        is_scheduled = scheduled_time() is not None

        def find() -> tuple[JobStep, dict[str, str]]:
            current = job
            if is_scheduled:
                current = current_job(host, job, workflow_id, checks_arguments=checks_arguments)
            bound = host.bind(current, checks_arguments=checks_arguments)
            if checks_arguments:
                kinds.note_fitting(bound)
            found = step_for(bound)
            if not job.backend and LATE_QUEUE_KEY in job.kwargs:
                found = _in_late_queue(host, found, job)
            notes = {} if current is job else {OUTDATED_KEY: workflow_id}
            if current.task != job.task and not job.backend:  # a process has no app to search
                notes[PRESENT_TASK_KEY] = current.task
            return found, notes

        # If ``find`` fails, the run is parked. Only the replay of an older run continues, and it
        # must still call a step of the same name.
        run_task, notes = require_code(find) or (unknown_task, {})
        if job.enqueued_at == NOT_ENQUEUED:
            if not is_scheduled:  # a restored cluster would fill in other times
                run_task = keyed_as(run_task, job)
            job = _with_times(job)
        if not notes:
            return await run_task(job)
        # The step still gets the stored job, so that a replay does not depend on the schedule.
        with context(notes):
            return await run_task(job)

    unknown_task = placed_step(host, None, process=False).options(retry=FAIL_ON_ERROR)
    return with_kinds(as_job(django_task, is_task=True), kinds)


def _in_late_queue(host: TaskHost, run_task: JobStep, job: Job) -> JobStep:
    """Let the step wait in the job's queue. Raises ``LookupError`` if this code lacks the queue."""
    if not host.has_queue(job.queue):
        raise LookupError(f"the app has no queue {job.queue!r} for the task {job.task}")
    key = job.kwargs[LATE_QUEUE_KEY] or None
    return run_task.options(queue=job.queue, key=key, priority=job.priority)


def _with_times(job: Job) -> Job:
    """Fill in the times of a job that was prepared in advance, by a schedule or by ``fa.call``.

    The option ``expires`` counts from these times. A scheduled job is due at its scheduled time.
    A job that a workflow has enqueued has its delay in ``run_after``. Any other job counts as due
    now: its run cannot tell a delay or a debounce from the wait in its queue, and a task must not
    expire before it is due.
    """
    if scheduled := scheduled_time():
        return dataclasses.replace(job, enqueued_at=scheduled)
    started = datetime.fromtimestamp(workflow_info().started_ns / 1e9, UTC)
    due = now() if job.run_after is None else started + (job.run_after - NOT_ENQUEUED)
    return dataclasses.replace(job, enqueued_at=started, run_after=due)


def _step(host: TaskHost, options: TaskOptions) -> JobStep:
    """Return the step with the task's placement, retry policy and timeout."""
    # A timeout cannot stop a thread, so the next attempt has to wait for its end.
    could_overlap = (
        options.start_to_close is not None
        and not (options.process or options.at_most_once)
        and options.retries(StepTimedOut)
        and _recorded_policy(options).maximum_attempts != 1
    )
    configured = placed_step(host, options.on, process=bool(options.process)).options(
        retry=_recorded_policy(options),
        start_to_close=options.start_to_close,
        on_cancel="wait" if could_overlap else "abandon",
    )
    return never_after_interruption(configured) if options.at_most_once else configured


def placed_step(host: TaskHost, label: str | None, *, process: bool) -> JobStep:
    """``Step.options`` cannot change where a step runs, so each such choice has its own step."""
    options: Any = {"name": TASK_TYPE, "on": label, "process": process, "may_change": FILLED_IN}
    placed: JobStep = step(**options)(host.body)
    return placed


def _recorded_policy(options: TaskOptions) -> RetryPolicy:
    """``run_attempt`` decides about the errors that a task raises. It never sees a timeout or the
    death of its process, so the policy must name these if they are not to be retried.
    """
    unseen: list[type[Exception]] = [StepTimedOut]
    if options.process:
        unseen.append(Unavailable)  # the error for a process that has died
    not_retried = [error for error in unseen if not options.retries(error)]
    policy = options.policy or RetryPolicy()
    return attrs.evolve(
        policy, non_retryable_error_types=[*policy.non_retryable_error_types, *not_retried]
    )
