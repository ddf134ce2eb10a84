"""A model of a cluster: nodes and groups that follow the reconciler, lose messages, and crash.

Each node has its own, lagging management state. A group works while a majority of its voters runs
with a replica. The groups' part in moves is a small second implementation of the execution
machine's. The model asserts the safety rules at the moment of each violation.
"""

from random import Random

from attrs import Factory, define

from flowactor.codec import records
from flowactor.levels import MACHINES
from flowactor.limits import SLOTS
from flowactor.machine import MigrationPhase
from flowactor.machine.entries import decode_batch, encode_batch
from flowactor.machine.migration.operations import (
    ActivateSlots,
    ExpectSlots,
    ForgetSlots,
    FreezeSlots,
    ReleaseMove,
)
from flowactor.machine.operations import OpenSession
from flowactor.placement.machine import ManagementMachine
from flowactor.placement.operations import AdmitNode, AnnounceMember, ManagementRequest
from flowactor.placement.reconciler import (
    AdvanceMigration,
    ChangeMembership,
    CloseReplica,
    HandOverLeadership,
    LocalGroup,
    OpenReplica,
    ProposeOperation,
    steps_for_group_leader,
    steps_for_management_leader,
    steps_for_node,
)
from flowactor.placement.slots import ready_groups
from flowactor.placement.state import MANAGEMENT_GROUP, GroupMembers
from flowactor.placement.voter_selection import desired_management_configuration
from tests.placement.cluster import Rows, check

SECOND = 1_000_000_000
ROUNDS_MAX = 3000


@define
class ToyGroup:
    """A group with its log. ``served`` maps slots to their contents."""

    id: int
    configuration: GroupMembers
    term: int = 1
    index: int = 1
    configuration_index: int = 0
    leader: int = 0
    served: dict = Factory(dict)
    frozen: dict = Factory(dict)
    coming: dict = Factory(dict)
    forgetting: set = Factory(set)
    last_moves: list = Factory(lambda: [0] * SLOTS)

    def stage(self, move):
        if move.id in self.frozen:
            return MigrationPhase.LEAVING
        if move.id in self.coming:
            return (
                MigrationPhase.ARRIVED
                if self.coming[move.id] is not None
                else MigrationPhase.ARRIVING
            )
        if move.id in self.forgetting:
            return MigrationPhase.FORGETTING
        return (
            MigrationPhase.OVER
            if self.last_moves[move.slots[0]] >= move.id
            else MigrationPhase.NONE
        )

    def mark(self, move):
        for slot in move.slots:
            self.last_moves[slot] = move.id


@define
class ToyNode:
    """A node whose ``view`` has applied the management log up to ``applied``."""

    id: int
    disk: str
    view: ManagementMachine
    applied: int = 0
    up: bool = True
    replicas: set = Factory(set)
    founded: set = Factory(set)
    labels: tuple = ()
    incarnation: str = "first"


class World:
    """The model.

    Args:
        lagging: nodes have their own management state; otherwise all share that of the log.
        level: the level that nodes announce.
    """

    def __init__(self, seed=0, *, lagging=True, level=1):
        self.level = level
        self.random = Random(seed)
        self.lagging = lagging
        self.log = []
        self.truth = ManagementMachine(Rows())
        self.nodes = {}
        self.groups = {}
        self.queue = []
        self.sequence = 0
        self.written = dict.fromkeys(range(SLOTS), 0)
        self.down_for_good = set()
        self.append(OpenSession("s"))

    @property
    def topology(self):
        return self.truth.topology

    # -- the management log -----------------------------------------------------------------------

    def append(self, *operations):
        management = self.groups.get(MANAGEMENT_GROUP)
        term = management.term if management else 1
        encoded = [records.encode(operation) for operation in operations]
        batch = decode_batch(encode_batch(len(self.log) * SECOND, encoded))
        self.log.append((term, batch))
        applied = self.truth.apply(len(self.log), term, batch)
        check(self.topology)
        self.check_majorities()
        return applied

    def check_majorities(self):
        """No node was removed that a group with slots needs for a majority."""
        topology = self.topology
        for key in {MANAGEMENT_GROUP, *topology.slots} & self.groups.keys():
            voters = self.groups[key].configuration.voters
            there = [node for node in voters if not topology.nodes[node].state.is_gone]
            assert 2 * len(there) > len(voters), f"group {key} will never have a majority again"

    def request(self, body):
        self.sequence += 1
        request = ManagementRequest("s", self.sequence, self.sequence, body)
        return self.append(request).replies[0][2]

    def catch_up(self, node, count=None):
        if not self.lagging:
            return
        until = len(self.log) if count is None else min(len(self.log), node.applied + count)
        for term, batch in self.log[node.applied : until]:
            node.applied += 1
            if isinstance(batch, GroupMembers):
                node.view.configured(node.applied, batch.voters)
            else:
                node.view.apply(node.applied, term, batch)

    def join(self, disk=None, labels=()):
        """Admit a node. The first one creates the management group."""
        disk = disk or f"disk {len(self.nodes) + 1}"
        node = self.request(AdmitNode(disk, f"host of {disk}", self.level, labels)).node
        view = ManagementMachine(Rows()) if self.lagging else self.truth
        self.nodes[node] = ToyNode(node, disk, view, replicas={MANAGEMENT_GROUP}, labels=labels)
        if MANAGEMENT_GROUP not in self.groups:
            self.groups[MANAGEMENT_GROUP] = ToyGroup(MANAGEMENT_GROUP, GroupMembers((node,)))
        return node

    # -- faults -----------------------------------------------------------------------------------

    def crash(self, node):
        self.nodes[node].up = False

    def restart(self, node):
        if node not in self.down_for_good:
            self.nodes[node].up = True

    def wipe(self, node):
        """Stop the node and erase its disk."""
        self.crash(node)
        self.down_for_good.add(node)
        self.nodes[node].replicas.clear()

    # -- groups -----------------------------------------------------------------------------------

    def has_replica(self, node, group):
        known = self.nodes.get(node)
        return known is not None and known.up and group in known.replicas

    def working(self, group):
        """Return the running members if they form a majority."""
        voters = group.configuration.voters
        alive = [node for node in voters if self.has_replica(node, group.id)]
        return alive if 2 * len(alive) > len(voters) else []

    def elect(self, group):
        """Give the group a leader. Elect a new one if the last cannot go on, and sometimes
        anyway.
        """
        alive = self.working(group)
        if alive and group.leader not in alive:
            group.leader = self.random.choice(alive)
            group.term += 1
        if not alive:
            group.leader = 0
        return group.leader

    def local(self, group, view):
        inside = group.configuration.members
        caught_up = {node for node in inside if self.has_replica(node, group.id)}
        near = {node for node, known in self.nodes.items() if known.up and node not in inside}
        return LocalGroup(
            group.leader,
            group.id,
            group.term,
            group.index,
            group.configuration,
            group.configuration_index,
            reachable=frozenset(near | caught_up),
            caught_up=frozenset(caught_up),
            stages={move.id: group.stage(move) for move in view.moves_of(group.id)},
        )

    # -- doing ------------------------------------------------------------------------------------

    def run_node(self, node, chance=1.0):
        """One node carries out all or some of its next steps."""
        topology = node.view.topology
        own = topology.nodes.get(node.id)
        if own is None or own.state.is_gone:
            return
        following = node.id in self.groups[MANAGEMENT_GROUP].configuration.members
        if following and own.incarnation != node.incarnation:
            announced = (node.id, node.disk, own.announcements, node.incarnation, own.address)
            self.propose(AnnounceMember(*announced, self.level, node.labels), chance)
        replicas = frozenset(node.replicas - {MANAGEMENT_GROUP})

        def configured(key):
            group = self.groups.get(key)
            if group is None or node.id not in group.configuration.members:
                return (0, 0)
            return (group.term, group.configuration_index)

        for step in steps_for_node(topology, node.id, replicas, configured):
            if self.random.random() < chance:
                self.do_for_node(node, step)

    def do_for_node(self, node, step):
        if isinstance(step, OpenReplica):
            group = self.groups.get(step.group)
            if group is None and step.as_founder:
                served = dict.fromkeys(range(SLOTS), 0) if step.all_slots else {}
                group = ToyGroup(step.group, GroupMembers(step.founders), served=served)
                self.groups[step.group] = group
            if step.as_founder:
                assert step.group not in node.founded, "nobody founds the same group twice"
                node.founded.add(step.group)
            node.replicas.add(step.group)
        else:
            assert isinstance(step, CloseReplica)
            group = self.groups.get(step.group)
            ended = self.topology.has_ended(step.group)
            assert ended or group is None or node.id not in group.configuration.voters
            node.replicas.discard(step.group)

    def run_leader(self, group, chance=1.0):
        """The leader of a group carries out all or some of its next steps."""
        leader = self.elect(group)
        if not leader:
            return
        view = self.nodes[leader].view.topology
        local = self.local(group, view)
        if group.id == MANAGEMENT_GROUP:
            silent = frozenset(node for node, known in self.nodes.items() if not known.up)
            steps = steps_for_management_leader(view, local, silent)
        else:
            steps = steps_for_group_leader(view, local)
        for step in steps:
            if self.random.random() < chance:
                self.do_for_group(group, step, chance)

    def do_for_group(self, group, step, chance):
        match step:
            case ChangeMembership(membership=membership):
                self.change(group, membership)
            case HandOverLeadership(to=to):
                assert to in group.configuration.voters
                group.leader = to
                group.term += 1
            case AdvanceMigration(move=move, operation=operation):
                group.index += 1
                self.do_move(group, move, operation)
            case ProposeOperation(operation=operation):
                self.propose(operation, chance)

    def change(self, group, membership):
        before = group.configuration
        voters = set(before.voters) ^ set(membership.voters)
        changed = voters | (set(before.members) ^ set(membership.members))
        assert len(changed) == 1 or self.topology.feature_level >= MACHINES, "one node at a time"
        group.index += 1
        group.configuration = membership
        group.configuration_index = group.index
        if group.id == MANAGEMENT_GROUP:
            self.log.append((group.term, membership))
            self.truth.configured(len(self.log), membership.voters)
        assert self.working(group), "a change keeps a quorum of live nodes"
        for node in set(membership.voters) - set(before.voters):
            assert node in before.learners, "a learner first"

    def propose(self, operation, chance):
        """Deliver proposals with losses, repetitions and reordering."""
        if self.random.random() < chance:
            self.queue.append(operation)
        if self.random.random() > chance:
            self.queue.append(operation)

    def deliver(self, chance=1.0):
        management = self.groups.get(MANAGEMENT_GROUP)
        if management is not None and not self.elect(management):
            return
        if chance < 1:
            self.random.shuffle(self.queue)
        waiting, self.queue = self.queue, []
        for operation in waiting:
            if self.random.random() < chance:
                self.append(operation)
            else:
                self.queue.append(operation)

    # -- moves, as the execution machine does them ------------------------------------------------

    def do_move(self, group, move, operation):
        stage, number = group.stage(move), move.id
        match operation:
            case FreezeSlots():
                fits = all(group.last_moves[slot] < number for slot in move.slots)
                if fits and all(slot in group.served for slot in move.slots):
                    group.frozen[number] = {slot: group.served.pop(slot) for slot in move.slots}
                    group.mark(move)
            case ExpectSlots():
                fits = all(group.last_moves[slot] < number for slot in move.slots)
                if fits and not any(slot in group.served for slot in move.slots):
                    group.coming[number] = None
                    group.mark(move)
            case None:
                self.send(group, move)
            case ActivateSlots():
                if stage is MigrationPhase.ARRIVED:
                    self.serve(group, group.coming.pop(number))
            case ReleaseMove():
                self.release(group, move, stage)
            case ForgetSlots():
                assert stage is not MigrationPhase.LEAVING or self.is_served_at(move)
                if stage is MigrationPhase.LEAVING:
                    del group.frozen[number]
                    group.forgetting.add(number)
                else:
                    group.forgetting.discard(number)

    def send(self, group, move):
        target = self.groups.get(move.target)
        if target is not None and self.working(target) and move.id in target.coming:
            target.index += 1
            target.coming[move.id] = dict(group.frozen[move.id])

    def release(self, group, move, stage):
        if stage is MigrationPhase.LEAVING:
            self.serve(group, group.frozen.pop(move.id))
        elif stage in (MigrationPhase.ARRIVING, MigrationPhase.ARRIVED):
            del group.coming[move.id]
            group.forgetting.add(move.id)
        elif stage is MigrationPhase.NONE:
            group.mark(move)

    def serve(self, group, contents):
        for other in self.groups.values():
            assert other is group or other.served.keys().isdisjoint(contents), "one serves a slot"
        group.served.update(contents)

    def is_served_at(self, move):
        """Return True if the target has served the slots since, so that deleting them here loses
        nothing.
        """
        return self.groups[move.target].stage(move) is MigrationPhase.OVER

    def write(self, slot):
        """A client adds data to a slot if any group serves it."""
        for group in self.groups.values():
            if slot in group.served and self.working(group):
                group.served[slot] += 1
                self.written[slot] += 1

    # -- time -------------------------------------------------------------------------------------

    def disturb(self):
        """Apply random faults to random nodes, or none."""
        random = self.random
        for _ in range(3):
            self.write(random.randrange(SLOTS))
        for node in list(self.nodes.values()):
            if node.up:
                self.catch_up(node, random.choice([0, 1, 5]))
                self.run_node(node, 0.6)
        for group in list(self.groups.values()):
            if random.random() < 0.05:
                group.leader = 0
            self.run_leader(group, 0.7)
        self.deliver(0.7)

    def settle(self):
        """Heal everything, then carry out steps until there are none left."""
        for node in self.nodes:
            self.restart(node)
        for rounds in range(ROUNDS_MAX):
            before = self.picture()
            for node in list(self.nodes.values()):
                if node.up:
                    self.catch_up(node)
                    self.run_node(node)
            for group in list(self.groups.values()):
                if not self.topology.has_ended(group.id):
                    self.run_leader(group)
            self.deliver()
            if self.picture() == before:
                return rounds
        raise AssertionError("the world does not come to rest")

    def picture(self):
        return (
            len(self.log),
            [(key, node.applied, sorted(node.replicas)) for key, node in self.nodes.items()],
            [(key, group.term, group.index) for key, group in self.groups.items()],
        )

    def check_settled(self):
        """Assert that everything matches the plan and that no written data is lost."""
        topology = self.topology
        assert not topology.moves
        desired = desired_management_configuration(topology)
        assert self.groups[MANAGEMENT_GROUP].configuration == desired
        for group in topology.groups_in_order():
            assert self.groups[group.id].configuration == GroupMembers(group.members)
            assert topology.reports[group.id].configuration == GroupMembers(group.members)
        for key, node in self.nodes.items():
            if key not in self.down_for_good and not topology.nodes[key].state.is_gone:
                ought = {group.id for group in topology.groups_in_order() if key in group.members}
                assert node.replicas == ought | {MANAGEMENT_GROUP}
                assert node.view.digest() == self.truth.digest()
        contents = {}
        for key in topology.groups:
            assert set(self.groups[key].served) == set(topology.slots_of(key))
            contents |= self.groups[key].served
        assert contents == self.written
        counts = [
            len(topology.slots_of(key)) for key in topology.groups if key in ready_groups(topology)
        ]
        assert max(counts) - min(counts) <= 1
