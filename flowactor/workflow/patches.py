"""Patches let workflow code change, while runs that have passed the change keep the old path."""

from flowactor.machine.commands import MarkPatch
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.context import current
from flowactor.workflow.guards.awaits import refuse_await
from flowactor.workflow.names import checked_name


def patched(name: str) -> bool:
    """Return True if the run should take the new code path, or False if it had already passed this
    point when the code changed. For each name, a run always gets the same answer.

    Raises:
        ReadOnlyViolation: the first call with this name comes from a query, a validator or a
            condition.
    """
    scheduler = current("patched")
    answer = scheduler.patches.get(checked_name(name, "patch"))
    if answer is None:
        scheduler.check_writable(f"the first patched({name!r})")
        mark = MarkPatch(name, call_sites.here(""))
        # ``recorded`` is None when the code gets here for the first time, so it takes the new path
        # and records a mark. A replay takes the new path only if it finds that mark.
        answer = scheduler.patches[name] = (
            scheduler.replay.recorded is None or mark in scheduler.replay.recorded
        )
        if answer:
            scheduler.marks += (mark,)
    refuse_await("fa.patched")
    return answer


def deprecate_patch(name: str) -> None:
    """Replace a ``patched`` call with this once no open run takes the old code path.

    It still marks new runs, so that nodes whose code has both paths choose the new one. Delete the
    call when no node runs that code anymore.
    """
    current("deprecate_patch")
    patched(name)
    refuse_await("fa.deprecate_patch")
