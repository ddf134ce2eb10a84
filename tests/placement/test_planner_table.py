"""Cases of the planner, for target 3, minimum 2, maximum 6, split 3 and drain threshold 0.5."""

import pytest

from flowactor.placement.planner import (
    AddReplica,
    CreateReplicas,
    DestroyGroup,
    DrainSlots,
    GroupShape,
    PlannerInput,
    RemoveReplica,
    assign,
    consolidate,
    plan,
    rebalance,
    split,
)
from flowactor.placement.settings import Settings

ALONE = Settings(shared=False)
"""Each node serves in one group. Then the plan starts with the step in the table, in each case."""


def groups(*members, draining=()):
    return {
        key: GroupShape(nodes, draining=key in draining) for key, nodes in enumerate(members, 1)
    }


SIX = [1, 2, 3, 4, 5, 6]
ASSIGNMENTS = [
    (groups(), 1, [CreateReplicas((1,))]),
    (groups([1], [2, 3]), 4, [AddReplica(1, 4)]),
    (groups([1, 2, 3], [4, 5, 6]), 7, [CreateReplicas((7,))]),
    (groups([1], [2, 3, 4], draining=(1,)), 5, [CreateReplicas((5,))]),
]
STEPS = [
    (split, groups(SIX), [CreateReplicas((1, 2, 3)), RemoveReplica(1, (1, 2, 3))]),
    (split, groups([1, 2, 3, 4, 5]), []),
    (
        split,
        groups(SIX, [7, 8, 9, 10, 11, 12]),
        [
            CreateReplicas((1, 2, 3)),
            RemoveReplica(1, (1, 2, 3)),
            CreateReplicas((7, 8, 9)),
            RemoveReplica(2, (7, 8, 9)),
        ],
    ),
    (split, groups(SIX, draining=(1,)), []),
    (split, groups([6, 2, 4, 1, 5, 3]), [CreateReplicas((1, 2, 3)), RemoveReplica(1, (1, 2, 3))]),
    (rebalance, groups([1], [2, 3, 4, 5]), [AddReplica(1, 2)]),
    (rebalance, groups([1, 2], [3, 4]), []),
    (rebalance, groups([1], [2, 3, 4], [5, 6, 7, 8]), [AddReplica(1, 5)]),
    (consolidate, groups([], draining=(1,)), [DestroyGroup(1)]),
    (consolidate, groups([1], [2], [3, 4]), [DrainSlots(1)]),
    (consolidate, groups([1, 2, 3], [4, 5, 6]), []),
    (consolidate, groups(), []),
]


def all_members(shapes):
    return frozenset(node for shape in shapes.values() for node in shape.members)


@pytest.mark.parametrize("settings", [Settings(), ALONE], ids=["shared", "alone"])
@pytest.mark.parametrize(("shapes", "node", "expected"), ASSIGNMENTS)
def test_a_new_node_gets_its_place(shapes, node, expected, settings):
    """A new node joins the smallest group below the target, else a new group, and never a draining
    one.
    """
    planner_input = PlannerInput(shapes, all_members(shapes) | {node}, settings)
    assert list(assign(planner_input, node)) == expected
    assert list(plan(planner_input)) == expected


@pytest.mark.parametrize(("step", "shapes", "expected"), STEPS)
def test_a_step_does_as_the_table_says(step, shapes, expected):
    """Split, rebalance and consolidate return exactly the actions in the table."""
    assert list(step(PlannerInput(shapes, all_members(shapes)))) == expected


@pytest.mark.parametrize(
    ("shapes", "expected"),
    [
        (shapes, expected)
        for _, shapes, expected in STEPS
        if not shapes.get(1, GroupShape(())).draining
    ],
)
def test_the_plan_begins_as_the_table_says(shapes, expected):
    """Where each node serves in one group, the plan starts with the step in the table."""
    assert list(plan(PlannerInput(shapes, all_members(shapes), ALONE))) == expected


def test_the_minimum_count_of_groups_is_kept():
    """Groups [1] and [2, 3] are too many for their nodes, but the minimum count is two."""
    shapes = groups([1], [2, 3])
    planner_input = PlannerInput(shapes, all_members(shapes), Settings(group_count_min=2))
    assert consolidate(planner_input) == ()
    assert consolidate(PlannerInput(shapes, all_members(shapes))) == (DrainSlots(1),)
