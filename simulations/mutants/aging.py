"""Mutants that show only in old, large or restored clusters."""

from collections.abc import Sequence

from attrs import evolve

from flowactor.identity import NodeId, Slot
from flowactor.machine import Machine
from flowactor.machine.actors.lifecycle import KeyedActors
from flowactor.machine.migration.moves import SlotMigrations
from flowactor.machine.state import RunState
from flowactor.placement import newcomers, slots
from flowactor.placement.state import SlotMove, Topology
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.replaced_members import REPLACED_MEMBERS


@mutant(Machine._forget_node, rule="departed_nodes_are_forgotten", workload=REPLACED_MEMBERS)
def departed_node_is_remembered(original: Original, machine: Machine, node: NodeId) -> None:
    """A group keeps the workflows and the retention of every node that it has ever had."""


@mutant(slots.size_move, rule="moves_are_bounded", workload=REPLACED_MEMBERS)
def pieces_overlap(
    original: Original, topology: Topology, move: SlotMove, count: int, clock_ns: int
) -> None:
    """A move that is cut into pieces keeps the slots of the later piece too."""
    original(topology, move, max(count // 2, 1), clock_ns)
    topology.moves[move.id] = evolve(topology.moves[move.id], slots=move.slots)


@mutant(
    SlotMigrations.freezable,
    rule="moves_are_bounded",
    test="tests/cluster/test_large_moves.py::test_a_move_freezes_few_runs_or_one_slot",
)
def all_slots_freeze_at_once(
    original: Original, migrations: SlotMigrations, wanted: Sequence[Slot]
) -> int:
    """A move freezes its slots whatever they hold."""
    return len(wanted)


@mutant(
    newcomers.waiting_nodes,
    rule="replacing_moves_no_slot",
    test="tests/placement/test_aging.py::test_a_machine_that_stays_gets_its_group_after_the_wait",
)
def new_machine_does_not_wait(original: Original, topology: Topology) -> frozenset[NodeId]:
    """The machine that is to replace another gets a group of its own first."""
    return frozenset()


@mutant(
    newcomers.waiting_nodes,
    rule="replacing_moves_no_slot",
    test="tests/placement/test_aging.py::test_a_larger_machine_gets_its_missing_groups_at_once",
)
def processes_wait_by_their_core(original: Original, topology: Topology) -> frozenset[NodeId]:
    """The first processes of a new machine wait, although a later one has taken their seat."""
    groups = sum(group.is_active for group in topology.groups.values())
    new = (node for node in topology.nodes.values() if node.machine in topology.newcomers)
    return frozenset(node.id for node in new if node.core < groups)


@mutant(
    Machine.restored,
    rule="restore_keeps_queue_order",
    test="tests/cluster/test_restored_queues.py::test_serial_queues_keep_their_order",
)
def restored_job_steps_aside(
    original: Original, machine: Machine, index: int, voter: NodeId
) -> None:
    """The running job of an older backup gives its slot to the next one."""
    machine.configured(index, (voter,))


@mutant(
    KeyedActors._may_expire,
    rule="debounces_expire",
    test="tests/cluster/test_debounce_expiry.py::test_a_debounce_stays_while_its_run_waits",
)
def debounce_forgets_its_run(original: Original, actors: KeyedActors, run: RunState) -> bool:
    """A debounce is deleted while its run still waits, so the next call starts a second run."""
    return True
