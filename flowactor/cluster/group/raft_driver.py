"""The Raft driver: connects one Raft core to its disk and its peers. Nothing else steps the core.

The docstring of ``flowactor/raft/__init__.py`` lists the driver's duties and their order. Messages
are sent at once. The write goes to the log's thread, and its completion comes back through the
group's mailbox as ``WritePersisted``. Until then the core holds back replies that depend on it, so
nothing is acknowledged before it is durable, whichever finishes first.

The path of a request, 7 of 20. Next: ``raft.core``.
"""

from collections.abc import Callable, Sequence

from flowactor.cluster.group.probe import Probe
from flowactor.cluster.group.storage_ports import DurableLog
from flowactor.errors import StorageError
from flowactor.identity import GroupId, NodeId
from flowactor.protocol.peer_messages import GroupMessage, RaftMessage
from flowactor.raft import (
    Effects,
    EntriesLoaded,
    Entry,
    LoadEntries,
    Raft,
    RaftEvent,
    WritePersisted,
)


class RaftDriver:
    """Steps one core and carries out its effects.

    Args:
        group: the id of the group.
        core: the Raft core of this node.
        log: the durable log.
        send: queues a message for a peer; never blocks, may drop.
        queue_event: queues an event for the core's next step.
        on_failure: called if the log cannot be read back.
        probe: sees each step of the core.
    """

    def __init__(
        self,
        group: GroupId,
        core: Raft,
        log: DurableLog,
        send: Callable[[NodeId, GroupMessage], None],
        queue_event: Callable[[RaftEvent], None],
        on_failure: Callable[[StorageError], None],
        probe: Probe | None = None,
    ) -> None:
        self.core = core
        self._group = group
        self._log = log
        self._send = send
        self._queue_event = queue_event
        self._on_failure = on_failure
        self._probe = probe

    def step(self, events: Sequence[RaftEvent]) -> Effects:
        """Step the core and start its messages, write and loads.

        The caller handles the other effects: committed entries, reads, refusals.
        """
        effects = self.core.step(events)
        if self._probe is not None:
            self._probe.stepped(self.core, events, effects)
        envelope: RaftMessage | None = None
        for peer, message in effects.messages:
            # Followers in the same state share one append object, which is then encoded once.
            if envelope is None or message is not envelope.message:
                envelope = RaftMessage(self._group, message)
            self._send(peer, envelope)
        if effects.write is not None:
            number = effects.write.number
            self._log.submit(
                self._group, effects.write, lambda: self._queue_event(WritePersisted(number))
            )
        for request in effects.loads:
            self._load(request)
        return effects

    def _load(self, request: LoadEntries) -> None:
        def done(loaded: tuple[int, tuple[Entry, ...]] | StorageError) -> None:
            if isinstance(loaded, StorageError):
                self._on_failure(loaded)
            else:
                self._queue_event(EntriesLoaded(request.peer, *loaded))

        self._log.load(self._group, request, done)
