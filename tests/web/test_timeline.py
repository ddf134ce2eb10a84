"""Bars and axis of the timeline: pure functions from events to positions."""

from itertools import pairwise

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from flowactor.cluster.protocol.requests import EventView
from flowactor.identity import GroupId, NodeId, RunId
from flowactor.web.axis import Axis
from flowactor.web.timeline import build_timeline

SECOND = 1_000_000_000


def events(*told):
    """Events as (seconds, kind, detail)."""
    return [
        EventView(
            GroupId(1), 1, n, int((at + 1) * SECOND), "w", RunId("r"), kind, detail, NodeId(1)
        )
        for n, (at, kind, detail) in enumerate(told)
    ]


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
    assert [bar.left for bar in step.bars] == [0, 25, 50, 75]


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
    assert all(row.bars[0].width > 40 for row in timeline.rows)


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
    axis = Axis(0, 10**18, work)
    places = [axis.position(time) for time in sorted(times)]
    assert places == sorted(places)
    assert 0 <= places[0] <= places[-1] <= 100
    assert all(b.left - a.left >= 9 for a, b in pairwise(axis.ticks()))


@pytest.mark.long
def test_an_empty_history_has_no_timeline():
    """A run that a node does not know yet has nothing to draw."""
    assert build_timeline([], 5) is None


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
    assert {
        row.name: [(bar.kind, (bar.end_ns - bar.start_ns) // SECOND) for bar in row.bars]
        for row in timeline.rows
    } == {
        "Decision 18ab52cf": [("promise", 9000)],
        "add": [("done", 2), ("failed", 1)],
        "Stock/tea": [("failed", 2), ("done", 1)],
    }
    assert timeline.breaks
