"""Keeps continue-as-new from silently dropping the compensations of an open saga.

Compensations are functions in memory, so the new history cannot inherit them. Failing the run would
undo work that has succeeded. It is therefore parked until a deploy says what should happen.
"""

from collections.abc import Iterable

from flowactor.levels import CLEANUP_RUNS
from flowactor.workflow.engine.context import current
from flowactor.workflow.logs import logger


def refuse_dropping(compensations: Iterable[str]) -> None:
    """Park the run, whose saga has compensations with these names. An older run only logs it."""
    scheduler = current("saga")
    names = ", ".join(dict.fromkeys(compensations))
    problem = (
        f"continue_as_new inside a saga drops its compensations ({names}). If that is intended,"
        " call saga.drop_compensations() first. To keep one, also register it again in the new"
        " history with saga.on_failure"
    )
    if scheduler.level >= CLEANUP_RUNS:
        scheduler.refuse(problem)
    else:
        logger.warning("%s", problem)
