"""What clients see of a keyed actor: its attributes as variables, its reminders as timers."""

from itertools import islice

from attrs import evolve

from flowactor.cluster.protocol.requests import RunView
from flowactor.cluster.runs.views import fitting_values
from flowactor.codec import records
from flowactor.limits import ACTOR_PAGE_ROWS
from flowactor.machine.actor_rows import ENTRY, REMINDER, subject_of
from flowactor.machine.events import handler_name
from flowactor.machine.keyed_actors import DELETED, IDLE, KeyedActors

__all__ = ["actor_view"]


def actor_view(view: RunView, actors: KeyedActors) -> RunView:
    """Add the state of an active or idle actor to the view of its run."""
    attributes = actors.rows.between(view.run_id, b"", REMINDER)
    shown, large = fitting_values({subject_of(key): value for key, value in attributes})
    rows = islice(actors.rows.between(view.run_id, REMINDER, ENTRY), ACTOR_PAGE_ROWS)
    reminders = sorted((records.decode(value) for _, value in rows), key=lambda each: each.due_ns)
    timers = [(f"reminder {each.name} {each.key}".rstrip(), each.due_ns) for each in reminders]
    state, reason = actors.active.get(view.run_id), view.reason
    if state is not None and state.current is not None and not reason:
        reason = f"handling {handler_name(state.current.event)}"
    if view.closed_ns:
        view, reason = evolve(view, closed_ns=0), DELETED if reason in ("", IDLE) else reason
    return evolve(view, variables=shown, large=large, timers=(*view.timers, *timers), reason=reason)
