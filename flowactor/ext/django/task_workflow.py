"""The workflow of all Django tasks. It calls ``run_task`` once, with the options of the task.

All tasks share the workflow type and the step name ``django_task``. Settings change only the step's
options, which a replay ignores, so they can be edited while tasks are waiting.

If a node cannot call a task, it parks the run, and the first node that can call the task recovers
it. This uses neither a queue slot nor an attempt.

A scheduled run may be *outdated*: a deploy has removed its task, or changed the task's parameters.
Such a run makes the call that its schedule has now (``current_job``).

**Why not a workflow type for each task.** Nodes announce their types at startup, whereas a task can
live in any module. A type would also say nothing about a new parameter.
"""

import dataclasses
from datetime import UTC, datetime
from typing import Annotated, Any

import attrs

import flowactor as fa
from flowactor.ext.django import conf, under_test
from flowactor.ext.django.jobs import (
    FILLED_IN,
    NOT_ENQUEUED,
    OUTDATED_KEY,
    Job,
    callable_task,
    current_job,
    options_of,
    run_task,
)
from flowactor.ext.django.task_arguments import fitted_at_enqueue
from flowactor.ext.django.task_options import TaskOptions
from flowactor.ext.django.task_values import ReturnValue
from flowactor.extending import (
    JSON_LIKE,
    as_job,
    is_transactional,
    never_after_interruption,
    require_code,
)


def task_workflow(config: conf.Config) -> object:
    """Return the workflow that nodes register in place of ``run_task.run``.

    Raises:
        ConfigurationError: a worker's label is invalid.
    """
    steps: dict[tuple[str, str, bool], fa.Step[[Job], Any]] = {}

    def step_for(job: Job, *, checks_arguments: bool) -> fa.Step[[Job], Any]:
        task = callable_task(job, checks_arguments=checks_arguments)
        # ``NODES`` is empty except inside ``testing.local_node``. Another process would see neither
        # a test's transaction nor its mocks.
        may_use_process = not under_test.NODES
        key = (job.task, job.queue, may_use_process)
        if key not in steps:
            options = options_of(job, task, config)
            if options.retry is not None and is_transactional(task.func):
                policy = attrs.evolve(options.retry, repeats_interrupted=True)
                options = attrs.evolve(options, retry=policy)
            steps[key] = _step(options if may_use_process else attrs.evolve(options, process=False))
        return steps[key]

    @fa.workflow(name=run_task.name)
    async def django_task(job: Annotated[Job, JSON_LIKE]) -> ReturnValue:
        workflow_id = fa.workflow_info().workflow_id
        # A call that was already wrong when it was enqueued must fail, not wait for other code.
        checks_arguments = fitted_at_enqueue(job.task)
        is_scheduled = fa.scheduled_time() is not None

        def find() -> tuple[fa.Step[[Job], Any], bool]:
            current = job
            if is_scheduled:
                current = current_job(job, workflow_id, checks_arguments=checks_arguments)
            return step_for(current, checks_arguments=checks_arguments), current is not job

        # If ``find`` fails, the run is parked. Only the replay of an older run continues, and it
        # must still call a step of the same name.
        step, is_outdated = require_code(find) or (run_task, False)
        if job.enqueued_at == NOT_ENQUEUED:
            job = _with_times(job)
        if not is_outdated:
            return await step(job)
        # The step still gets the stored job, so that a replay does not depend on the settings.
        with fa.context({OUTDATED_KEY: workflow_id}):
            return await step(job)

    # Steps are otherwise built on demand, but a worker must know its steps in advance.
    for_workers = [
        _placed_step(label, process=process)
        for label in sorted(set(config.tasks.values_of("on")))
        for process in (False, True)
    ]
    return as_job(django_task, is_task=True, steps=for_workers)


def is_at_most_once(call: fa.Call | None, config: conf.Config) -> bool:
    """True for the call of a task with the option ``at_most_once``. If the call is unknown, or this
    node cannot read it, any task with that option counts.
    """
    if not any(config.tasks.values_of("at_most_once")) or (call and call.name != run_task.name):
        return False
    if call is None:
        return True
    try:
        (job,) = fa.decode_value(call.arguments, Annotated[tuple[Job], JSON_LIKE])
        task = callable_task(job, checks_arguments=False)
    except Exception:  # noqa: BLE001  # importing a task runs the project's code
        return True
    return bool(options_of(job, task, config).at_most_once)


def _with_times(job: Job) -> Job:
    """Fill in the times of a job that was prepared in advance, by a schedule or by ``fa.call``.

    The option ``expires`` counts from these times. A scheduled job is due at its scheduled time.
    Any other job counts as due now: its run cannot tell a delay or a debounce from the wait in its
    queue, and a task must not expire before it is due.
    """
    if scheduled := fa.scheduled_time():
        return dataclasses.replace(job, enqueued_at=scheduled)
    started = datetime.fromtimestamp(fa.workflow_info().started_ns / 1e9, UTC)
    return dataclasses.replace(job, enqueued_at=started, run_after=fa.now())


def _step(options: TaskOptions) -> fa.Step[[Job], Any]:
    """Return ``run_task`` with the task's placement, retry policy and timeout."""
    # A timeout cannot stop a thread, so the next attempt has to wait for its end.
    could_overlap = (
        options.start_to_close is not None
        and not (options.process or options.at_most_once)
        and options.retries(fa.StepTimedOut)
        and _recorded_policy(options).maximum_attempts != 1
    )
    step = _placed_step(options.on, process=bool(options.process)).options(
        retry=_recorded_policy(options),
        start_to_close=options.start_to_close,
        on_cancel="wait" if could_overlap else "abandon",
    )
    return never_after_interruption(step) if options.at_most_once else step


def _placed_step(label: str | None, *, process: bool) -> fa.Step[[Job], Any]:
    """``Step.options`` cannot change where a step runs, so each such choice has its own step."""
    step: fa.Step[[Job], Any] = run_task
    body = run_task.function
    if process:
        step = fa.step(name=run_task.name, on=label, process=True, may_change=FILLED_IN)(body)
    elif label is not None:
        step = fa.step(name=run_task.name, on=label, may_change=FILLED_IN)(body)
    return step


def _recorded_policy(options: TaskOptions) -> fa.RetryPolicy:
    """``run_task`` decides about the errors that a task raises. It never sees a timeout or the
    death of its process, so the policy must name these if they are not to be retried.
    """
    unseen: list[type[Exception]] = [fa.StepTimedOut]
    if options.process:
        unseen.append(fa.Unavailable)  # the error for a process that has died
    not_retried = [error for error in unseen if not options.retries(error)]
    policy = options.policy or fa.RetryPolicy()
    return attrs.evolve(
        policy, non_retryable_error_types=[*policy.non_retryable_error_types, *not_retried]
    )
