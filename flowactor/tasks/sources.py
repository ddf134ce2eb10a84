"""What the shared rules of tasks need from a framework that declares tasks."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import Any, ClassVar, Final, Protocol

from flowactor.errors import NonRetryableError
from flowactor.extending import encode_value
from flowactor.tasks.jobs import Job
from flowactor.tasks.options import TaskOptions

LOCAL_FORM: Final = "checked by classes"
"""The form of arguments that fit in this process, but might not fit in any other."""


class TaskExpired(NonRetryableError):
    """A task was not executed, because it had waited for longer than its option ``expires``."""


class BoundJob(ABC):
    """A job together with the code that this process has for it. It serves one attempt."""

    expired: ClassVar[type[TaskExpired]] = TaskExpired

    def __init__(self, job: Job, function: Callable[..., Any], options: TaskOptions) -> None:
        self.job = job
        self.function = function
        self.options = options

    @abstractmethod
    def call(self) -> object:
        """Call the task in the thread of its step, and return its result, even if it is async."""

    @abstractmethod
    def storable(self, returned: object) -> object:
        """Validate what the task has returned, and convert it to the result of the run. The node
        must be able to store that result, because ``finish`` reports it first.
        """

    @abstractmethod
    def form(self) -> str:
        """See ``TaskSource.form_of``."""

    def _encoded(self, value: object, hint: Any = Any) -> bytes:
        """Encode a result. Raises ``InvalidInput`` if it cannot be stored with this hint."""
        return encode_value(value, hint, f"result of task {self.job.task}")

    def may_misfit(self) -> bool:
        """True if only a call can show whether the arguments fit."""
        return False

    def is_refusal_of_arguments(self, error: BaseException) -> bool:  # noqa: ARG002
        """True if this error means that the arguments did not fit, so the function has not run."""
        return False

    def finish(self, value: object, error: BaseException | None) -> None:  # noqa: B027  # optional
        """Report the task's final outcome to the framework."""


class TaskSource(Protocol):
    """Finds the code of jobs."""

    def bind(self, job: Job, *, checks_arguments: bool) -> BoundJob:
        """Import a job's task.

        Raises:
            LookupError: the code of this process cannot call it.
        """

    def form_of(self, job: Job) -> str | None:
        """Describe what decides whether the job's arguments fit, or return None if that is unknown.

        If a process has bound one job of a task, all jobs with the same form fit there too. This
        imports no task.
        """

    def scheduled_job(self, job: Job, workflow_id: str) -> Job | None:
        """The job with the call that the run's schedule has in this code, if it is declared."""


def current_job(source: TaskSource, job: Job, workflow_id: str, *, checks_arguments: bool) -> Job:
    """Return a scheduled run's job, or its schedule's present call if the stored one is unusable.

    A time can fall due before the cluster has applied the edited schedule. That run would wait
    forever for the old code, and its schedule would skip all later times.
    """
    with suppress(LookupError):
        bound = source.bind(job, checks_arguments=checks_arguments)
        if not (checks_arguments and bound.may_misfit()):
            return job
    return source.scheduled_job(job, workflow_id) or job
