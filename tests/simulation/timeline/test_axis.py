"""The time axis: to scale while something happens, with breaks for long idle stretches."""

import pytest

from flowactor.simulation.timeline.axis import Axis, Quiet, quiet_stretches
from flowactor.simulation.timeline.scale import Scale
from flowactor.simulation.timeline.wording import length_text
from tests.simulation.timeline import sample

SECOND = 1_000_000_000
DAY = 86_400 * SECOND


def test_a_long_wait_is_a_small_part_of_the_axis():
    """Two idle weeks in a run of four seconds take a twentieth of the axis, and the rest keeps its
    scale.
    """
    axis = Axis.of([Quiet(3 * SECOND, 14 * DAY)], 0, 14 * DAY + SECOND)
    assert axis.distance(0) == 0
    assert axis.distance(2 * SECOND) == 2 * SECOND
    assert axis.distance(14 * DAY) == 3 * SECOND + 4 * SECOND // 20
    assert axis.distance(14 * DAY + SECOND) == axis.distance(14 * DAY) + SECOND
    assert axis.distance(7 * DAY) == pytest.approx(3.1 * SECOND, rel=0.01)


def test_moments_keep_their_order():
    """With any breaks, later times are further to the right."""
    quiet = quiet_stretches((0, SECOND, DAY, DAY + 1, 3 * DAY, 3 * DAY + SECOND))
    axis = Axis.of(quiet, 0, 3 * DAY + SECOND)
    assert len(axis.breaks) == 2
    moments = (-SECOND, 0, SECOND, SECOND + 10**9, DAY, DAY + 1, 2 * DAY, 3 * DAY, 4 * DAY)
    places = [axis.distance(at_ns) for at_ns in moments]
    assert places == sorted(places)
    assert len({*places}) == len(places)


def test_what_is_as_long_as_the_rest_is_to_scale():
    """A pause of 10 seconds in a run of a minute is drawn to scale."""
    quiet = quiet_stretches((*range(0, 50 * SECOND, SECOND), 60 * SECOND))
    assert [gap.length_ns for gap in quiet] == [11 * SECOND]
    assert Axis.of(quiet, 0, 60 * SECOND).breaks == ()
    assert len(Axis.of(quiet, 45 * SECOND, 60 * SECOND).breaks) == 1


def test_nothing_lies_within_a_quiet_stretch():
    """Messages, spans, points, faults, phases and the end of the run all end an idle stretch."""
    timeline = sample.waiting()
    [gap] = timeline.quiet
    assert length_text(gap.length_ns) == "14 d"
    lasting = (*timeline.spans, *timeline.bands, *timeline.phases)
    moments = [moment for it in lasting for moment in (it.begin_ns, it.end_ns)]
    moments += [point.at_ns for point in timeline.points]
    moments += [moment for it in timeline.arrows for moment in (it.sent_ns, it.received_ns)]
    assert not any(gap.begin_ns < moment < gap.end_ns for moment in moments)
    assert {gap.begin_ns, gap.end_ns} <= set(moments)


def test_ticks_go_on_behind_a_break():
    """Ticks continue after a break at the same distance, with correct times."""
    axis = Axis.of([Quiet(3 * SECOND, 14 * DAY)], 0, 14 * DAY + SECOND)
    ticks = list(Scale(0, 14 * DAY + SECOND, 0, 500, axis).ticks())
    assert [time for _, time in ticks] == [
        "0 s",
        "1 s",
        "2 s",
        "3 s",
        "14 d 0:00:00",
        "14 d 0:00:01",
    ]
    places = [place for place, _ in ticks]
    assert places[1] - places[0] == pytest.approx(places[5] - places[4])


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(5, "5 s"), (90, "1.5 min"), (5400, "1.5 h"), (1_209_597, "14 d"), (2_000 * 86_400, "2000 d")],
)
def test_a_length_is_said_shortly(seconds, text):
    """Durations are shown in the largest suitable unit."""
    assert length_text(seconds * SECOND) == text
