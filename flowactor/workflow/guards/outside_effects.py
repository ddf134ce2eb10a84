"""Parks a run whose code enqueues a task, starts a run or sends a message as a view would.

A row in an outbox and a request of a client are not part of the run's history, so every replay
would repeat them. ``nondeterminism`` does not notice that, because it ignores libraries.

Log handlers are exempt. A project may send its error mails through a task, and a line in the log
must not stop a run.
"""

from inspect import currentframe
from traceback import walk_stack
from typing import Final

from flowactor._support.stack_frames import is_user
from flowactor.errors import WorkflowMisuse
from flowactor.levels import REFUSED_MISTAKES
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.engine.errors.tracebacks import location_of
from flowactor.workflow.logs import is_replaying, logger

_REPORTED: Final[set[str]] = set()


def refuse_in_workflow() -> None:
    """Call this before a write to an outbox, or a client's change. An older run only logs it.

    Raises:
        WorkflowMisuse: the caller is workflow code. Its run is parked, even if it catches this.
    """
    scheduler = ACTIVE.scheduler
    if scheduler is None:
        return
    frames = [frame for frame, _ in walk_stack(currentframe())]
    if any(frame.f_globals.get("__name__") == "logging" for frame in frames):
        return
    caller = next(filter(is_user, frames), None)
    location = location_of(caller, caller.f_lineno) if caller else "the workflow"
    mistake = (
        f"{location} uses an outbox or a client in workflow code, so every replay would repeat"
        " the effect. To run a task or a workflow, await fa.execute_child(fa.call(...)), or"
        " fa.start_child(fa.call(...), on_parent_close='abandon'). To send a message, use"
        " fa.get_handle(id). Or move the call into a step"
    )
    if scheduler.level >= REFUSED_MISTAKES:
        scheduler.refuse(mistake)
        raise WorkflowMisuse(mistake)
    if location not in _REPORTED and not is_replaying():  # an older run continues as it began
        _REPORTED.add(location)
        logger.warning("%s", mistake)
