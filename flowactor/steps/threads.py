"""Worker threads for plain functions."""

from contextvars import copy_context
from functools import partial
from typing import Final

import trio

from flowactor.concurrency.bridge.crossing import Crossing
from flowactor.concurrency.gil import Enrolled
from flowactor.steps.django_connections import invoke_like_a_request
from flowactor.steps.forked_bodies import exit_if_forked
from flowactor.steps.jobs import Job
from flowactor.steps.outcomes import Outcome, failure_of
from flowactor.workflow import step_context


class WorkerThreads:
    """A thread for each body. Trio keeps idle threads for a while. They are daemons, so a body that
    never ends does not keep the process.
    """

    cancels = False

    def __init__(self, back: Crossing) -> None:
        self._back: Final = back

    def begin(self, job: Job) -> None:
        """See ``Place``."""
        body = partial(copy_context().run, self._live, job)
        name = f"flowactor step {job.info.name}"
        trio.lowlevel.start_thread_soon(body, lambda ended: ended.unwrap(), name)

    def cancel(self, job: Job, taker: object) -> None:
        """See ``Place``. Nothing can end a thread."""

    def _live(self, job: Job) -> None:
        if job.take(self):
            self._back.put(job.settle, _perform(job))
            self._back.flush()


def _perform(job: Job) -> Outcome:
    name = getattr(job.call.function, "__qualname__", "")
    try:
        with step_context(job.info), Enrolled(function=name):
            result = invoke_like_a_request(job.call)
    except BaseException as error:  # noqa: BLE001  # any error of the user's body is its outcome
        return failure_of(error, job.info, ())
    exit_if_forked(job.info)
    return result
