"""Finds and calls the tasks of ``@app.task``, and describes the start of any task's run."""

import asyncio
import inspect
import sys
from collections.abc import Awaitable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import replace
from typing import Annotated, Any, Final
from weakref import WeakValueDictionary

import attrs

from flowactor.client.calls.typed import call
from flowactor.codec.payloads.context_envelope import context_of, with_context, without_context
from flowactor.codec.values import decode_value
from flowactor.errors import ConfigurationError, InvalidInput
from flowactor.extending import JSON_LIKE, as_async_body, shared_asyncio_loop
from flowactor.identity import TASK_TYPE
from flowactor.steps.task_modules import import_module_of
from flowactor.tasks.arguments import TaskArguments
from flowactor.tasks.attempts import run_attempt
from flowactor.tasks.jobs import FILLED_IN, JOB_INPUT, LATE_QUEUE_KEY, Job, ReturnValue
from flowactor.tasks.options import TaskOptions
from flowactor.tasks.periodic import has_started, listed_schedules
from flowactor.tasks.sources import LOCAL_FORM, BoundJob
from flowactor.workflow import FAIL_ON_ERROR, Retention, step
from flowactor.workflow.starting.calls import Call, Meant


class DeclaredTask:
    """The part of a ``Task`` that executing it needs.

    Attributes:
        name: its import path, under which it is stored.
        function: the undecorated function.
    """

    name: str
    function: Any
    options: TaskOptions
    arguments: TaskArguments


DECLARED: Final = WeakValueDictionary[str, DeclaredTask]()
"""The tasks of all apps in this process. A module's variable may have another name than its task,
or hold a decorator's wrapper.
"""


class Registry:
    """The source of the tasks of ``@app.task``. A task that is not in ``tasks`` is imported."""

    def __init__(self, tasks: Mapping[str, DeclaredTask]) -> None:
        self._tasks: Final = tasks

    def bind(self, job: Job, *, checks_arguments: bool) -> BoundJob:  # noqa: ARG002  # always
        """See ``TaskSource``."""
        if job.backend:
            raise LookupError(f"{job.task} is a Django task, but the app has no Django backend")
        return _BoundTask(job, self._find(job.task))

    def form_of(self, job: Job) -> str | None:
        """See ``TaskSource``. Values decide whether typed arguments fit, so they are checked here,
        and their form is the declaration that has accepted them. ``enqueue`` waits for this check,
        so arguments that need the user's code are left to the workflow, which has more time.
        """
        task = self.loaded(job.task)
        if job.backend or not isinstance(task, DeclaredTask):
            return None
        data = _encoded_arguments(job)
        return _form_of(task) if data is not None and task.arguments.surely_fit(data) else None

    def loaded(self, path: str) -> object:
        """The object that a path names at present, or None. It imports nothing."""
        module, _, name = path.rpartition(".")
        variables: Mapping[str, object] = getattr(sys.modules.get(module), "__dict__", {})
        return self._tasks.get(path) or variables.get(name)

    def scheduled_job(self, job: Job, workflow_id: str) -> Job | None:
        """See ``TaskSource``."""
        tasks = list(self._tasks.values())
        if not tasks:  # this is a child process
            try:
                tasks = [self._find(job.task)]
            except LookupError:
                return None
        for task in tasks:
            for given in listed_schedules(task.options.schedule):
                if has_started(task.name, given, workflow_id):
                    data = task.arguments.encode(given.get("args", ()), given.get("kwargs", {}))
                    return replace(job, task=task.name, args=[data])
        return None

    def _find(self, path: str) -> DeclaredTask:
        if task := self._tasks.get(path):
            return task
        module = import_module_of(path)
        found = self._tasks.get(path) or vars(module).get(path.rpartition(".")[2])
        if self is IMPORTED and not isinstance(found, DeclaredTask):
            found = DECLARED.get(path)
        # A caller must not be able to run any function.
        if not isinstance(found, DeclaredTask):
            raise LookupError(f"there is no task {path} in this version of the code")  # noqa: TRY004
        return found


IMPORTED: Final = Registry({})
"""The source in a process that has no app."""


@step(name=TASK_TYPE, retry=FAIL_ON_ERROR, may_change=FILLED_IN)
def run_task(job: Annotated[Job, JSON_LIKE]) -> ReturnValue:
    """The step of a task, as a child process imports it."""
    return run_attempt(IMPORTED, job)


def job_call(job: Job, queue: str, retention: Retention | None, key: str | None = None) -> Call:
    """Describe the start of a job's run."""
    start = call(
        run_task.run,
        job,
        queue=queue,
        key=key,
        priority=job.priority,
        attributes={"task": job.task},
        retention=retention,
    )
    # Nodes list ``task_workflow`` under this name on purpose, so the modules must not be compared.
    return attrs.evolve(start, meant=Meant())


def before_its_queue(start: Call) -> Call:
    """Change the start of a task whose queue no node has declared. See ``LATE_QUEUE_KEY``."""
    assert start.place is not None, "every task has a queue"
    (job,) = decode_value(start.arguments, JOB_INPUT)
    unqueued = call(run_task.run, replace(job, kwargs={LATE_QUEUE_KEY: start.place.key}))
    arguments = with_context(without_context(unqueued.arguments), context_of(start.arguments))
    return attrs.evolve(start, arguments=arguments, place=None)


def _encoded_arguments(job: Job) -> bytes | None:
    data = job.args[0] if len(job.args) == 1 else None
    return data if isinstance(data, bytes) else None


def _form_of(task: DeclaredTask) -> str:
    return task.arguments.plain_parameters or LOCAL_FORM


class _BoundTask(BoundJob):
    def __init__(self, job: Job, task: DeclaredTask) -> None:
        super().__init__(job, task.function, task.options)
        self._task: Final = task
        if (data := _encoded_arguments(job)) is None:
            raise LookupError(f"the run of {job.task} has no encoded arguments")
        try:
            self._args, self._kwargs = task.arguments.decode(data)
        except (InvalidInput, ConfigurationError) as error:
            raise LookupError(f"the stored arguments do not fit {job.task}: {error}") from error

    def form(self) -> str:
        return _form_of(self._task)

    def call(self) -> object:
        returned = self.function(*self._args, **self._kwargs)
        return _in_shared_loop(returned) if inspect.iscoroutine(returned) else returned

    def storable(self, returned: object) -> object:
        hint = self._task.arguments.returns
        data = self._encoded(returned, hint)
        # The run stores its result without the hint, which a subclass of ``datetime`` needs.
        if hint is not Any:
            try:
                self._encoded(returned)
            except InvalidInput:
                returned = decode_value(data, hint)
                self._encoded(returned)
        return returned


def _in_shared_loop(body: Awaitable[object]) -> object:
    """Run a coroutine where the other coroutines of this process run, and wait for it."""

    async def outcome() -> tuple[object, BaseException | None]:
        try:
            async with _own_thread_for_orm():
                return await as_async_body(body), None
        except BaseException as error:  # noqa: BLE001  # ``SystemExit`` would stop the loop
            return None, error

    with shared_asyncio_loop() as loop:
        if loop is None:
            value, error = asyncio.run(outcome())
        else:
            value, error = asyncio.run_coroutine_threadsafe(outcome(), loop).result()
    if error is not None:
        raise error
    return value


def _own_thread_for_orm() -> AbstractAsyncContextManager[object]:
    """Without this, the ``sync_to_async`` calls of all tasks would wait for one thread."""
    return getattr(sys.modules.get("asgiref.sync"), "ThreadSensitiveContext", nullcontext)()
