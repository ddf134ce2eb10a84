"""The overview: what the cluster has done lately, and what needs attention."""

import shlex
from collections.abc import Awaitable, Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import pairwise
from typing import Any, Final

import anyio
from attrs import evolve, frozen
from starlette.responses import Response

from flowactor.client import Client
from flowactor.errors import FlowactorError, InvalidInput
from flowactor.identity import ACTOR_VERSION, TASK_TYPE, describe_version
from flowactor.limits import DELIVER_SECONDS, NANOSECONDS
from flowactor.protocol.findings import FailingRuns
from flowactor.protocol.group_health import (
    describe_unchecked,
    expects_replicas,
    is_silent,
    node_state,
    undelivered,
    warnings,
)
from flowactor.protocol.problems import Problem
from flowactor.protocol.statistics import (
    REPAIRS_CHECKED_MAX,
    ErrorCount,
    RunStatistics,
    TypeStatistics,
)
from flowactor.protocol.views import ClusterView
from flowactor.security import Role
from flowactor.web.charts import PERIODS, Period, bucket_labels, chart_of
from flowactor.web.task_rows import RecentDurations, durations_of, task_rows
from flowactor.web.visit import Visit

_DEFAULT_PERIOD: Final = "24h"
_ERRORS_SHOWN: Final = 10
_TREND: Final = timedelta(minutes=5)
"""The change in the number of open runs is shown for this period, whichever period is chosen."""
_ANSWER_SECONDS: Final = 5.0
"""The timeout for each part of the page, which must still load when some nodes are down."""


@frozen
class OverviewAlert:
    """Something that needs attention, with the address of the page that tells more."""

    summary: str
    link: str
    advice: str = ""


async def show(visit: Visit) -> Response:
    """The figures of one period. A part that cannot be read is replaced by the reason."""
    name = visit.asked("period") or _DEFAULT_PERIOD
    if name not in PERIODS:
        raise InvalidInput(f"{name!r:.40} is not a valid period: use one of {', '.join(PERIODS)}")
    period = PERIODS[name]
    client = visit.client
    now_ns = visit.site.clock.now_ns()
    start = period.start(now_ns)
    now = datetime.fromtimestamp(now_ns // NANOSECONDS, UTC)
    parts, unavailable = await _read_all(
        runs=lambda: client.cluster.statistics(start, period.bucket, period.buckets),
        recent=lambda: client.cluster.statistics(now - _TREND, _TREND, 1),
        status=lambda: _status(client),
        queues=client.queues.list,
        unresolved=lambda: client.select(unresolved=True, closed_since=start).page(0),
    )
    runs, view = parts.get("runs"), parts.get("status")
    return visit.page(
        "overview.html",
        periods=PERIODS,
        period=period,
        start=start,
        runs=runs,
        view=view,
        queues=sorted(parts.get("queues", ()), key=lambda queue: -queue.waiting),
        unavailable=unavailable,
        alerts=list(_alerts(visit, view)) if view else [],
        unresolved=parts.get("unresolved"),
        failing=view.failing if view else [],
        unchecked=describe_unchecked(view) if view else "",
        failing_link=partial(_failing_link, visit),
        growth=_growth(parts.get("recent")),
        trend=_TREND,
        may_start=visit.user.may(Role.OPERATOR),
        startable=_startable(visit, view) if view else [],
        **(_figures(period, start, runs) if runs else {}),
    )


async def _read_all(
    **parts: Callable[[], Awaitable[object]],
) -> tuple[dict[str, Any], dict[str, str]]:
    """Read the parts concurrently. Returns those that arrived, and why the others did not."""
    results: dict[str, Any] = {}
    reasons = dict.fromkeys(parts, f"the cluster did not answer within {_ANSWER_SECONDS:g} s")

    async def read(name: str) -> None:
        try:
            results[name] = await parts[name]()
            del reasons[name]
        except FlowactorError as error:
            reasons[name] = str(error)

    with anyio.move_on_after(_ANSWER_SECONDS):
        async with anyio.create_task_group() as tasks:
            for name in parts:
                tasks.start_soon(read, name)
    return results, reasons


async def _status(client: Client) -> ClusterView:
    """The status, with each group as its leader sees it, so that all nodes show the same."""
    view = await client.status()
    everywhere = await client.cluster.view(everywhere=True)
    # ``remote_groups`` has the groups without a replica on this node, which ``groups`` now
    # includes.
    return evolve(view, groups=everywhere.groups, nodes=everywhere.nodes, remote_groups=())


def _alerts(visit: Visit, view: ClusterView) -> Iterator[OverviewAlert]:
    """The problems, followed by everything else that ``flowactor status`` shows as wrong."""
    problems = view.problems
    cluster = visit.url("/cluster")
    for each in problems:
        if each.kind != "steps_failing":  # they have a table
            yield OverviewAlert(each.summary, _link(visit, each), each.advice)
    already_shown = {problem.summary for problem in problems}
    # Warnings about fault tolerance are left out if the cluster is not meant to have replicas.
    lines = [
        line for line in warnings(view) if line not in already_shown and expects_replicas(view)
    ]
    lines += [f"node {node.node} is {node_state(node)}" for node in view.nodes if is_silent(node)]
    yield from (
        OverviewAlert(line, cluster) for line in (*lines, *undelivered(view, DELIVER_SECONDS))
    )


def _link(visit: Visit, problem: Problem) -> str:
    links = {
        "parked_runs": visit.url("/", status="parked"),
        "failed_messages": visit.url("/actors", type=problem.name, status="failing"),
        "schedule_failing": visit.url("/schedules"),
        "schedule_skipping": visit.url("/schedules"),
        "schedule_undeclared": visit.url("/schedules"),
        "outbox_stalled": visit.url("/schedules", prefix=problem.name),
        "code_missing": visit.url("/versions"),
        "queue_stalled": visit.url("/queues"),
        "no_worker": visit.url("/workers"),
    }
    return links.get(problem.kind, visit.url("/cluster"))


def _failing_link(visit: Visit, runs: FailingRuns) -> str:
    if runs.is_actor:
        return visit.url("/actors", type=runs.workflow_type, status="failing")
    terms = f"@error_type={shlex.quote(runs.error_type)}{_task_term(runs.task)}"
    return visit.url("/", type=runs.workflow_type, status="failing", q=terms)


def _growth(recent: RunStatistics | None) -> int | None:
    """How many more runs have started than ended. None if some runs could not be counted."""
    # ``missing`` lists the Raft groups that were not counted. With ``is_moving``, runs were moving
    # between groups, and may be counted twice or not at all.
    if recent is None or recent.missing or recent.is_moving:
        return None
    return sum(recent.started) - sum((*recent.completed, *recent.failed, *recent.stopped))


def _startable(visit: Visit, view: ClusterView) -> list[str]:
    """The workflow types that the nodes have, without the actors."""
    # A node lists its types as "Order v2" or "Cart actor".
    actor = f" {describe_version(ACTOR_VERSION)}"
    known = (name for node in view.nodes for name in node.workflows if not name.endswith(actor))
    return sorted(filter(visit.may_see, {name.rpartition(" ")[0] for name in known}))


def _figures(period: Period, start: datetime, runs: RunStatistics) -> dict[str, Any]:
    """The template's values for the charts and for the tables of types, tasks and errors."""
    ended = {"failed": runs.failed, "stopped": runs.stopped, "completed": runs.completed}
    active = [each for each in runs.types if each.started or each.completed or each.failed]
    tasks = task_rows(runs.open_tasks, runs.tasks)
    # Tasks share one workflow type, and are listed by task name instead.
    if tasks:
        active = [each for each in active if each.workflow_type != TASK_TYPE]
    series = (runs.started, runs.completed, runs.failed, runs.stopped)
    return {
        "charts": {
            "started": chart_of(period, start, {"started": runs.started}),
            "ended": chart_of(period, start, ended),
        },
        "buckets": list(
            zip(bucket_labels(period, start), _spans(period, start), *series, strict=True)
        ),
        "repairs_checked": REPAIRS_CHECKED_MAX,
        "types": [(each, _durations(each)) for each in sorted(active, key=lambda t: -t.started)],
        "errors": _errors(runs)[:_ERRORS_SHOWN],
        "tasks": tasks,
        "terms_of": _terms_of,
    }


def _spans(period: Period, start: datetime) -> list[list[str]]:
    """The search terms for the bounds of each bucket. The last bucket has no end."""
    times = [f"{start + n * period.bucket:%Y-%m-%dT%H:%MZ}" for n in range(period.buckets)]
    spans = [[f"since={first}", f"before={last}"] for first, last in pairwise(times)]
    return [*spans, [f"since={times[-1]}"]]


def _errors(runs: RunStatistics) -> list[tuple[ErrorCount, str]]:
    """The most frequent errors first, each with the name of its task if it has one."""
    of_tasks = [(error, each.task) for each in runs.tasks for error in each.errors]
    others = [(x, "") for x in runs.errors if not (of_tasks and x.workflow_type == TASK_TYPE)]
    return sorted([*others, *of_tasks], key=lambda each: -each[0].count)


def _task_term(task: str) -> str:
    return f" task={shlex.quote(task)}" if task else ""


def _terms_of(error: ErrorCount, task: str) -> str:
    """The search terms that find the runs with this error."""
    if not error.error_type:
        return f"status=timed_out{_task_term(task)}"
    return f"status=failed @error_type={shlex.quote(error.error_type)}{_task_term(task)}"


def _durations(runs: TypeStatistics) -> RecentDurations | None:
    return durations_of(closed_ns - started_ns for closed_ns, started_ns in runs.recent)
