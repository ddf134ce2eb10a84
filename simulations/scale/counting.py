"""Counts the messages of a simulated cluster and the syncs of its disks."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from attrs import Factory, define

from flowactor.cluster.group.probe import AnyMachine, Probe
from flowactor.cluster.group.state_machine import ApplyResult
from flowactor.codec.records import encode
from flowactor.identity import GroupId, NodeId
from flowactor.protocol.peer_messages import RaftMessage
from flowactor.raft import Append, Effects, Entry, Raft, RaftEvent, Restored, Snapshot
from flowactor.simulation.disk.device import Device


@define
class Count:
    """Counters of a cluster.

    Attributes:
        appends: append messages with entries, by group.
        append_bytes: their size without the entries' data.
        beats: append messages without entries.
        others: all other messages, such as replies and votes.
        sent: messages of all kinds, by sender and group.
        frames, frame_bytes: frames received by all nodes.
        syncs: syncs of all disks.
    """

    appends: Counter[GroupId] = Factory(Counter)
    append_bytes: Counter[GroupId] = Factory(Counter)
    beats: Counter[GroupId] = Factory(Counter)
    others: Counter[GroupId] = Factory(Counter)
    sent: Counter[tuple[NodeId, GroupId]] = Factory(Counter)
    frames: int = 0
    frame_bytes: int = 0
    syncs: int = 0

    def replication(self, group: GroupId) -> int:
        """Messages that replicate entries, with their replies."""
        return self.appends[group] + self.others[group] - self.beats[group]

    def most(self, group: GroupId) -> int:
        """Messages of the node that sent most for this group."""
        return max((count for (_, of), count in self.sent.items() if of == group), default=0)

    def since(self, before: "Count") -> "Count":
        """The difference to an earlier count."""
        return Count(
            self.appends - before.appends,
            self.append_bytes - before.append_bytes,
            self.beats - before.beats,
            self.others - before.others,
            self.sent - before.sent,
            self.frames - before.frames,
            self.frame_bytes - before.frame_bytes,
            self.syncs - before.syncs,
        )


class Census:
    """Collects the counters of a cluster."""

    def __init__(self) -> None:
        self._count: Final = Count()
        self._devices: Final[list[Device]] = []

    def device(self, device: Device) -> Device:
        """Register the disk of a node, and return it."""
        self._devices.append(device)
        return device

    def arrived(self, sender: int, receiver: int, size: int, connection: int) -> None:  # noqa: ARG002
        """See ``Network``."""
        self._count.frames += 1
        self._count.frame_bytes += size

    def watch(self, node: NodeId, group: GroupId) -> Probe:
        """See ``Watch``."""
        return _MessageCounter(self._count, node, group)

    def take(self) -> Count:
        """The present totals."""
        count = self._count.since(Count())
        count.syncs = sum(device.statistics.syncs for device in self._devices)
        return count


class _MessageCounter(Probe):
    """Counts the messages of one replica."""

    def __init__(self, count: Count, node: NodeId, group: GroupId) -> None:
        self._count: Final = count
        self._node: Final = node
        self._group: Final = group

    def stepped(self, core: Raft, events: Sequence[RaftEvent], effects: Effects) -> None:  # noqa: ARG002
        """See ``Probe``."""
        count, group = self._count, self._group
        for _, message in effects.messages:
            count.sent[self._node, group] += 1
            if not isinstance(message, Append):
                count.others[group] += 1
            elif message.entries:
                count.appends[group] += 1
                data_bytes = sum(len(entry.data) for entry in message.entries)
                whole_bytes = len(encode(RaftMessage(group, message)))
                count.append_bytes[group] += whole_bytes - data_bytes
            else:
                count.beats[group] += 1

    def recovered(self, core: Raft, restored: Restored, machine: AnyMachine) -> None:
        """See ``Probe``."""

    def copying(self, index: int) -> None:
        """See ``Probe``."""

    def restored(self, snapshot: Snapshot, machine: AnyMachine) -> None:
        """See ``Probe``."""

    def applied(self, entry: Entry, outcome: ApplyResult) -> None:
        """See ``Probe``."""

    def closed(self) -> None:
        """See ``Probe``."""
