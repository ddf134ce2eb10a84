"""The page that shows queues with their depth and limits, and changes them."""

from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from starlette.responses import Response

from flowactor.client.queue_lines import longest_lines
from flowactor.client.views.starting import parse_limits
from flowactor.errors import FlowactorError, InvalidInput
from flowactor.limits import NANOSECONDS
from flowactor.protocol.problems import Problem, problems_of_workers
from flowactor.protocol.run_views import WAITING_FOR_A_WORKER
from flowactor.protocol.statistics import OpenTasks
from flowactor.security import Role
from flowactor.web.task_rows import task_rows
from flowactor.web.visit import Visit
from flowactor.workflow import QueueView

_HOLDERS_CHECKED_MAX: Final = 5
"""How many of the runs that hold a queue's slots are checked for whether they lack a worker."""
_KEYS_SHOWN_MAX: Final = 20


async def show(visit: Visit) -> Response:
    """All queues."""
    queues = await visit.client.queues.list()
    prefix = visit.asked("key")
    may_act = visit.user.may(Role.OPERATOR)
    keys = {
        view.name: await longest_lines(visit.client, view, prefix, _KEYS_SHOWN_MAX)
        for view in queues
    }
    now_open = await _open_tasks(visit) if queues else ()
    tasks = {
        view.name: task_rows(each for each in now_open if each.queue == view.name)
        for view in queues
    }
    return visit.page(
        "queues.html",
        queues=queues,
        keys=keys,
        tasks=tasks,
        missing_workers=await _missing_workers(visit, queues),
        prefix=prefix,
        may_act=may_act,
    )


async def _missing_workers(visit: Visit, queues: Sequence[QueueView]) -> dict[str, Problem]:
    """The queues whose slots are held by steps that no connected worker can execute."""
    client = visit.client
    missing: dict[str, Problem] = {}
    busy = [queue.name for queue in queues if queue.running]
    with suppress(FlowactorError):  # the rest of the page is still worth showing
        problems = problems_of_workers(await client.workers()) if busy else ()
        by_label = {problem.name: problem for problem in problems}
        for name in busy if by_label else ():
            holders = await client.select(running_in=name).page(_HOLDERS_CHECKED_MAX, count_max=0)
            for holder in holders.runs:
                run = await client.get_handle(holder.workflow_id, holder.run_id).describe()
                for step in run.steps:
                    if step.state == WAITING_FOR_A_WORKER and step.label in by_label:
                        missing[name] = by_label[step.label]
    return missing


async def _open_tasks(visit: Visit) -> tuple[OpenTasks, ...]:
    """The tasks of all queues. They are left out if some of them cannot be counted."""
    now = datetime.fromtimestamp(visit.site.clock.now_ns() // NANOSECONDS, UTC)
    try:
        found = await visit.client.cluster.statistics(now, bucket=1, buckets=1)
    except FlowactorError:
        return ()
    # ``missing`` lists the Raft groups whose runs were not counted.
    return () if found.missing else found.open_tasks


async def change(visit: Visit) -> Response:
    """Pause, resume or change a queue or one of its keys."""
    await visit.require(Role.OPERATOR, "change a queue")
    queues = visit.client.queues
    name = visit.asked("name")
    get = visit.form.get
    # None means the whole queue. The key in the URL is exact, whereas a browser changes the line
    # breaks in a form's fields, and a pasted key often has a space at its end.
    key = visit.asked("key") or get("key")
    if key and not visit.asked("key"):
        key = key.strip()
    match get("action"):
        case "pause":
            await queues.pause(name, get("note", ""))
        case "resume":
            await queues.resume(name, key=key)
        case "change":
            texts = {each: get(each) for each in ("concurrency", "per_key", "rate", "rate_per_key")}
            if key is not None:  # an empty field leaves the key's limit as it is
                texts = {each: text for each, text in texts.items() if text and text.strip()}
            await queues.change(name, key=key, **parse_limits(**texts))
        case "reset":
            await queues.reset(name, key=key or "")
        case other:
            raise InvalidInput(f"a queue has no action {other!r}")
    return visit.redirect("/queues", f"queue-{name}")
