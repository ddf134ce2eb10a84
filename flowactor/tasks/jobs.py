"""The input of a task's run. Its fields are stored, and older nodes refuse a new field."""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated, Any, Final

from flowactor.codec.payloads.json_like import JSON_LIKE
from flowactor.workflow.contexts import current_context

FILLED_IN: Final = ("job.run_after",)
"""The run of a stored call sets this field to the current time, so it differs in a retry."""
NOT_ENQUEUED: Final = datetime(1970, 1, 1, tzinfo=UTC)
"""The ``enqueued_at`` in a call that is stored, as by a schedule. Its run has the real time."""
OUTDATED_KEY: Final = "flowactor.outdated_call"
"""In a step's context, the id of a run whose node has chosen ``current_job``. A worker must not
decide that alone, because its own code may be the outdated one.
"""
PRESENT_TASK_KEY: Final = "flowactor.present_task"
"""Accompanies ``OUTDATED_KEY`` if the run's schedule now calls a task with another path."""
MISFIT_KEY: Final = "flowactor.unchecked_task"
"""The context key that marks a call whose arguments did not fit when it was enqueued. Its value is
the task's path, because the tasks that it enqueues inherit the context.
"""
LATE_QUEUE_KEY: Final = "key in a queue that was not declared"
"""A cluster refuses to start a run in a queue that only newer code has. So such a task starts
outside any queue, with its key under this name in ``Job.kwargs``. Its run is parked until a node
has the queue, and then its step waits in that queue.
"""

ReturnValue = Annotated[Any, JSON_LIKE]
"""The hint with which the result of a task is stored."""


@dataclass(frozen=True)
class Job:
    """A task, given by its import path, with its arguments and options.

    ``backend`` is the alias of a Django backend. It is empty for a task of ``@app.task``, whose
    ``args`` are a single encoded payload (``arguments``), and whose ``kwargs`` are empty unless
    they have ``LATE_QUEUE_KEY``.
    """

    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    backend: str
    queue: str
    priority: int
    run_after: datetime | None
    enqueued_at: datetime


# Payloads name the class by the module where version 0.9.0 had it. With another name, equal calls
# of two versions would have different bytes, which replays and declarations compare.
Job.__module__ = "flowactor.ext.django.jobs"

JOB_INPUT: Final[Any] = Annotated[tuple[Job], JSON_LIKE]
"""The hint with which the input of a task's run is read. With ``JSON_LIKE``, a subclass of ``str``,
``int`` or ``float`` that this process cannot import is read as its plain value.
"""


def fitted_at_enqueue(path: str) -> bool:
    """In a task's run: True unless the caller has noted a misfit."""
    return current_context().get(MISFIT_KEY) != path
