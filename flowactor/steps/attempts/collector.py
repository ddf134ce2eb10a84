"""Collects the outcomes of a node's or worker's attempts, whichever runner had them.

A body that fails because of a stop cannot know that: its error has any type and message. So a
failure for which there is ``StopEvidence`` gets the reason ``STOPPED`` if the node or worker is
stopping. A body's programs may get their signal first, so a failure that would end the step waits a
few seconds for a stop. Without one, it keeps its reason.

**Why not every failure during a drain.** A task with an ordinary bug would run twice.
"""

from collections.abc import Callable
from typing import Final

import trio

from flowactor.concurrency import Promise
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.failures import Failure
from flowactor.steps.attempts.endings import stopped, verdict_on
from flowactor.steps.jobs import BegunJob, BodyRunner, Job, attend
from flowactor.steps.outcomes import Body, Outcome


class Collector:
    """Runs jobs, and returns their outcomes with the final reason.

    Args:
        is_stopping: returns whether the node or worker has begun to drain. A stop without a drain
            cancels the wait for it together with the attempt.
        tasks: runs the waits of the jobs that have no task of their own.
    """

    def __init__(self, is_stopping: Callable[[], bool], tasks: trio.Nursery) -> None:
        self.is_stopping: Final = is_stopping
        self._tasks: Final = tasks

    async def run(self, job: Job, runner: BodyRunner) -> Outcome | None:
        """Like ``attend``."""
        outcome = await attend(job, runner)
        if isinstance(outcome, Failure) and self._may_be_stop(job, outcome):
            return await self._review(job, outcome)
        return outcome

    def begin(self, job: Job, runner: BodyRunner) -> Body:
        """Like ``run`` for a job without a time limit, but returns at once."""
        body = BegunJob(job, runner)
        collected = body.outcome = Promise()
        if job.outcome.done:
            self._collect(job, collected)
        else:
            job.outcome.then(lambda: self._collect(job, collected))
        return body

    def _collect(self, job: Job, collected: Promise[Outcome | None]) -> None:
        async def review(failure: Failure) -> None:
            collected.set(await self._review(job, failure))

        try:
            outcome = job.outcome.result()
        except BaseException as error:  # noqa: BLE001  # ``Body.result`` raises it again
            collected.fail(error)
            return
        if isinstance(outcome, Failure) and not job.is_given_up and self._may_be_stop(job, outcome):
            self._tasks.start_soon(review, outcome)
        else:
            collected.set(outcome)

    def _may_be_stop(self, job: Job, failure: Failure) -> bool:
        """True if the failure needs a review. The error of an at-most-once step always stands."""
        assert job.evidence is not None, "only simulated jobs have none"
        if failure.reason not in (Reason.RAISED, Reason.HOST_LOST) or job.call.at_most_once:
            return False
        matters = self.is_stopping() or not verdict_on(job.info, failure).runs_again
        return matters and job.evidence.is_possible()

    async def _review(self, job: Job, failure: Failure) -> Failure:
        assert job.evidence is not None, "only simulated jobs have none"
        if job.info.reporter is not None:
            job.info.reporter.set_waiting(True)  # the body has ended, so no time limit may expire
        is_stop = await job.evidence.wait_for_stop(self.is_stopping)
        return stopped(job.info, failure) if is_stop else failure
