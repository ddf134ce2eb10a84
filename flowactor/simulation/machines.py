"""Applies faults to the machines of a simulated cluster, at both depths.

The simulator calls ``begin`` and ``end`` for each fault. Faults can overlap, so ending one must
leave the others in effect: ``down_reasons`` counts the reasons why a process is down, and
``_broken`` lists the active faults of each disk. After the fault phase, ``heal`` names the machines
that must work again.
"""

from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final, Generic, Protocol, TypeVar

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.group.snapshot_sender import TransferRate as SendingPace
from flowactor.identity import GroupId, NodeId
from flowactor.simulation.changes import Change
from flowactor.simulation.checks.checkers import FIRST_GROUP, Checkers
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import (
    BitFlip,
    Block,
    ClockDrift,
    ClockJump,
    ClockOffset,
    Crash,
    Disaster,
    DiskFull,
    DiskSlow,
    DiskStall,
    Duplicate,
    Fault,
    Loss,
    MisdirectedWrite,
    OldCopy,
    Partition,
    Pause,
    PowerCut,
    Reorder,
    Reset,
    SlowLink,
    SyncError,
    Wipe,
    WorkerFault,
)
from flowactor.simulation.runtime.clock import NodeClock

if TYPE_CHECKING:
    from flowactor.simulation.workers.fleet import Fleet

ALWAYS: Final = -1
"""Value of ``failing_syncs`` that makes every sync fail."""

LinkFault = Partition | Block | SlowLink | Loss | Duplicate | Reorder | Reset
DiskFault = DiskSlow | DiskStall | DiskFull | SyncError | BitFlip | MisdirectedWrite


class FaultyDiskSpeed(Protocol):
    """Speed of a disk."""

    def slow(self, seconds: float) -> None:
        """Delay every job from now on by up to ``seconds``; 0 ends the delay."""

    def stall(self) -> None:
        """Stop completing jobs. Each call needs a matching ``unstall``."""

    def unstall(self) -> None:
        """Undo one ``stall``."""


class FaultyDisk(Protocol):
    """The disk of one machine, as a target of faults.

    Attributes:
        full: True while no file may grow.
        failing_syncs: how many of the next syncs fail, or ``ALWAYS``.
    """

    full: bool
    failing_syncs: int

    @property
    def pace(self) -> FaultyDiskSpeed:
        """Speed of the disk."""

    def flip_bit(self, fraction: float) -> object:
        """Flip one bit of synced data."""

    def misdirect_next_write(self, fraction: float) -> None:
        """Let one sector of the next write land on another sector."""


class Host(Protocol):
    """The machine under a node. It outlives the node's processes.

    Attributes:
        lost: True if the machine can never serve again: its disk is damaged, or the cluster refuses
            its replaced disk.
        down_reasons: number of reasons that keep its process from starting.
    """

    lost: bool
    down_reasons: int

    @property
    def clock(self) -> NodeClock:
        """Clock of this machine."""

    @property
    def disk(self) -> FaultyDisk:
        """Disk of this machine."""

    @property
    def life(self) -> object | None:
        """The running process, if any."""


class FaultyNetwork(Protocol):
    """The network, as a target of faults."""

    def begin(self, fault: LinkFault) -> None:
        """Apply a fault. An instantaneous one is complete when this returns."""

    def end(self, fault: LinkFault) -> None:
        """End a fault."""


M = TypeVar("M", bound=Host)


class Machines(ABC, Generic[M]):
    """All machines of a cluster. Implements most of ``run_phases.SimulatedNodes``.

    Args:
        machines: machines by number.
        links: the network between them.
        checkers: all checkers of the run.
        pace: snapshot transfer rate during the fault phase.

    Attributes:
        machines: machines by number.
        pace: current snapshot transfer rate.
        healed: the nodes that must work once the faults are over.
        fleet: the workers, if the app needs any.
    """

    def __init__(
        self, machines: Mapping[int, M], links: FaultyNetwork, checkers: Checkers, pace: SendingPace
    ) -> None:
        self.machines: Final = machines
        self.pace = pace
        self.healed: tuple[int, ...] = tuple(machines)
        self.fleet: Fleet | None = None
        self._links: Final = links
        self._checkers: Final = checkers
        self._broken: Final[dict[int, list[DiskFault]]] = {number: [] for number in machines}

    # -- implemented by each depth ----------------------------------------------------------------

    @abstractmethod
    def groups(self) -> Mapping[int, ExecutionGroup]:
        """The replicas of the first execution group on the nodes that can answer, by machine."""

    @abstractmethod
    def start(self, node: int) -> None:
        """Start the process of a node, unless it is running or held down."""

    @abstractmethod
    def kill(self, node: int, why: str, *, power_cut: bool = False) -> None:
        """End the process of a node at this instant, without clean-up."""

    @abstractmethod
    def pause(self, node: int) -> None:
        """Freeze the process as by SIGSTOP, if it is running."""

    @abstractmethod
    def resume(self, node: int) -> None:
        """Continue a frozen process."""

    @abstractmethod
    def replace_disk(self, node: int) -> None:
        """Give an empty disk to a machine that is down."""

    def copy_disk(self, node: int) -> None:
        """Copy the data directory of a node as it is now."""

    def put_back(self, node: int) -> None:
        """Replace the data directory of a machine that is down by the copy.

        This default is for core depth, which makes no copy and treats the disk as lost.
        """
        self.replace_disk(node)
        self._checkers.lost(node)

    @abstractmethod
    def change(self, change: Change) -> None:
        """Start a change of the cluster."""

    @abstractmethod
    def change_over(self, change: Change) -> None:
        """End a change that has an end."""

    # -- queries ----------------------------------------------------------------------------------

    @property
    def awake(self) -> Collection[int]:
        """The machines that are neither down nor paused."""
        return self.groups().keys()

    def replicas(self) -> Mapping[GroupId, Mapping[int, ExecutionGroup]]:
        """See ``RecoveringCluster``. This default assumes a single execution group."""
        groups = self.groups()
        return {FIRST_GROUP: groups} if groups else {}

    def belongs(self, node: int, group: GroupId) -> bool:  # noqa: ARG002
        """True if this replica must follow its leader. This default assumes a fixed membership."""
        return True

    def is_able(self, group: GroupId) -> bool:
        """True if the sound machines can decide in this group, so that it must recover."""
        return self._checkers.of(group).consensus.is_able(list(map(NodeId, self.sound)))

    def unsettled(self) -> CheckFailed | None:
        """See ``RecoveringCluster``. The set of nodes is fixed here, but a change of voters must be
        complete (I35).
        """
        if self._checkers.consensus.members.is_joint:
            return CheckFailed("I35", "the group is still in a joint configuration")
        return None

    @property
    def sound(self) -> list[int]:
        """The machines that must work: healed, and not permanently lost."""
        return [node for node in self.healed if not self.machines[node].lost]

    def is_up(self, node: int) -> bool:
        """See ``FaultTarget``."""
        return self.machines[node].life is not None

    # -- all machines -----------------------------------------------------------------------------

    def open(self) -> None:
        """See ``SimulatedNodes``."""
        for node in self.machines:
            self.start(node)
        if self.fleet is not None:
            self.fleet.open()

    def close(self) -> None:
        """See ``SimulatedNodes``."""
        for node in self.machines:
            self.kill(node, "the run is over")
        if self.fleet is not None:
            self.fleet.close()

    def heal(self, nodes: Collection[int]) -> None:
        """See ``FaultTarget``. Machines outside ``nodes`` stay frozen until the end."""
        self.healed = tuple(nodes)
        self.pace = SendingPace()  # a low rate only serves to let faults interrupt transfers
        for node, machine in self.machines.items():
            if node not in nodes:
                machine.down_reasons += 1
                self.pause(node)

    # -- faults -----------------------------------------------------------------------------------

    def take_down(self, node: int, why: str, *, power_cut: bool = False) -> None:
        """Kill the node and keep it down until ``restart``."""
        self.machines[node].down_reasons += 1
        self.kill(node, why, power_cut=power_cut)

    def restart(self, node: int) -> None:
        """Release one hold and start the node if it was the last."""
        self.machines[node].down_reasons -= 1
        self.start(node)

    def begin(self, one: Fault | Change) -> None:
        """See ``FaultTarget``."""
        if self.fleet is not None:
            self.fleet.disturbed()
        if isinstance(one, Change):
            self.change(one)
            return
        if isinstance(one, WorkerFault):
            assert self.fleet is not None, "faults are checked before they begin"
            self.fleet.begin(one)
            return
        match one:
            case Crash(node=node):
                self.take_down(node, "killed")
            case PowerCut(nodes=nodes):
                for node in nodes:
                    self.take_down(node, "without power", power_cut=True)
            case Wipe(node=node):
                self._wipe(node)
            case OldCopy(node=node):
                self.copy_disk(node)
            case Disaster():
                pass  # ``DisasterDrill`` makes the backups and the restore
            case Pause(node=node):
                self.pause(node)
            case ClockOffset() | ClockDrift() | ClockJump():
                self.machines[one.node].clock.begin(one)
            case BitFlip(node=node, place=fraction):
                self.machines[node].disk.flip_bit(fraction)
            case MisdirectedWrite(node=node, place=fraction):
                self.machines[node].disk.misdirect_next_write(fraction)
            case DiskSlow() | DiskStall() | DiskFull() | SyncError():
                self._break_disk(one)
            case _:
                self._links.begin(one)

    def end(self, one: Fault | Change) -> None:
        """See ``FaultTarget``."""
        if self.fleet is not None:
            self.fleet.disturbed()
        if isinstance(one, Change):
            self.change_over(one)
            return
        if isinstance(one, WorkerFault):
            assert self.fleet is not None, "faults are checked before they begin"
            self.fleet.end(one)
            return
        match one:
            case Crash(node=node) | Wipe(node=node):
                self.restart(node)
            case OldCopy(node=node):
                self.take_down(node, "an old copy takes the place of its directory")
                self.put_back(node)
                self._reapply_disk_faults(node)
                self.machines[node].lost = True
                self.restart(node)
            case PowerCut(nodes=nodes):
                for node in nodes:
                    self.restart(node)
            case Pause(node=node):
                self.resume(node)
            case ClockOffset() | ClockDrift() | ClockJump():
                self.machines[one.node].clock.end(one)
            case BitFlip() | MisdirectedWrite() | Disaster():
                pass  # nothing to undo
            case DiskSlow() | DiskStall() | DiskFull() | SyncError():
                self._repair_disk(one)
            case _:
                self._links.end(one)

    def _wipe(self, node: int) -> None:
        self.lose_disk(node)
        if not self.may_join(node):
            self._checkers.coverage["wiped disk refused"] += 1
            self.machines[node].lost = True

    def may_join(self, node: int) -> bool:  # noqa: ARG002
        """True if the machine may rejoin with an empty disk, as a new node."""
        return False

    def lose_disk(self, node: int) -> None:
        """Kill the node, empty its disk, and keep it down until ``restart``."""
        self.take_down(node, "its disk is gone")
        self.replace_disk(node)
        self._checkers.lost(node)
        self._reapply_disk_faults(node)

    def _reapply_disk_faults(self, node: int) -> None:
        """Apply the active disk faults of a machine to its new disk."""
        for fault in self._broken[node]:
            self._strike(self.machines[node].disk, fault)
        self._set(node)

    def _break_disk(self, fault: DiskSlow | DiskStall | DiskFull | SyncError) -> None:
        self._broken[fault.node].append(fault)
        self._set(fault.node)
        self._strike(self.machines[fault.node].disk, fault)

    def _repair_disk(self, fault: DiskSlow | DiskStall | DiskFull | SyncError) -> None:
        """End one disk fault, and leave the disk's other faults in effect."""
        self._broken[fault.node].remove(fault)
        self._set(fault.node)
        if isinstance(fault, DiskStall):
            self.machines[fault.node].disk.pace.unstall()

    @staticmethod
    def _strike(disk: FaultyDisk, fault: DiskFault) -> None:
        """Apply the part of a fault that acts once, at its beginning."""
        if isinstance(fault, DiskStall):
            disk.pace.stall()
        elif isinstance(fault, SyncError) and not fault.lasting:
            # Fail the next sync, without overwriting ``ALWAYS``.
            disk.failing_syncs = disk.failing_syncs or 1

    def _set(self, node: int) -> None:
        """Set the disk to the combined effect of all its active faults."""
        disk = self.machines[node].disk
        broken = self._broken[node]
        disk.pace.slow(sum(fault.seconds for fault in broken if isinstance(fault, DiskSlow)))
        disk.full = any(isinstance(fault, DiskFull) for fault in broken)
        lasting = any(isinstance(fault, SyncError) and fault.lasting for fault in broken)
        if lasting:
            disk.failing_syncs = ALWAYS
        elif disk.failing_syncs == ALWAYS or not any(isinstance(f, SyncError) for f in broken):
            # The last lasting error has ended, or a single error ended before any sync hit it.
            disk.failing_syncs = 0
