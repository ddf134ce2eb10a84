"""The panels on the page of a run, such as "Waits for", "Timeline" and "Log".

``read_run_page`` first reads the data that the panels share. Each panel then has a function that
returns the values for its template, or None to hide the panel. To add a panel, write that function,
list it in ``PANELS``, and add its template to ``templates/panels``.
"""

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, TypeVar

import anyio
from attrs import evolve, field, frozen

from flowactor.client import ActorHandle, WorkflowHandle
from flowactor.client.event_types import EventTypes
from flowactor.client.family import RELATIVES_SECONDS, read_tree, with_origins
from flowactor.client.queue_lines import lines_of
from flowactor.client.views.family import tree_rows
from flowactor.errors import FlowactorError, Forbidden, NotFound, UnsealError
from flowactor.identity import ACTOR_VERSION, QUEUE_TYPE, describe_version
from flowactor.limits import PAGE_ITEMS_MAX
from flowactor.protocol.family import ChildView, FamilyView
from flowactor.protocol.requests import Ended
from flowactor.protocol.run_views import RunView, StepView
from flowactor.security import Role
from flowactor.web.actor_entries import read_entries
from flowactor.web.conversation import conversation_in, streamed_text
from flowactor.web.graph import graph_of
from flowactor.web.groups import GROUP_SIZE_MIN, PAGE_PREFIX, Group, Slice, grouped, slice_of
from flowactor.web.history_rows import DisplayRows, Row, split_key
from flowactor.web.texts import is_deleted
from flowactor.web.timeline import RunTimeline
from flowactor.web.visit import Visit
from flowactor.workflow.scopes import from_ns

T = TypeVar("T")

_MEMBERS_SHOWN: Final = 20
_ROWS_SHOWN: Final = 60
"""Rows of the timeline in one page. A group is one row."""
_TIMELINE: Final = f"{PAGE_PREFIX}timeline"
_EVENTS_MAX: Final = 50
_EVENTS_SHOWN: Final = 10
"""A history with more than ``_EVENTS_MAX`` events shows only this many of the newest."""
_LINES_SHOWN: Final = 15


@frozen(eq=False)
class RunPageData:
    """The data for the page of a run.

    Attributes:
        ended: how it ended, if it has.
        history: the rows of its history.
        is_whole: False while the end of a very long history has not been read yet.
        types: the type hints of its values, as far as this process has imported them.
        handlers: the kind and the name of its handlers, or None if they are unknown.
        may_read_values: if False, there are no ``handlers``, and panels must not ask for values.
            Each refusal would be written to the audit log.
    """

    visit: Visit
    handle: WorkflowHandle[Any]
    run: RunView
    ended: Ended | None
    history: DisplayRows
    is_whole: bool
    types: EventTypes
    timeline: RunTimeline
    handlers: Sequence[tuple[str, str]] | None
    may_read_values: bool

    def slice(self, items: Sequence[T], name: str, size: int = _MEMBERS_SHOWN) -> Slice[T]:
        """One page of ``items``. The query parameter ``name`` holds the page number."""
        return slice_of(items, name, self.visit.number(name), size)

    def address(self, name: str, number: int, timeline: int = 0) -> str:
        """The URL that shows page ``number`` of the list ``name``.

        Other lists stay on their current pages, unless ``timeline`` selects a page of the timeline.
        """
        asked = self.visit.request.query_params
        query = {key: asked[key] for key in asked if key.startswith(PAGE_PREFIX)}
        query |= {_TIMELINE: str(timeline)} if timeline else {}
        query |= {"id": self.run.workflow_id, "run": self.run.run_id, name: str(number)}
        return self.visit.url("/run", **query)


async def read_run_page(
    visit: Visit, run: RunView, handlers: Sequence[tuple[str, str]] | None, *, may_read_values: bool
) -> RunPageData:
    """Read what the panels of a run have in common."""
    handle = visit.client.get_handle(run.workflow_id, run.run_id)
    site = visit.site
    ended = None if run.status.is_open else await handle.wait(0)
    history, is_whole = await site.histories.read(visit.user, handle, run, site.clock)
    timeline = RunTimeline(history, site.clock.now_ns())
    types = types_of(run)
    return RunPageData(
        visit, handle, run, ended, history, is_whole, types, timeline, handlers, may_read_values
    )


def types_of(run: RunView) -> EventTypes:
    """The type hints of a run's values."""
    return EventTypes(f"{run.workflow_type} {describe_version(run.version)}")


_STREAMS_SHOWN: Final = 5
_VALUES_SHOWN: Final = 20
"""How many of its newest values are shown for each stream."""
_PIECES_SHOWN: Final = 2000
"""How many values are shown of an agent's text, in which each value is about one word."""
_PROMISES_SHOWN: Final = 10
_FAILED_SHOWN: Final = 10
"""Failed messages of an actor in one page."""

Values = Mapping[str, Any]


@frozen
class Panel:
    """A part of the page.

    Attributes:
        name: the name of its template, and its id in the page.
        load: returns the values for the template, or None if there is nothing to show.
    """

    name: str
    title: str
    load: Callable[[RunPageData], Awaitable[Values | None]] = field()


@frozen
class _Wait:
    """Something that a run waits for. Repetitions have the same ``subject`` and ``text``."""

    name: str
    subject: str
    status: str
    text: str = ""
    due_ns: int = 0
    step: StepView | None = None


async def _waits(page: RunPageData) -> Values | None:
    """The steps, timers and other things that an open run waits for, with repetitions grouped."""
    run = page.run
    if not run.status.is_open or is_deleted(run):
        return None
    waits = [
        _Wait(step.key, step.name, "retrying" if step.last_failure else step.state, step=step)
        for step in run.steps
    ]
    if run.family.awaited or run.family.messages:
        waits.append(_Wait("other runs", "other runs", "open", "have not answered, see below"))
    if run.calls.promises:
        waits.append(_Wait("promises", "promises", "open", "not answered yet, see below"))
    if any(child.pending for child in run.family.children):
        waits.append(_Wait("children", "children", "open", "still open, see below"))
    for name, due_ns in run.timers:
        subject = " ".join(split_key(name)[1].split(" ")[:2])  # without the key of a reminder
        waits.append(_Wait(name, subject, "waiting", "timer, due", due_ns))
    items = grouped(waits, lambda wait: ("wait", wait.subject, wait.text), lambda wait: wait.status)
    singles = [each for each in items if not isinstance(each, Group)]
    return {
        "groups": [each for each in items if isinstance(each, Group)],
        "singles": page.slice(singles, f"{PAGE_PREFIX}waits"),
        # The queue lines in which the run waits, by step key, or by "" for the run itself.
        "lines": await lines_of(page.visit.client, run) if page.visit.may_see(QUEUE_TYPE) else {},
    }


async def _family(page: RunPageData) -> Values | None:
    """The run's parent and children.

    Many similar children are collapsed into a group, which is built from the history and paginated.
    The remaining children are shown as a tree.
    """
    run = page.run
    client = page.visit.client
    children = (row for row in page.history.rows if row.kind == "child")
    repaired = await _repaired_children(page)

    def status(row: Row) -> str:
        is_repaired = row.name in repaired and row.outcome in ("failed", "cancelled")
        return "repaired" if is_repaired else page.history.status(row)

    items = grouped(children, lambda row: ("family", row.subject), status)
    groups = [each for each in items if isinstance(each, Group)]
    in_groups = {row.name for group in groups for row in group.members}
    ungrouped = tuple(child for child in run.family.children if child.workflow_id not in in_groups)
    total = max(len(ungrouped), run.family.children_total - sum(len(g.members) for g in groups))
    if groups:  # the view of the run has only some children, and may lack these
        named = {child.workflow_id for child in ungrouped}
        singles = (row for row in items if not isinstance(row, Group) and row.name not in named)
        ungrouped += tuple(
            ChildView(row.name, run_id="", on_parent_close="", pending=False) for row in singles
        )
    run_without_groups = evolve(
        run, family=evolve(run.family, children=ungrouped, children_total=total)
    )
    # ``read_tree`` describes each child, and descends into it unless it has more than ``widest``
    # children. A child is ``pending`` while its parent waits for its outcome.
    tree = await read_tree(client, run_without_groups, widest=GROUP_SIZE_MIN - 1)
    if not (tree or groups or run.family.parent):
        return None
    # The history does not tell whether a child without an outcome is parked, or has ended since.
    shown = (row for group in groups for row in page.slice(group.members, group.id).items)
    unknown = tuple(
        ChildView(row.name, run_id="", on_parent_close="", pending=True)
        for row in shown
        if not row.outcome
    )
    members = await read_tree(client, evolve(run, family=FamilyView(children=unknown)), widest=0)
    runs = {each.child.workflow_id: each.run for each in members if each.run is not None}
    rows = list(tree_rows(run_without_groups, tree))
    return {"rows": rows, "groups": groups, "runs": runs, "status": status, "repaired": repaired}


async def _repaired_children(page: RunPageData) -> dict[str, RunView]:
    """The children whose retry has completed, by workflow id.

    A fork inherits the children of its origins, so those are searched too. The search is limited by
    start time, to exclude the children of unrelated runs with the same workflow id.
    """
    repaired: dict[str, RunView] = {}
    ended = (row for row in page.history.rows if row.outcome in ("failed", "cancelled"))
    if any(row.kind == "child" for row in ended):
        with anyio.move_on_after(RELATIVES_SECONDS), suppress(FlowactorError):
            lineage = await with_origins(page.visit.client, page.run)  # newest first
            for parent in dict.fromkeys(run.workflow_id for run in lineage):
                # The bound is exclusive and in microseconds, so 1000 ns are added to the end.
                children = page.visit.client.select(
                    parent=parent,
                    repaired=True,
                    started_since=from_ns(lineage[-1].started_ns),
                    started_before=from_ns(page.run.closed_ns + 1000) if page.ended else None,
                )
                repaired |= {
                    run.workflow_id: run for run in (await children.page(PAGE_ITEMS_MAX)).runs
                }
    return repaired


async def _awaited(page: RunPageData) -> Values | None:
    return {"awaited": page.run.family.awaited} if page.run.family.awaited else None


async def _messages(page: RunPageData) -> Values | None:
    return {"messages": page.run.family.messages} if page.run.family.messages else None


async def _promises(page: RunPageData) -> Values | None:
    may_answer = page.visit.user.may(Role.OPERATOR, page.run.workflow_type)
    promises = page.slice(page.run.calls.promises, f"{PAGE_PREFIX}promises", _PROMISES_SHOWN)
    total = sum(row.kind == "promise" and not row.outcome for row in page.history.rows)
    # A refused answer must come back to the page that has its form.
    place = {f"{PAGE_PREFIX}promises": page.visit.asked(f"{PAGE_PREFIX}promises")}
    values = {"may_answer": may_answer, "promises": promises, "total": total, "place": place}
    return values if promises.total else None


async def _updates(page: RunPageData) -> Values | None:
    return {} if page.run.calls.updates else None


async def _streams(page: RunPageData) -> Values | None:
    """The newest values of each stream. The pieces of an agent's text are joined."""

    async def read(name: str, after: int, last: int) -> list[Any]:
        reader = page.handle.stream_json(name, after=after, follow=False)
        return [await anext(reader, None) for _ in range(last - after)]

    newest: dict[str, str] = {}
    texts: dict[str, str] = {}
    readable = page.run.calls.streams[:_STREAMS_SHOWN] if page.may_read_values else ()
    for stream in readable:
        with suppress(NotFound, Forbidden, UnsealError):  # dropped just now, or encrypted
            # A stream still has the values after offset ``dropped``, up to ``last``.
            after = max(stream.dropped, stream.last - _VALUES_SHOWN)
            values = await read(stream.name, after, stream.last)
            newest[stream.name] = " ".join(json.dumps(each, ensure_ascii=False) for each in values)
            if streamed_text(values) is not None:
                start = max(stream.dropped, stream.last - _PIECES_SHOWN)
                if text := streamed_text(await read(stream.name, start, after) + values):
                    texts[stream.name] = f"… {text}" if start else text
    return {"newest": newest, "texts": texts} if page.run.calls.streams else None


async def _agent(page: RunPageData) -> Values | None:
    """One page of an agent's conversation. An open run shows its last page by default."""
    entries = conversation_in(page.history)
    name = f"{PAGE_PREFIX}agent"
    number = page.visit.number(name) or (1 if page.ended else len(entries))
    return {"entries": slice_of(entries, name, number, _MEMBERS_SHOWN)} if entries else None


async def _failure(page: RunPageData) -> Values | None:
    failure = None if page.ended is None else page.ended.failure
    return None if failure is None else {"failure": failure}


async def _failed(page: RunPageData) -> Values | None:
    """One page of the messages that a keyed actor has failed to handle."""
    if not page.run.failed_messages:
        return None
    after = page.visit.number("failed_after")
    actor = ActorHandle[Any](page.handle)
    messages = await actor.failed_messages(after=after, limit=_FAILED_SHOWN + 1)
    return {
        "messages": messages[:_FAILED_SHOWN],
        "after": after,
        "has_more": len(messages) > _FAILED_SHOWN,
        "may_act": page.visit.user.may(Role.OPERATOR, page.run.workflow_type),
    }


async def _timeline(page: RunPageData) -> Values | None:
    rows = page.slice(page.timeline.rows, _TIMELINE, _ROWS_SHOWN)
    return {"timeline": page.timeline, "rows": rows} if rows.total else None


async def _data(page: RunPageData) -> Values | None:
    if page.run.version == ACTOR_VERSION:
        return None
    return {"input": page.history.input, "result": page.ended and page.ended.result}


async def _variables(page: RunPageData) -> Values | None:
    run = page.run
    values = list(run.variables if run.status.is_open else page.history.variables.items())
    # ``large`` has the names and sizes of the variables that did not fit into the view.
    if not (values or run.large):
        return None
    return {"variables": page.slice(values, f"{PAGE_PREFIX}variables"), "large": run.large}


async def _entries(page: RunPageData) -> Values | None:
    """The entries of an actor's maps and logs."""
    if page.run.version == ACTOR_VERSION and page.may_read_values:
        with suppress(Forbidden, UnsealError):
            if collections := await read_entries(page.visit, page.run):
                return {"collections": collections}
    return None


async def _graph(page: RunPageData) -> Values | None:
    """The drawing of a graph workflow, with links from its nodes to groups in the timeline."""
    if page.handlers is not None and ("query", "progress") not in page.handlers:
        return None  # a query would replay the whole history of a closed run
    graph = await graph_of(page.visit.site, page.handle, page.run)
    if graph is None:
        return None
    links: dict[str, str] = {}
    for position, row in enumerate(page.timeline.rows):
        if isinstance(row, Group) and row.members[0].kind in ("step", "child"):
            address = page.address(row.id, 1, timeline=position // _ROWS_SHOWN + 1)
            links.setdefault(row.members[0].subject, f"{address}#{row.id}")
    return {"graph": graph, "links": links}


async def _logs(page: RunPageData) -> Values | None:
    """The run's log lines. ``logs`` is None if the visitor may not read them."""
    if not page.may_read_values:
        return {"logs": None}
    try:
        logs = await page.handle.logs()
    except Forbidden:
        return {"logs": None}
    is_long = len(logs.lines) > _LINES_SHOWN + GROUP_SIZE_MIN
    return {"logs": logs, "earlier": logs.lines[:-_LINES_SHOWN] if is_long else ()}


async def _history(page: RunPageData) -> Values | None:
    events = await page.handle.history(
        _EVENTS_SHOWN if page.history.count > _EVENTS_MAX else _EVENTS_MAX
    )
    return {
        "events": events,
        "start_ns": page.run.started_ns,
        # True if earlier events are left out, so that the panel links to the full history.
        "hidden": bool(events) and events[0].kind != "started",
        "types": page.types,
    }


PANELS: Final = (
    Panel("waits", "Waits for", _waits),
    Panel("promises", "Open promises", _promises),
    Panel("updates", "Pending updates", _updates),
    Panel("failure", "Failure", _failure),
    Panel("failed", "Failed messages", _failed),
    Panel("data", "Input and result", _data),
    Panel("agent", "Agent", _agent),
    Panel("awaited", "Waits for other runs", _awaited),
    Panel("messages", "Undelivered messages", _messages),
    Panel("family", "Parent and children", _family),
    Panel("timeline", "Timeline", _timeline),
    Panel("graph", "Graph", _graph),
    Panel("streams", "Streams", _streams),
    Panel("variables", "Variables", _variables),
    Panel("entries", "Maps and logs", _entries),
    Panel("logs", "Log", _logs),
    Panel("history", "History", _history),
)
