"""For any input, the planner terminates and leaves every group as it should be."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowactor.placement.planner import (
    AddReplica,
    CreateReplicas,
    DrainSlots,
    GroupShape,
    PlannerInput,
    RemoveReplica,
    plan,
)
from flowactor.placement.settings import Settings

NODES = range(1, 13)
STEPS_MAX = 500


@st.composite
def some_settings(draw):
    low = draw(st.integers(1, 3))
    target = draw(st.integers(low, low + 3))
    high = draw(st.integers(max(target + 1, 2 * low), target + 5))
    settings = Settings(
        group_size_min=low,
        group_size_target=target,
        group_size_max=high,
        split_size=draw(st.integers(low, high - low)),
        drain_threshold_thousandths=draw(st.sampled_from([200, 334, 500, 900])),
        group_count_min=draw(st.integers(1, 3)),
        shared=draw(st.booleans()),
        automatic=draw(st.integers(0, 9)) > 0,
    )
    assert settings.problem() == ""
    return settings


@st.composite
def planner_inputs(draw):
    shapes = {
        key: GroupShape(
            draw(st.lists(st.sampled_from(NODES), unique=True, max_size=8)),
            draining=draw(st.integers(0, 5)) == 0,
            slots=draw(st.sampled_from([0, 7])),
            kept=draw(st.booleans()),
            placed=draw(st.integers(0, 4)) == 0,
        )
        for key in draw(st.lists(st.integers(1, 9), unique=True, max_size=6))
    }
    status = {node: draw(st.sampled_from("aaaaalds")) for node in NODES}
    return PlannerInput(
        shapes,
        frozenset(node for node in NODES if status[node] == "a"),
        draw(some_settings()),
        frozenset(node for node in NODES if status[node] == "l"),
        frozenset(node for node in NODES if status[node] == "d"),
    )


def perform(view, actions):
    """Return the input after the actions, with the draining groups emptied."""
    shapes = dict(view.groups)
    last = max(shapes, default=0)
    for action in actions:
        if isinstance(action, CreateReplicas):
            last += 1
            shapes[last] = GroupShape(action.members)
            continue
        shape = shapes.pop(action.group)
        members = set(shape.members)
        if isinstance(action, AddReplica):
            assert action.node not in members
            members.add(action.node)
        elif isinstance(action, RemoveReplica):
            assert members.issuperset(action.nodes)
            members.difference_update(action.nodes)
        elif isinstance(action, DrainSlots):
            shapes[action.group] = GroupShape(shape.members, True, 0, shape.kept, shape.placed)
            continue
        else:
            assert shape.draining
            assert not shape.slots
            continue
        shapes[action.group] = GroupShape(
            members, shape.draining, shape.slots, shape.kept, shape.placed
        )
    return PlannerInput(shapes, view.available, view.settings, view.leaving, view.dead)


def follow(view):
    """Yield every input until the plan is complete, with the actions taken in each."""
    for _ in range(STEPS_MAX):
        actions = plan(view)
        yield view, actions
        if not actions:
            return
        view = perform(view, actions)
    raise AssertionError("the plan does not terminate")


@pytest.mark.long
@given(planner_inputs())
def test_the_plan_terminates_and_assigns_every_node(view):
    """Applying the plan repeatedly terminates. Then every available node has a group, and no
    leaving node has a place that another could take.
    """
    *_, (end, _) = follow(view)
    if end.settings.automatic:
        assert end.unassigned() == []
        for _, shape in end.open():
            assert len(shape.members) < end.settings.group_size_max
            spare = end.available.difference(shape.members)
            full = len(shape.members) >= end.settings.group_size_target
            assert full or not spare or not end.settings.shared
    for _, shape in end.active():
        spare = end.available.difference(shape.members)
        if end.settings.shared and spare:
            assert not end.leaving.union(end.dead).intersection(shape.members)


@pytest.mark.long
@given(planner_inputs())
def test_no_group_falls_below_the_minimum_by_the_plan(view):
    """No step shrinks a group below the minimum, except to remove a node that leaves for good."""
    for before, actions in follow(view):
        after = perform(before, actions)
        for key, shape in before.groups.items():
            if key not in after.groups:
                continue
            lost = set(shape.members) - set(after.groups[key].members)
            if lost and not lost <= before.leaving:
                smaller = len(after.groups[key].members) < len(shape.members)
                enough = len(after.groups[key].members) >= before.settings.group_size_min
                assert enough or not smaller


@pytest.mark.long
@given(planner_inputs(), st.randoms(use_true_random=False))
def test_the_order_of_the_input_does_not_matter(view, random):
    """Groups and members in any order give the same plan."""
    keys = list(view.groups)
    random.shuffle(keys)
    shapes = {}
    for key in keys:
        shape = view.groups[key]
        members = list(shape.members)
        random.shuffle(members)
        shapes[key] = GroupShape(members, shape.draining, shape.slots, shape.kept, shape.placed)
    shuffled = PlannerInput(shapes, view.available, view.settings, view.leaving, view.dead)
    assert plan(shuffled) == plan(view)


@pytest.mark.long
@given(planner_inputs())
def test_loads_are_even_where_nodes_are_shared(view):
    """A completed plan for shared nodes gives no node two places more than another, unless an
    operator placed them.
    """
    *_, (end, _) = follow(view)
    if not end.settings.shared or not end.settings.automatic or not end.available:
        return
    if any(shape.placed for shape in end.groups.values()):
        return
    busy = {node for _, shape in end.open() for node in shape.members}
    lightest = min(map(end.load, end.available))
    assert all(end.load(node) <= lightest + 1 for node in busy)
