"""Groups are placed by machines and zones, and no step lowers the fault tolerance."""

from collections import Counter
from itertools import combinations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flowactor.levels import MACHINES
from flowactor.placement.groups import follow_plan
from flowactor.placement.operations import (
    AddMember,
    AdmitNode,
    ChangeSettings,
    CreateGroup,
    FoundCluster,
    MoveMember,
    PinNode,
    RemoveNode,
    SplitGroup,
)
from flowactor.placement.settings import AUTOMATIC
from flowactor.placement.state import (
    CORE_LABEL,
    MACHINE_LABEL,
    MANAGEMENT_GROUP,
    RETIRED_LABEL,
    ZONE_LABEL,
    Liveness,
    NodeState,
)
from flowactor.placement.terms import MovePhase, Pin
from flowactor.placement.tolerance import tolerance_of
from tests.placement.cluster import Cluster
from tests.placement.world import World


class Machines(World):
    """After every entry and every change of voters, tries all losses on the real voters."""

    def __init__(self, seed=0):
        self.failures, self.survives_zones = 0, False
        super().__init__(seed, lagging=False, level=MACHINES)
        self.request(ChangeSettings((("slots_per_move", 1024),)))

    def add_machine(self, processes=1, zone=""):
        first = self.join(labels=((ZONE_LABEL, zone),) if zone else ())
        self.settle()
        self.add_processes(first, processes - 1)
        return first

    def add_processes(self, machine, count):
        begun = len(self.topology.processes_of(machine))
        for core in range(begun, begun + count):
            self.join(labels=((CORE_LABEL, str(core)), (MACHINE_LABEL, str(machine))))

    def retire_process(self, machine):
        node = self.nodes[self.topology.processes_of(machine)[-1].id]
        node.labels, node.incarnation = (*node.labels, (RETIRED_LABEL, "1")), "retired"

    def remove_machine(self, machine):
        """Four machines tolerate one failure, so a removal may lower the tolerance that far."""
        self.failures = min(self.failures, (len(self.machines) - 2) // 2)
        self.survives_zones = False
        self.is_shrinking = True
        return self.request(RemoveNode(machine))

    is_shrinking = False

    @property
    def machines(self):
        nodes = self.topology.nodes_in_order()
        return [node.id for node in nodes if node.state is NodeState.MEMBER and not node.core]

    def survives(self, lost):
        nodes = self.topology.nodes
        there = {k for k, x in nodes.items() if x.machine not in lost and not x.state.is_gone}
        groups = {MANAGEMENT_GROUP, *self.topology.slots} & self.groups.keys()
        electorates = [self.groups[key].configuration.voters for key in groups]
        return all(2 * len(there.intersection(each)) > len(each) for each in electorates)

    def measure(self):
        present = [node for node in self.topology.nodes.values() if not node.state.is_gone]
        zones = {node.machine: self.topology.zone_of(node.id) for node in present}
        counts = range(len(zones))
        failures = sum(all(map(self.survives, combinations(zones, n + 1))) for n in counts)
        by_zone = ({key for key in zones if zones[key] == zone} for zone in set(zones.values()))
        return failures, all(map(self.survives, by_zone))

    def check_majorities(self):
        if set(self.topology.slots) <= self.groups.keys() - {MANAGEMENT_GROUP}:
            failures, survives_zones = self.measure()
            assert failures >= self.failures
            assert survives_zones >= self.survives_zones
            if not self.is_shrinking:
                self.failures, self.survives_zones = failures, survives_zones

    def change(self, group, membership):
        super().change(group, membership)
        self.check_majorities()

    def rest(self):
        """Settle, and check that the layout is complete and that the cluster states the truth."""
        self.settle()
        self.is_shrinking = False
        self.check_settled()
        topology, before = self.topology, self.truth.digest()
        follow_plan(topology)
        assert self.truth.digest() == before, "the plan is stable"
        stated = tolerance_of(topology)
        assert (stated.failures, bool(stated.zones) and not stated.needed_zones) == self.measure()
        loads = Counter(node for group in topology.groups.values() for node in group.members)
        assert all(loads[key] for key, node in topology.nodes.items() if node.is_available)
        for group in topology.groups.values():
            assert len({topology.nodes[x].machine for x in group.members}) == len(group.members)
        return stated

    def sizes(self):
        return [len(group.members) for group in self.topology.groups_in_order()]


def cluster_of(*processes, zones=""):
    world = Machines()
    for number, count in enumerate(processes):
        world.add_machine(count, zones[number : number + 1])
    world.rest()
    return world


ACTIONS = st.tuples(
    st.sampled_from(["machine", "machine", "process", "retire", "remove", "crash", "rest"]),
    st.integers(0, 100),
    st.integers(1, 3),
)


@pytest.mark.long
@settings(max_examples=40, deadline=None, derandomize=True)
@given(st.lists(ACTIONS, min_size=4, max_size=14), st.sampled_from(["", "ab", "abc", "abcd"]))
def test_the_tolerance_holds_after_every_step(actions, zones):
    """Machines and processes join, leave and crash at any moment. Planning ends, no step lowers the
    tolerance, and the cluster reaches the one that it promises.
    """
    world = Machines(len(actions))
    world.add_machine(zone=zones[:1])
    for action, number, count in actions:
        machines = world.machines
        machine = machines[number % len(machines)]
        if action == "machine" and len(machines) < 7:
            world.add_machine(count, zones and zones[number % len(zones)])
        elif action == "process":
            world.add_processes(machine, count)
        elif action == "retire" and len(world.topology.processes_of(machine)) > 1:
            world.retire_process(machine)
        elif action == "remove" and len(machines) > 1:
            world.settle()
            world.remove_machine(machine)
        elif action == "crash":
            for process in world.topology.processes_of(machine):
                world.crash(process.id)
        elif action == "rest":
            world.rest()
        for _ in range(count):
            world.disturb()
    stated, machines = world.rest(), Counter(map(world.topology.zone_of, world.machines))
    assert stated.failures >= stated.wanted
    if len(machines) < 3 or sum(min(2, count) for count in machines.values()) >= 5:
        assert stated.wanted == min(2, (machines.total() - 1) // 2)
    if len(machines) >= 3 and stated.needed_zones:
        assert stated.failures == 2, "only five replicas may put a majority into one zone"


class Promises(Machines):
    """Holds the cluster to every tolerance that it has stated, even in the middle of a change."""

    def check_majorities(self):
        if set(self.topology.slots) <= self.groups.keys() - {MANAGEMENT_GROUP}:
            stated = tolerance_of(self.topology)
            assert stated.failures >= self.failures
            self.failures = stated.failures
            self.survives_zones |= bool(stated.zones) and not stated.needed_zones
            failures, survives_zones = self.measure()
            assert failures >= self.failures
            assert survives_zones >= self.survives_zones


@pytest.mark.long
@pytest.mark.parametrize("zones", ["aaaaa", "aabc"])
@settings(max_examples=10, deadline=None, derandomize=True)
@given(seed=st.integers(0, 10_000), delay=st.integers(0, 6))
def test_a_stated_tolerance_outlasts_a_split(zones, seed, delay):
    """The last machine raises the tolerance while a new group is still waiting for its slots. The
    groups get their new members in any order.
    """
    world = Promises(seed)
    for zone in zones[:-1]:
        world.add_machine(zone=zone)
    world.request(SplitGroup(1))
    for turn in range(60):
        if turn == delay:
            world.join(labels=((ZONE_LABEL, zones[-1]),))
        for node in world.nodes.values():
            world.run_node(node)
        for group in list(world.groups.values()):
            world.run_leader(group, chance=0.5 if group.id in {0, *world.topology.slots} else 0.2)
        world.deliver()
    world.rest()
    assert world.failures == 2 or world.survives_zones


@pytest.mark.long
@pytest.mark.parametrize(
    ("processes", "sizes", "failures"),
    [
        ((3,), [1, 1, 1], 0),
        ((2, 2), [2, 2], 0),
        ((3, 1, 1), [3, 3, 3], 1),
        ((1, 1, 1, 1), [3, 3], 1),
        ((1,) * 6, [5, 5], 2),
        ((4, 4, 4), [3] * 4, 1),
    ],
)
def test_there_are_just_enough_groups_for_all_processes(processes, sizes, failures):
    """The sixth machine keeps the tolerance of five, and unequal machines get a stable layout."""
    world = cluster_of(*processes)
    assert (world.sizes(), world.rest().failures) == (sizes, failures)


@pytest.mark.long
def test_a_lopsided_cluster_keeps_its_zones_until_an_operator_decides():
    """Five replicas would put a majority into zone a. The setting asks for them anyway."""
    world = cluster_of(1, 1, 1, 1, 1, zones="abcaa")
    assert (world.rest().failures, world.rest().needed_zones) == (1, ())
    world.survives_zones = False
    world.is_shrinking = True
    world.request(ChangeSettings((("failures", 2),)))
    assert (world.rest().failures, world.rest().needed_zones) == (2, ("a",))


@pytest.mark.long
def test_the_setting_changes_the_tolerance_in_both_directions():
    """Fewer replicas make room for more groups."""
    world = cluster_of(1, 1, 1, 1, 1, 1, 1)
    for value, size in ((3, 7), (1, 3), (AUTOMATIC, 5)):
        world.failures, world.is_shrinking = min(world.failures, size // 2), True
        world.request(ChangeSettings((("failures", value),)))
        assert world.rest().failures == size // 2
        assert set(world.sizes()) == {size}


@pytest.mark.long
def test_retired_processes_leave_and_their_groups_are_merged():
    """A single machine goes from three processes to one."""
    world = cluster_of(3)
    for _ in range(2):
        world.retire_process(1)
        world.rest()
    assert world.sizes() == [1]
    assert [node.state for node in world.topology.nodes_in_order()[1:]] == [NodeState.LEFT] * 2


@pytest.mark.long
def test_a_machine_is_removed_as_a_whole():
    """Naming any process removes them all, whether the machine runs or not."""
    world = cluster_of(2, 2, 2, 2)
    world.remove_machine(4)
    world.rest()
    assert [world.topology.nodes[node].state for node in (3, 4)] == [NodeState.LEFT] * 2
    world.wipe(7)
    world.wipe(8)
    world.settle()
    world.remove_machine(7)
    assert [world.topology.nodes[node].state for node in (7, 8)] == [NodeState.REMOVED] * 2


def test_a_sole_replica_is_never_replaced():
    """Its process will be restarted, and nothing else has its data."""
    world = cluster_of(2)
    world.request(ChangeSettings((("replace_after_seconds", 1),)))
    world.wipe(2)
    for _ in range(3):
        world.settle()
        world.request(ChangeSettings(()))
    assert world.topology.nodes[2].liveness is Liveness.DEAD
    assert [group.members for group in world.topology.groups_in_order()] == [(1,), (2,)]


@pytest.mark.long
def test_an_operator_cannot_give_a_machine_two_votes():
    """The refusals name the machine. A split keeps the number of replicas."""
    world = cluster_of(2, 1, 1)
    group = next(key for key, each in world.topology.groups.items() if 1 in each.members)
    for body in (CreateGroup((1, 2, 3)), AddMember(group, 2), PinNode(2, Pin.VOTER)):
        assert "machine" in world.request(body).message
    world.request(SplitGroup(1))
    world.rest()
    assert world.sizes() == [3, 3, 3]


def upgraded(nodes, **chosen):
    cluster = Cluster(**chosen)
    cluster.join(nodes)
    cluster.follow_steps()
    before = cluster.members(), cluster.topology.last_move
    for node in range(1, nodes + 1):
        cluster.announce(node, feature_level=MACHINES)
    assert (cluster.members(), cluster.topology.last_move) == before
    return cluster


@pytest.mark.parametrize("nodes", [1, 2, 3, 4, 5, 7])
def test_an_upgrade_moves_nothing(nodes):
    """It pins the tolerance only if that is lower than the default, so small clusters can grow."""
    cluster = upgraded(nodes)
    assert cluster.topology.settings.failures == (1 if nodes >= 5 else AUTOMATIC)
    cluster.check()


def test_slots_do_not_reach_a_group_that_was_split_off_too_early():
    """A new cluster has the rules of level 1 until all founders have announced themselves."""
    cluster = Cluster()
    cluster.apply(FoundCluster(tuple((n, f"disk {n}", f"host {n}") for n in range(1, 6))))
    cluster.report(1)
    cluster.request(SplitGroup(1))
    cluster.report(2)
    assert [move.can_abort for move in cluster.topology.moves.values()] == [True]
    for node in range(1, 6):
        cluster.announce(node, feature_level=MACHINES)
    assert [move.phase for move in cluster.topology.moves.values()] == [MovePhase.THAW]


def test_a_machine_without_a_zone_is_no_zone_of_its_own():
    """It may stand in one of the others."""
    world = Machines()
    for zone in ("a", "b", ""):
        world.add_machine(zone=zone)
    assert tolerance_of(world.topology).needed_zones == ("",)


def test_released_sizes_keep_working():
    """With its own sizes, a cluster gives each new node a group without other replicas."""
    sizes = {"group_size_min": 1, "group_size_target": 1, "group_size_max": 2, "split_size": 1}
    cluster = upgraded(2, drain_threshold_thousandths=1000, **sizes)
    cluster.announce(cluster.request(AdmitNode("new", "new", MACHINES)).node)
    assert cluster.members() == {1: [1], 2: [2], 3: [3]}


def test_the_setting_does_not_exist_below_its_level():
    """Older nodes could not read its row, and must give the same answer."""
    cluster = Cluster()
    cluster.join()
    assert "no setting" in cluster.request(ChangeSettings((("failures", 1),))).message
    cluster.flush()
    assert "failures" not in dict(cluster.rows.scan("settings"))


def test_a_process_has_few_partners():
    """It exchanges the marks of data directories only with its machine and its fellow voters."""
    topology = cluster_of(2, 2, 2).topology
    assert [group.members for group in topology.groups_in_order()] == [(1, 4, 6), (2, 3, 5)]
    assert topology.partners_of(4) == {1, 3, 4, 6}


def test_a_further_process_does_not_evict_another_machine():
    """The next port may be the address of a node that is only being restarted."""
    world = cluster_of(1, 1, 1)
    world.wipe(2)
    world.settle()
    labels = ((CORE_LABEL, "1"), (MACHINE_LABEL, "1"))
    refusal = world.request(AdmitNode("new", world.topology.nodes[2].address, MACHINES, labels))
    assert "--cores" in refusal.message
    assert world.topology.nodes[2].state is NodeState.MEMBER


def test_a_lost_process_is_removed_without_its_machine():
    """Nothing else would get rid of it after ``--cores`` was lowered."""
    world = cluster_of(2, 1, 1)
    world.wipe(2)
    world.settle()
    world.remove_machine(2)
    world.rest()
    assert (world.topology.nodes[2].state, world.machines) == (NodeState.REMOVED, [1, 3, 4])


def test_a_dead_zone_is_replaced_by_the_others():
    """Its voter protects against nothing while it is dead."""
    world = cluster_of(1, 1, 1, 1, zones="abca")
    world.survives_zones, world.is_shrinking = False, True
    world.request(ChangeSettings((("replace_after_seconds", 1),)))
    world.wipe(3)
    for _ in range(3):
        world.settle()
        world.request(ChangeSettings(()))
    assert {group.members for group in world.topology.groups.values()} == {(1, 2, 4)}
    assert world.groups[MANAGEMENT_GROUP].configuration.voters == (1, 2, 4)


@pytest.mark.parametrize("failures", [AUTOMATIC, 2])
def test_other_sizes_do_not_lower_the_tolerance(failures):
    """Only ``group_size_target`` says how many replicas an operator wants."""
    cluster = upgraded(1)
    for node in range(2, 7):
        cluster.announce(cluster.request(AdmitNode(f"{node}", f"{node}", MACHINES)).node)
    cluster.request(ChangeSettings((("failures", failures),)))
    cluster.request(ChangeSettings((("group_size_max", 7),)))
    assert {len(members) for members in cluster.members().values()} == {5}


def test_a_node_is_not_removed_while_an_unreported_change_may_need_it():
    """The group may be stuck in a joint configuration with nodes 4 and 5, although its plan has
    returned to the reported voters.
    """
    cluster = upgraded(1)
    for node in range(2, 6):
        cluster.announce(cluster.request(AdmitNode(f"{node}", f"{node}", MACHINES)).node)
        if node == 3:
            cluster.request(ChangeSettings((("automatic", 0),)))
    cluster.follow_steps()
    for old, new in ((2, 4), (3, 5), (4, 2), (5, 3)):
        cluster.request(MoveMember(1, old, new))
    cluster.declare(4, alive=False)
    cluster.declare(5, alive=False)
    assert "would be lost" in cluster.request(RemoveNode(4)).message
