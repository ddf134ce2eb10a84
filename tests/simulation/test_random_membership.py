"""Random cluster changes: valid, reproducible, and of every kind."""

from collections import Counter
from itertools import pairwise
from random import Random
from typing import get_args

import pytest

from flowactor.limits import OWNER_LEASE_SECONDS
from flowactor.raft import Configuration
from flowactor.simulation.changes import Join, Remove, Reshape, check_changes, kind_of_change
from flowactor.simulation.core.cluster import next_shape
from flowactor.simulation.faults import Crash
from flowactor.simulation.orders import Order
from flowactor.simulation.scenario import Depth
from simulations.membership import (
    MembershipPlan,
    draw_absences,
    draw_changes,
    draw_faults_of_changes,
    draw_membership,
    draw_orders,
    draw_shapes,
)
from simulations.split_membership import NODES, draw_split_membership
from simulations.swarm import draw_at, draw_changing

CRASHES = tuple(Crash(node, 1.0 + node, 1.5 + node) for node in (1, 2, 3))


def drawn(seed, faults=CRASHES, seconds=6.0):
    rng = Random(seed)
    lineup = draw_membership(rng)
    return lineup, draw_changes(rng, lineup, faults[: lineup.machines], seconds)


@pytest.mark.long
def test_changes_can_be_played():
    """Drawn changes fit the faults, begin in time, and include every joining machine."""
    for seed in range(300):
        lineup, changes = drawn(seed)
        check_changes(changes, CRASHES[: lineup.machines], lineup.nodes)
        assert sum(isinstance(change, Join) for change in changes) == lineup.joining
        assert all(0 <= change.at <= 6.0 for change in changes)
        assert list(changes) == sorted(changes, key=lambda change: change.at)


def test_every_kind_is_drawn():
    """Every kind of change occurs, and some changes are simultaneous."""
    kinds, at_once = Counter(), 0
    for seed in range(100):
        _, changes = drawn(seed)
        kinds.update(map(kind_of_change, changes))
        times = Counter(change.at for change in changes)
        at_once += max(times.values(), default=0) > 1
    assert set(kinds) == {"join", "remove", "restart", "replace"}
    assert min(kinds.values()) > 20
    assert at_once > 20


def test_the_same_seed_draws_the_same():
    """Equal seeds give equal changes, and different seeds different ones."""
    assert drawn(7) == drawn(7)
    assert len({drawn(seed)[1] for seed in range(20)}) > 15


def test_nobody_replaces_the_only_disks():
    """In a cluster of two, no disk is replaced, because the other node alone has no majority."""
    for seed in range(200):
        changes = draw_changes(Random(seed), MembershipPlan(2, 0), (), 5.0)
        assert "replace" not in set(map(kind_of_change, changes))


@pytest.mark.long
def test_the_swarm_changes_clusters_as_each_depth_can():
    """At node depth half or more of the runs change the cluster, most of them also groups and
    slots. At core depth a fourth changes the voters, and nothing else.
    """
    seeds = range(80)
    at_core = [draw_at(Depth.CORE)(seed).changes for seed in seeds]
    assert 10 <= sum(map(bool, at_core)) <= 35
    assert {type(change) for changes in at_core for change in changes} == {Reshape}
    at_node = [draw_at(Depth.NODE)(seed).changes for seed in seeds]
    assert 25 <= sum(map(bool, at_node)) <= 65
    drawn = [draw_changing(seed).changes for seed in seeds]  # some workloads add their own orders
    assert 15 <= sum(any(isinstance(change, Order) for change in one) for one in drawn) <= 40


def test_every_order_is_drawn():
    """Every kind of order occurs, and all fit into the available time."""
    kinds = Counter()
    for seed in range(200):
        rng = Random(seed)
        orders = draw_orders(rng, draw_membership(rng), 6.0)
        kinds.update(map(kind_of_change, orders))
        assert all(0 <= order.at <= 6.0 for order in orders)
        assert list(orders) == sorted(orders, key=lambda order: order.at)
    assert set(kinds) == {kind.__name__.lower() for kind in get_args(Order)}
    assert min(kinds.values()) > 10


def drawn_crashes(draw):
    """For 100 seeds, the changes and the crashes drawn by ``draw``."""
    lineup, faults = MembershipPlan(3, 2), (Crash(1, 2.0, 3.0),)
    for seed in range(100):
        rng = Random(seed)
        changes = draw_changes(rng, lineup, faults, 8.0)
        crashes = draw(rng, lineup, changes, faults, 8.0)
        check_changes(changes, (*faults, *crashes), lineup.nodes)
        yield changes, crashes


def begun(changes, crash, *kinds):
    """When the crashing machine was told to make one of these changes."""
    return [c.at for c in changes if isinstance(c, kinds) and c.node == crash.node]


def test_blows_fall_on_those_who_come_and_go():
    """The extra crashes hit machines that are just joining or leaving, and not down otherwise."""
    found = []
    for changes, blows in drawn_crashes(draw_faults_of_changes):
        for blow in blows:
            assert any(0 < blow.at - at < 0.7 for at in begun(changes, blow, Join, Remove))
        found.append(bool(blows))
    assert 50 < sum(found) < 100


def test_absences_are_those_of_who_is_taken_out():
    """Machines are silent for a lease before their removal, and come back after it."""
    found = []
    for changes, absences in drawn_crashes(draw_absences):
        for absence in absences:
            removed = begun(changes, absence, Remove)
            assert any(absence.at + OWNER_LEASE_SECONDS < at for at in removed)
            assert absence.until is None or any(at < absence.until for at in removed)
        found.append(bool(absences))
    assert 10 < sum(found) < 100


def test_quarrels_are_about_everybody():
    """Split-membership schedules are valid, and each node gets each part in some of them."""
    quarrels = [draw_split_membership(Random(seed)) for seed in range(100)]
    for quarrel in quarrels:
        check_changes(quarrel.shapes, quarrel.faults, NODES)
        assert max(act.at for act in quarrel.acts) <= quarrel.seconds
    assert {quarrel.faults[0].node for quarrel in quarrels} == {1, 2, 3, 4}
    assert {quarrel.faults[4].node for quarrel in quarrels} == {1, 2, 3, 4}
    assert len({quarrel.shapes[0].voters for quarrel in quarrels}) == NODES


def test_shapes_follow_each_other():
    """Voter changes do not overlap. Each has a voter; some take one step, others several."""
    for seed in range(100):
        shapes = draw_shapes(Random(seed), 4, 6.0)
        check_changes(shapes, (), 4)
        assert shapes
        assert all(one.until <= other.at for one, other in pairwise(shapes))
    assert {shape.at_once for shape in shapes} == {True, False}
    drawn = [shape.alone for seed in range(100) for shape in draw_shapes(Random(seed), 4, 6.0)]
    assert 1 / 20 < sum(drawn) / len(drawn) < 1 / 3


def test_who_comes_back_learns_first():
    """A new member is a learner before it votes. A removed voter becomes a learner, or with
    ``alone`` no member. In the end the group has the wanted voters.
    """
    for wish in (Reshape((1, 4), 1.0, alone=True), Reshape((1, 4), 1.0, at_once=True)):
        present, steps = Configuration((2, 3), (1,)), []
        while (wanted := next_shape(wish, present, (1, 2, 3, 4))) is not None:
            assert set(wanted.voters) <= set(present.members)
            present, steps = wanted, [*steps, wanted]
        assert present == Configuration((1, 4), () if wish.alone else (2, 3))
        assert len(steps) == (2 if wish.at_once else 5)
