"""The rules of the forks that were planned without ``Forked.guards``.

Those are the retries that were open during the upgrade from 0.9.0, and the retries that clients of
that release start. They let some calls run that a retry now asks about.
"""

from collections.abc import Callable
from typing import Final

from flowactor.identity import RunId, describe_key
from flowactor.machine.commands import ScheduleStep
from flowactor.machine.events import CheckpointedCalls, EarlierCall
from flowactor.workflow.engine.retries.call_matching import Matching, TaskCursor
from flowactor.workflow.engine.retries.replaced_steps import ReplacedSteps


class OldMatching(Matching):
    """Also runs a call that names the repaired item beside values which the failed call lacks."""

    def _belongs(
        self,
        new: EarlierCall,
        failed: EarlierCall,
        cursor: TaskCursor,
        following: EarlierCall | None,
    ) -> bool:
        return self._names_item(new, failed, cursor, following)

    def _may_have_drawn(self, cursor: TaskCursor, new: EarlierCall, failed: EarlierCall) -> bool:
        return not cursor.is_at_start and super()._may_have_drawn(cursor, new, failed)


class OldReplacedSteps(ReplacedSteps):
    """For a fork whose caller did not choose the ``keys``: other work resumes the failed call."""

    def __init__(self, fork: RunId, origin: CheckpointedCalls, warn: Callable[..., None]) -> None:
        super().__init__(fork, origin)
        self._warn: Final = warn

    def _replacing(self, call: ScheduleStep) -> ScheduleStep:
        self._warn(
            "the retry calls %s with other arguments or another context than the failed run, but"
            " resumes the failed call, so the tools of an agent in it keep their idempotency keys."
            " If it is other work, check that it has had its effects",
            describe_key(call.step),
        )
        return call
