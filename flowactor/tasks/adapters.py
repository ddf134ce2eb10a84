"""All that the adapter of another framework, such as Django, may use of this package.

Unlike ``flowactor.extending``, it is not public: the adapter changes together with these rules.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.identity import TASK_TYPE
    from flowactor.steps.task_modules import import_module_of
    from flowactor.tasks.app import add_framework
    from flowactor.tasks.attempts import run_attempt
    from flowactor.tasks.jobs import (
        FILLED_IN,
        JOB_INPUT,
        MISFIT_KEY,
        NOT_ENQUEUED,
        Job,
        ReturnValue,
    )
    from flowactor.tasks.options import (
        CONCURRENCY,
        DEFAULT_QUEUE,
        DURATION,
        KINDS,
        RETENTION,
        SHARED_KINDS,
        TaskOptions,
        check_value,
        error_class,
        with_durations,
    )
    from flowactor.tasks.periodic import has_started, listed_schedules, name_of, task_schedule
    from flowactor.tasks.registry import IMPORTED, job_call
    from flowactor.tasks.sources import BoundJob, TaskExpired
else:
    import_on_first_use()

__all__ = [
    "CONCURRENCY",
    "DEFAULT_QUEUE",
    "DURATION",
    "FILLED_IN",
    "IMPORTED",
    "JOB_INPUT",
    "KINDS",
    "MISFIT_KEY",
    "NOT_ENQUEUED",
    "RETENTION",
    "SHARED_KINDS",
    "TASK_TYPE",
    "BoundJob",
    "Job",
    "ReturnValue",
    "TaskExpired",
    "TaskOptions",
    "add_framework",
    "check_value",
    "error_class",
    "has_started",
    "import_module_of",
    "job_call",
    "listed_schedules",
    "name_of",
    "run_attempt",
    "task_schedule",
    "with_durations",
]
