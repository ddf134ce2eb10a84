"""Raft: one member of one consensus group, as a pure state machine (paper: Ongaro and Ousterhout
2014; thesis: Ongaro 2014).

``Raft.step(events) -> Effects`` is the only entry point. The core has no clock, disk, network or
entropy of its own, and treats log entries as opaque bytes. Tests can therefore drive it through
thousands of crashes and partitions in a few seconds.

Each protocol is explained in its module: ``core`` (proposals), ``election``, ``replication``,
``follower``, ``reads``, ``changes``, ``membership``, ``handover`` and ``quiescence``.
``docs/internals/rules.md`` lists the invariants. Violations that a single node can detect are
assertions, which stay enabled in production. The simulator's consensus checker finds the others,
and also observes the random faults in ``tests/raft``. That folder has readable transcripts of each
protocol as well; ``pytest --rewrite-transcripts`` regenerates them.

The leader numbers its heartbeats in *rounds*, and each reply names the latest round that the
follower has received. Raising the round sends a message to every follower, and tells fresh answers
from delayed ones. A follower's *window* is the limit on its unanswered appends.

The roles::

                election timeout       pre-vote won           vote won
    +----------+  -------->  +--------------+  -------->  +-----------+  -------->  +--------+
    | Follower |             | PreCandidate |  timeout   | Candidate |             | Leader |
    +----------+             +--------------+  <--------  +-----------+             +--------+
      ^  ^  ^                       |                           |                        |
      |  |  +-----------------------+                           |                        |
      |  +--------- a leader, a later term, a lost vote --------+                        |
      +--- a later term, no quorum within a timeout, a stalled disk, its own removal ---+

A learner is a follower without a vote in any configuration of its log. It never campaigns, but it
votes when asked, because it may have become a voter without knowing.

The driver's duties for the ``Effects`` of each step, in order:

1.  Write ``write`` to the disk. Writes must become durable in the order of their numbers. Several
    may be in flight, and several may share one sync. When a write is durable, step
    ``WritePersisted`` with its number; that covers all earlier ones. If a write fails, stop the
    group: there is no event for it. A write with a ``snapshot`` replaces the whole log and makes
    the staged state current. This must be atomic: after a crash the disk holds all of the write or
    none of it.
2.  Send ``messages``, in order for each peer. This may overlap with 1: messages that depend on the
    write (votes, vote requests, acknowledgements) appear only in the step of its
    ``WritePersisted``. A leader's appends are sent at once, so that its disk works in parallel with
    its followers (thesis 10.2.1); it counts its own copy only when the write is done. Messages may
    be lost, delayed, duplicated and reordered.
3.  Apply ``committed``, in order. This may overlap with 1 and 2 and may lag behind. Every entry
    here is committed and durable on this node, so the applied state is never ahead of the local
    log, and after a restart the log still has all entries above the applied index. If ``restored``
    is set, first switch to the state of that snapshot. Its write is durable by then. It includes
    all entries that were still to be applied, and ``committed`` continues right above it. A
    snapshot that is superseded by a later one before it is durable is written, but never restored.
4.  Answer the callers. ``accepted`` has the log position of each proposal, ``refused`` the reason
    of a refusal. An accepted proposal is committed when an entry with its (term, index) is applied,
    and lost when an entry of another term is applied at its index. After ``restored``, the outcome
    of proposals up to its index cannot be told from here.
5.  Serve ``reads`` once everything up to their index is applied.
6.  For each of ``loads``, read entries from the log and step ``EntriesLoaded`` exactly once, with
    no entries if the first one is gone from the log. There is no deadline.
7.  For each peer in ``snapshots``, transfer a state from which the log on disk continues, and keep
    the log above it until the transfer is over. Then step ``SnapshotStaged``: with the snapshot
    when the peer has all of it durably, or without one if the transfer failed. If a peer is listed
    again meanwhile, one answer is enough. The core then sends ``InstallSnapshot``. The receiving
    driver steps this message only while it holds that very state, and otherwise drops it, like a
    lost message.
8.  If ``status_changed``, look at ``status()``.

The driver's other duties:

9.  Step ``Tick`` once per ``limits.TICK_SECONDS``. After a pause of the process, step one tick, not
    all that were missed: silence is measured in ticks in which a message could have been handled.
10. Drain the mailbox before each step. A step costs nearly the same for one event as for many, and
    merges their answers, rounds and writes. Pass messages before ticks.
11. Compact the log only up to the durable applied index of the state machine. After a restart, pass
    at least all entries above it as ``Restored``, with the configuration in force just below them.
12. With ``RaftConfig.quiet_ticks`` set, monitor the nodes. A quiet group measures no silence, and a
    quiet core needs no ticks. Step ``WakeGroup`` when the node of the leader fails, on a leader
    when the node of any member fails, and when a connection to one of them is new.
13. When a member's log and state are deleted, keep its term and vote and the position of its last
    entry, as long as the same id could join the group again. Pass them in ``Restored``. Otherwise
    the member might vote twice in one term, or for a candidate without entries that it
    acknowledged.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.raft.config import RaftConfig, Restored
    from flowactor.raft.configuration import Configuration, Snapshot
    from flowactor.raft.core import Raft
    from flowactor.raft.effects import (
        Effects,
        LoadEntries,
        LogWrite,
        PeerStatus,
        RefusalReason,
        Role,
        Status,
    )
    from flowactor.raft.entries import Entry, EntryKind
    from flowactor.raft.events import (
        ChangeConfiguration,
        EntriesLoaded,
        Propose,
        RaftEvent,
        ReadIndex,
        Receive,
        Receiving,
        ShareCommit,
        SnapshotStaged,
        Tick,
        TransferLeadership,
        WakeGroup,
        WritePersisted,
    )
    from flowactor.raft.messages import (
        Append,
        AppendReply,
        HardState,
        InstallSnapshot,
        Message,
        TimeoutNow,
        Vote,
        VoteReply,
    )
else:
    import_on_first_use()

__all__ = [
    "Append",
    "AppendReply",
    "ChangeConfiguration",
    "Configuration",
    "Effects",
    "EntriesLoaded",
    "Entry",
    "EntryKind",
    "HardState",
    "InstallSnapshot",
    "LoadEntries",
    "LogWrite",
    "Message",
    "PeerStatus",
    "Propose",
    "Raft",
    "RaftConfig",
    "RaftEvent",
    "ReadIndex",
    "Receive",
    "Receiving",
    "RefusalReason",
    "Restored",
    "Role",
    "ShareCommit",
    "Snapshot",
    "SnapshotStaged",
    "Status",
    "Tick",
    "TimeoutNow",
    "TransferLeadership",
    "Vote",
    "VoteReply",
    "WakeGroup",
    "WritePersisted",
]
