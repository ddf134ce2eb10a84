"""The management group of an old or large cluster: departed nodes, new machines and sized moves."""

import sys
from itertools import permutations

import pytest

from flowactor.levels import NEW_MACHINES_WAIT
from flowactor.limits import LEVEL
from flowactor.machine.replies import Done
from flowactor.placement.machine import DEPARTED_IN_MEMORY_MAX, ManagementMachine
from flowactor.placement.operations import (
    AbortMove,
    AdmitNode,
    AdvanceMove,
    ChangeSettings,
    MoveSlots,
    RemoveNode,
    SizeMove,
)
from flowactor.placement.slots import has_its_turn, slots_to_move
from flowactor.placement.state import CORE_LABEL, MACHINE_LABEL, MANAGEMENT_GROUP, NodeState
from flowactor.placement.terms import MovePhase
from tests.placement.cluster import SECOND, Cluster

WAIT_SECONDS = 600


class Machines(Cluster):
    """A cluster whose groups follow the plan at once, and whose machines no longer wait."""

    def __init__(self, *cores, level=LEVEL, **settings):
        super().__init__(slots_per_move=1024, **settings)
        self.level = level
        for count in cores:
            self.add_machine(count)
        self.wait(WAIT_SECONDS)

    def add_process(self, labels=()):
        name = f"disk {self.topology.last_node + 1}"
        node = self.request(AdmitNode(name, f"host of {name}", self.level, labels)).node
        self.announce(node)
        return node

    def add_core(self, machine):
        core = len(self.topology.processes_of(machine))
        self.add_process(((CORE_LABEL, str(core)), (MACHINE_LABEL, str(machine))))

    def add_machine(self, cores=1):
        machine = self.add_process()
        for _ in range(1, cores):
            self.add_core(machine)
        self.settle()
        return machine

    def remove_machine(self, machine):
        self.request(RemoveNode(machine))
        self.settle()
        assert self.topology.nodes[machine].state is NodeState.LEFT

    def settle(self):
        voters = tuple(node.id for node in self.topology.nodes_in_order() if node.voter)
        self.report(MANAGEMENT_GROUP, voters=voters)
        self.follow_steps()

    def wait(self, seconds):
        self.apply(at=self.machine.clock_ns / SECOND + seconds)
        self.follow_steps()


@pytest.mark.long
@pytest.mark.parametrize(("machines", "cores"), [(1, 2), (2, 1), (3, 1), (3, 2), (5, 1), (7, 2)])
def test_replacing_a_machine_moves_no_slot(machines, cores):
    """Adding the new machine first creates no group, neither then nor after its wait."""
    cluster = Machines(*[cores] * machines)
    before = cluster.topology.last_move, cluster.topology.last_group
    cluster.add_machine(cores)
    cluster.wait(WAIT_SECONDS - 1)
    cluster.remove_machine(1)
    cluster.wait(WAIT_SECONDS)
    assert (cluster.topology.last_move, cluster.topology.last_group) == before


@pytest.mark.parametrize("settings", [{}, {"group_size_max": 7}], ids=["layout", "older planner"])
def test_a_machine_that_stays_gets_its_group_after_the_wait(settings):
    """The group's timer ends the wait, without any other operation."""
    cluster = Machines(1, 1, 1, **settings)
    cluster.add_machine()
    assert len(cluster.topology.groups) == 1
    assert cluster.machine.next_due_ns == cluster.machine.clock_ns + WAIT_SECONDS * SECOND
    cluster.wait(WAIT_SECONDS)
    assert cluster.counts() == {1: 512, 2: 512}


def test_an_operator_can_end_the_wait():
    """The setting also applies to machines that are already waiting."""
    cluster = Machines(1, 1, 1)
    cluster.add_machine()
    cluster.request(ChangeSettings((("new_group_after_seconds", 0),)))
    assert len(cluster.topology.groups) == 2


def test_more_cores_do_not_wait():
    """That holds even for a machine that has only just replaced another."""
    cluster = Machines(1, 1, 1)
    new = cluster.add_machine()
    cluster.remove_machine(1)
    cluster.add_core(new)
    assert len(cluster.topology.groups) == 2


@pytest.mark.parametrize("order", list(permutations((1, 2, 3))))
def test_a_larger_machine_gets_its_missing_groups_at_once(order):
    """Its processes can announce themselves in any order, and each needs a different group."""
    cluster = Machines(1, 1, 1)
    machine = cluster.add_machine()
    for core in order:
        cluster.add_process(((CORE_LABEL, str(core)), (MACHINE_LABEL, str(machine))))
        cluster.settle()
    assert len(cluster.topology.groups) == 4


def test_older_levels_keep_their_rules():
    """A new machine gets its group at once, moves have no size, and the setting is unknown."""
    cluster = Machines(1, 1, 1, level=NEW_MACHINES_WAIT - 1)
    cluster.add_process()
    cluster.report(2)
    assert [move.phase for move in cluster.topology.moves.values()] == [MovePhase.FREEZE]
    assert cluster.request(ChangeSettings((("new_group_after_seconds", 0),))).code == "InvalidInput"
    cluster.flush()
    assert not cluster.rows.scan("newcomers")
    assert not cluster.rows.scan("settings", ("new_group_after_seconds",))


@pytest.fixture
def moving():
    """A cluster in which an operator has asked to move ten slots, and the id of that move."""
    cluster = Machines(2)
    cluster.request(ChangeSettings((("balanced", 0),)))
    cluster.request(MoveSlots(cluster.topology.slots_of(1)[:10], 2))
    return cluster, cluster.topology.last_move


def test_a_move_is_cut_into_the_pieces_that_its_source_can_freeze(moving):
    """The pieces take turns until all slots have arrived. A repeated size changes nothing."""
    cluster, first = moving
    topology = cluster.topology
    cluster.apply(SizeMove(first, 3), SizeMove(first, 1))
    now, later = topology.moves_in_order()
    assert (len(now.slots), len(later.slots), slots_to_move(topology)) == (3, 7, 10)
    while first in topology.moves:
        assert not has_its_turn(topology, later)
        cluster.apply(AdvanceMove(first, topology.moves[first].phase))
    assert has_its_turn(topology, later)
    assert slots_to_move(topology) == 7
    cluster.follow_steps()
    assert cluster.counts() == {1: 502, 2: 522}


def test_an_abort_also_ends_the_later_pieces(moving):
    """The operator has asked for one move, and so aborts one."""
    cluster, first = moving
    cluster.apply(SizeMove(first, 3))
    cluster.request(AbortMove(first))
    cluster.follow_steps()
    assert cluster.counts() == {1: 512, 2: 512}


@pytest.mark.long
def test_departed_nodes_leave_memory_and_stay_known():
    """Old disks are still refused, and replicas that archive at different times stay equal."""
    cluster = Cluster()
    cluster.join(3)
    cluster.follow_steps()
    origin = cluster.topology.origin
    machine, rows = cluster.machine, cluster.rows
    for _ in range(3 * DEPARTED_IN_MEMORY_MAX):
        node = cluster.admit().node
        cluster.request(RemoveNode(node))
        cluster.flush()
    for each in (machine, ManagementMachine(rows)):
        assert len(each.topology.nodes) <= 4 + DEPARTED_IN_MEMORY_MAX
        assert each.topology.origin == origin
        assert all(map(each.topology.has_departed, range(4, node + 1)))
        assert not each.topology.has_departed(node + 1)
    loaded = ManagementMachine(rows).topology.nodes
    assert sys.getsizeof(loaded) < sys.getsizeof(dict.fromkeys(range(node)))
    assert "was node 4, which is left for good" in cluster.admit("disk 4").message
    assert cluster.request(RemoveNode(4)) == Done(changed=False)
    cluster.check()
