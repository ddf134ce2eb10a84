"""Bars and axis of the timeline: pure functions from events to positions."""

from itertools import pairwise

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from flowactor.identity import GroupId, NodeId, RunId
from flowactor.protocol.requests import EventView
from flowactor.web.axis import PercentAxis
from flowactor.web.graph import draw_graph, without_repetitions
from flowactor.web.history_rows import DisplayRows
from flowactor.web.timeline import RunTimeline

SECOND = 1_000_000_000


def events(*told):
    """Events as (seconds, kind, detail)."""
    return [
        EventView(
            GroupId(1), 1, n, int((at + 1) * SECOND), "w", RunId("r"), kind, detail, NodeId(1)
        )
        for n, (at, kind, detail) in enumerate(told)
    ]


def build_timeline(told, now_ns):
    rows = DisplayRows()
    for event in told:
        rows.read(event)
    return RunTimeline(rows, now_ns)


def test_attempts_are_bars_with_pauses_between_them():
    """A step that fails once has three bars; the second attempt is on another node."""
    timeline = build_timeline(
        events(
            (0, "started", "Order v1"),
            (0, "step_scheduled", "charge"),
            (1, "attempt_failed", "charge attempt 1: OSError: attempt 7: no"),
            (2, "attempt_started", "charge attempt 2"),
            (3, "owner_changed", "node 2, epoch 2"),
            (3, "attempt_started", "charge attempt 3"),
            (4, "step_completed", "charge"),
            (4, "completed", ""),
        ),
        now_ns=99 * SECOND,
    )
    owner, step = timeline.rows
    assert [bar.node for bar in owner.bars] == [1, 2]
    assert [bar.kind for bar in step.bars] == ["failed", "backoff", "lost", "done"]
    assert step.bars[0].note == "OSError: attempt 7: no"
    assert [bar.left for bar in timeline.bars(step)] == [0, 25, 50, 75]


def test_idle_time_is_squeezed():
    """A wait of three days takes a small part of the width, and the axis says how long it was."""
    day = 86_400
    timeline = build_timeline(
        events(
            (0, "step_scheduled", "reserve"),
            (1, "step_completed", "reserve"),
            (3 * day, "step_scheduled", "charge"),
            (3 * day + 1, "step_completed", "charge"),
            (3 * day + 1, "completed", ""),
        ),
        now_ns=0,
    )
    (gap,) = timeline.breaks
    assert gap.length_ns == (3 * day - 1) * SECOND
    assert gap.width < 20
    assert all(timeline.bars(row)[0].width > 40 for row in timeline.rows)


@pytest.mark.long
@given(
    st.lists(
        st.tuples(st.integers(0, 10**18), st.integers(0, 10**18)).map(
            lambda ends: tuple(sorted(ends))
        ),
        max_size=8,
    ),
    st.lists(st.integers(0, 10**18), min_size=2, max_size=8),
)
@example(work=[(0, 2)], times=[0, 2])
def test_the_axis_keeps_the_order_of_times(work, times):
    """Later times are further to the right, between 0 and 100, and ticks do not collide."""
    axis = PercentAxis(0, 10**18, work)
    places = [axis.position(time) for time in sorted(times)]
    assert places == sorted(places)
    assert 0 <= places[0] <= places[-1] <= 100
    assert all(b.left - a.left >= 9 for a, b in pairwise(axis.ticks()))


@pytest.mark.long
def test_an_empty_history_has_no_timeline():
    """A run that a node does not know yet has nothing to draw."""
    assert not build_timeline([], 5).rows


@pytest.mark.long
def test_updates_promises_and_messages_last_until_their_answers():
    """Answers may come in another order, and the wait for a person is squeezed."""
    timeline = build_timeline(
        events(
            (0, "promise_created", "18ab52cf of Decision"),
            (1, "update_received", "add (a)"),
            (1, "update_received", "add (b)"),
            (2, "update_failed", "add (b): ValueError: f(x): no"),
            (3, "update_completed", "add (a)"),
            (3, "message_sent", "Stock/tea: update reserve"),
            (3, "message_sent", "Stock/tea: signal refill"),
            (4, "message_delivered", "Stock/tea"),
            (5, "reply_received", "Stock/tea: failed: sold out"),
            (9000, "promise_resolved", "18ab52cf"),
            (9000, "completed", ""),
        ),
        now_ns=0,
    )
    promise, updates, reserve, refill = timeline.rows
    assert [
        (row.subject, row.outcome, (row.end_ns - row.start_ns) // SECOND)
        for row in (promise, *updates.members, reserve, refill)
    ] == [
        ("Decision", "done", 9000),
        ("add", "failed", 1),
        ("add", "done", 2),
        ("update reserve", "failed", 2),
        ("signal refill", "done", 1),
    ]
    assert timeline.breaks


def test_a_fan_out_is_one_row_with_its_failures_first():
    """A step counts as failed only once its last attempt has failed."""
    told = [(0, "step_scheduled", f"{n}/resize") for n in range(2000)]
    told += [(1 + n / 100, "step_completed", f"{n}/resize") for n in range(1340)]
    told += [
        (20, "attempt_failed", f"{n}/resize attempt 1: OSError: no") for n in range(1996, 2000)
    ]
    told += [(20, "step_failed", f"{n}/resize after 1: OSError: no") for n in range(1997, 2000)]
    timeline = build_timeline(events(*told), 30 * SECOND)
    [group] = timeline.rows
    assert group.text == "1,340 of 2,000 done, 3 failed, 1 retrying"
    assert [row.branch for row in group.members[:5]] == ["1997/", "1998/", "1999/", "1996/", "0/"]
    assert len(timeline.group_bars(group)) < 10


def test_a_loop_has_one_row_for_each_of_its_steps():
    """Steps and timers that alternate are grouped, and neither bars nor breaks pile up."""
    told = []
    for n in range(500):
        told += [
            (n * 60, "step_scheduled", f"poll#{n}"),
            (n * 60 + 0.01, "step_completed", f"poll#{n}"),
        ]
        told += [
            (n * 60 + 1, "timer_armed", f"sleep#{n}"),
            (n * 60 + 60, "timer_fired", f"sleep#{n}"),
        ]
    timeline = build_timeline(events(*told), 0)
    assert [group.text for group in timeline.rows] == ["500 of 500 done"] * 2
    assert all(len(timeline.group_bars(group)) <= 200 for group in timeline.rows)
    assert not timeline.breaks


def test_only_the_steps_of_a_compensating_saga_are_compensations():
    """Older branches, handlers and later steps are not, but branches of a compensation are."""
    saga = "in branch 1, beside 1 earlier branch"
    during = ["1/refund", "1.1/notify", "1.0/older", "0/beside", "11/beside", "main"]
    timeline = build_timeline(
        events(
            (0, "step_scheduled", "1/charge"),
            (1, "compensation_started", saga),
            *((1, "step_scheduled", key) for key in during),
            (2, "compensation_ended", saga),
            (2, "step_scheduled", "1/apologize"),
        ),
        now_ns=0,
    )
    assert [row.name for row in timeline.rows if row.is_compensation] == during[:2]


def test_children_with_one_id_are_counted_separately():
    """The second one is refused, and the result belongs to the first."""
    timeline = build_timeline(
        events(
            *[(0, "child_requested", "mail: 7: Send")] * 2,
            (1, "child_refused", "mail: 7: AlreadyExists: this id is in use"),
            (2, "child_ended", "mail: 7: completed"),
        ),
        now_ns=0,
    )
    assert [row.outcome for row in timeline.rows] == ["done", "failed"]


def test_repeated_nodes_of_a_graph_are_one_shape():
    """The shape counts them, and has the edges of all of them."""
    names = ["fetch", *(f"fetch {n}" for n in range(2, 301))]
    nodes = [{"name": name, "state": "done", "after": [], "note": ""} for name in names]
    nodes[7]["state"] = "failed"
    nodes.append({"name": "merge", "state": "waiting", "after": names, "note": ""})
    drawing = draw_graph(without_repetitions(nodes))
    assert [(shape.name, shape.state, shape.note) for shape in drawing.shapes] == [
        ("fetch", "failed", "299 of 300 done, 1 failed"),
        ("merge", "waiting", ""),
    ]
    assert len(drawing.edges) == 1


def test_the_wait_in_a_queue_is_not_an_attempt():
    """The page must not say that a queued step has run twice."""
    told = events(
        (0, "step_scheduled", "charge"),
        (1, "attempt_started", "charge attempt 1"),
        (2, "step_completed", "charge"),
    )
    (row,) = build_timeline(told, now_ns=9 * SECOND).rows
    assert [bar.kind for bar in row.bars] == ["queued", "done"]
    assert len(row.attempts) == 1
