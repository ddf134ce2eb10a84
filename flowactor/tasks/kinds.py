"""Sorts jobs into kinds, so that most of them need no interpreter (``workflow.task_kinds``).

A kind stands for everything that the workflow of tasks reads from a job: the task, its queue, and
the *form* of its arguments, which decides whether they fit (see ``TaskSource.form_of``).
"""

from hashlib import blake2b
from typing import Final, Protocol

from flowactor.limits import TASK_KINDS_MAX
from flowactor.tasks.jobs import LATE_QUEUE_KEY, NOT_ENQUEUED, Job
from flowactor.tasks.sources import LOCAL_FORM, BoundJob, TaskSource
from flowactor.workflow.task_kinds import TaskKind


class KindSource(TaskSource, Protocol):
    """What the kind of a job depends on, apart from the job."""

    def may_use_processes(self) -> bool:
        """False while the option ``process`` must be ignored."""

    def loaded(self, job: Job) -> object:
        """The object that the job's path names at present, or None. It imports nothing."""


class JobKinds:
    """The ``TaskKinds`` of an app."""

    def __init__(self, source: KindSource) -> None:
        self._source: Final = source
        self._own: Final[set[str]] = set()
        # For each task: its latest definition, and how often it has been replaced, as by a reload.
        self._definitions: Final[dict[str, tuple[object, int]]] = {}

    def of(self, job: Job) -> TaskKind | None:
        """See ``TaskKinds``. A job has no kind if the workflow must do more than pass it on."""
        if job.enqueued_at == NOT_ENQUEUED or LATE_QUEUE_KEY in job.kwargs:
            return None
        form = self._source.form_of(job)
        return None if form is None else TaskKind(self._name(job, form), form == LOCAL_FORM)

    def is_own(self, name: str) -> bool:
        """See ``TaskKinds``."""
        return name in self._own

    def note_fitting(self, bound: BoundJob) -> None:
        """Record that the workflow has checked the arguments of a job, and that they fit."""
        name = self._name(bound.job, bound.form())
        if len(self._own) < TASK_KINDS_MAX:
            self._own.add(name)

    def _name(self, job: Job, form: str) -> str:
        """A digest, because kinds are not encrypted, and the names of keywords may be data."""
        state = (self._source.may_use_processes(), self._count_reloads(job))
        parts = (job.task, job.queue, job.backend, form, state)
        return blake2b(repr(parts).encode(), digest_size=12).hexdigest()

    def _count_reloads(self, job: Job) -> int:
        """Note the task's present definition, and return how many have come before it."""
        present = self._source.loaded(job)
        if present is None:
            return 0
        known, reloads = self._definitions.setdefault(job.task, (present, 0))
        if known is not present:
            reloads += 1
            self._definitions[job.task] = (present, reloads)
        return reloads
