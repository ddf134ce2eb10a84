"""Checks the safety of Raft (I1 to I14), by observing every step of every core in a group.

The checker keeps two records for each node. The ``_View`` mirrors the memory of its process, and
the ``SyncedLog`` in ``disks`` has what would survive a power cut. For example, a write extends
``view.log`` at once, waits in ``view.writing`` as (write, tick), and reaches ``disks`` with
``WritePersisted``. A follower that acknowledges it before then violates I10.

Log indexes begin at 1, so entry ``i`` is ``view.log[i - 1]``. ``Members.at`` and ``Members.latest``
give (index, configuration).

Leaders, committed entries and logs are this checker's own records; no node ever reads them. The
cost of a check is proportional to what the step changed.
"""

from collections import deque
from collections.abc import Collection, Sequence
from typing import Final

from attrs import evolve

from flowactor.identity import NodeId
from flowactor.limits import ELECTION_TICKS_MIN
from flowactor.raft import (
    Append,
    AppendReply,
    ChangeConfiguration,
    Configuration,
    Effects,
    Entry,
    EntryKind,
    InstallSnapshot,
    LogWrite,
    Raft,
    RaftEvent,
    ReadIndex,
    Receive,
    RefusalReason,
    Restored,
    Role,
    Snapshot,
    Status,
    Tick,
    Vote,
    VoteReply,
    WritePersisted,
)
from flowactor.simulation.checks.consensus.durable_log import SyncedLog
from flowactor.simulation.checks.consensus.group_members import (
    LEADER,
    Members,
    disjoint_quorums,
    is_quorum,
)
from flowactor.simulation.checks.consensus.process_views import View as _View
from flowactor.simulation.coverage import Coverage
from flowactor.simulation.failure import CheckFailed

INDEX_MAX: Final = 2**63 - 1

_FromLeader = Append | InstallSnapshot


def _reach(message: _FromLeader) -> int:
    """The last index that a leader's message covers."""
    if isinstance(message, InstallSnapshot):
        return message.snapshot.index
    return message.previous_index + len(message.entries)


CopiedLog = tuple[SyncedLog, _View]
"""The durable content of a copied disk, and the checker's view of the node at that time."""


class ConsensusChecker:
    """Checks the invariants of one group.

    Args:
        voters: the founders, if known; otherwise the first founder that starts defines them.
        coverage: counts rare states.
        write_ticks_max: how long a leader may wait for its disk; decides between two coverage
            counters.

    Attributes:
        committed: all committed entries, from index 1.
        leaders: term -> leader.
        disks: node -> what is durable there, according to the events of its core.
    """

    def __init__(
        self, voters: Sequence[int], coverage: Coverage, write_ticks_max: int = ELECTION_TICKS_MIN
    ) -> None:
        self.committed: Final[list[Entry]] = []
        self.leaders: Final[dict[int, int]] = {}
        self.disks: Final = {node: SyncedLog() for node in voters}
        self._decided: Final[dict[int, int]] = {}  # term -> last index its leader committed
        self._voters = tuple(map(NodeId, voters))
        self._members: Final = Members(Configuration(self._voters))  # of the committed log
        self._bases: Final[dict[int, Configuration]] = {}  # node -> its members at index 0
        self._lost: Final[dict[int, SyncedLog]] = {}  # content of lost disks
        self._write_ticks_max: Final = write_ticks_max
        self._views: Final[dict[int, _View]] = {}
        self._closing: Final[set[int]] = set()  # nodes that are about to delete their replica
        self._coverage: Final = coverage

    @property
    def last_term(self) -> int:
        """The highest term that had a leader."""
        return max(self.leaders, default=0)

    def committed_term(self, index: int) -> int:
        """The term of a committed entry; 0 if the index is not committed."""
        return self.committed[index - 1].term if 0 < index <= len(self.committed) else 0

    def log_state_of(self, node: int) -> tuple[int, int, int, int]:
        """Term, last index, commit index and durable index of a node. The durable index is 0 while
        a write is in progress. All are 0 if the node has no replica.
        """
        view = self._views.get(node)
        if view is None:
            return 0, 0, 0, 0
        durable = 0 if view.writing else self.disks[node].last_index
        return view.term, len(view.log), view.commit, durable

    # -- processes --------------------------------------------------------------------------------

    def recovered(self, node: int, core: Raft, restored: Restored) -> None:
        """A replica starts with what its disk held (I2, I3, I10).

        That must be everything it had promised, plus none or the first of the writes in progress.
        The content found by its first process is accepted as it is.
        """
        if self._starts_empty(node, restored):
            assert restored.previous_index == 0, "a new replica has a complete log"
            self.disks[node] = self.disks.get(node, SyncedLog()).anew(restored)
        else:
            self._match_restarted_disk(node, restored)
        if restored.configuration_index == 0:
            self._check_founders(node, restored.configuration)
        disk = self.disks[node]
        commit = core.commit_index
        if commit > len(self.committed):
            known = len(self.committed)
            raise CheckFailed("I3", f"node {node} restarts with commit {commit}, beyond {known}")
        log = [*self.committed[: disk.previous_index], *disk.entries]
        members = Members(self._bases[node], log)
        term = restored.hard_state.term
        self._views[node] = _View(log, members, term, commit, restored.applied)
        self._verify(node, self._views[node], commit, "I5")

    def _starts_empty(self, node: int, restored: Restored) -> bool:
        """True if a replica starts empty: the first one, or one after the last was deleted. The
        node may have crashed before it could delete it.
        """
        if node not in self._views:
            return True
        deleted = node in self._closing and not restored.previous_index and not restored.entries
        self._closing.discard(node)
        if deleted:
            # The term and the vote must survive. The commit index need not, so let it pass.
            self.disks[node].check_kept(evolve(restored.hard_state, commit=INDEX_MAX))
        return deleted

    def _check_founders(self, node: int, configuration: Configuration) -> None:
        """I13: check the configuration at index 0. It is empty for a node that is not a founder."""
        self._bases[node] = configuration
        if not configuration.voters:
            return
        self._voters = self._voters or configuration.voters
        if configuration.voters != self._voters:
            raise CheckFailed("I13", f"node {node} founds the group with different members")
        self._members.found(configuration)

    def _match_restarted_disk(self, node: int, restored: Restored) -> None:
        """I10: replay the writes that were in progress until the record matches the restarted
        disk.
        """
        durable = self.disks[node]
        writing = self._views[node].writing
        durable.check_kept(restored.hard_state)
        synced = durable.last_index
        while not durable.is_found_in(restored):
            if not writing:
                last = restored.previous_index + len(restored.entries)
                raise CheckFailed(
                    "I10",
                    f"node {node} restarts with entries up to {last} in term"
                    f" {restored.hard_state.term}. That is neither what was synced, up to {synced},"
                    " nor that plus some of the writes in progress",
                )
            write, _ = writing.popleft()
            durable.persist(write)
            self._coverage["unsynced write survived"] += 1
        self._coverage["torn tail"] += bool(writing)

    def closed(self, node: int) -> None:
        """The node is no longer a member and is about to delete its replica. Its vote remains, but
        its log may be gone at the next start.
        """
        self._closing.add(node)

    def is_able(self, nodes: Collection[int]) -> bool:
        """True if these nodes are a quorum of the committed configuration, and of every newer one
        in their logs.
        """
        committed_index, committed = self._members.latest
        latest = [self._views[node].members.latest for node in nodes if node in self._views]
        newer = [members for index, members in latest if index > committed_index]
        return all(is_quorum(nodes, members) for members in (committed, *newer))

    @property
    def members(self) -> Configuration:
        """The newest committed configuration."""
        return self._members.current

    def lost(self, node: int) -> None:
        """The node has lost its disk, and with it all promises."""
        if node in self.disks:
            self._lost.setdefault(node, self.disks[node])
            self.disks[node] = SyncedLog()
        self._views.pop(node, None)

    def copied(self, node: int) -> CopiedLog | None:
        """Record what a copy of the node's disk contains, including writes in progress."""
        view = self._views.get(node)
        disk = self.disks.get(node)
        if view is None or disk is None:
            return None
        return evolve(disk, entries=list(disk.entries)), evolve(view, writing=deque(view.writing))

    def put_back(self, node: int, copied: CopiedLog) -> None:
        """The node's lost disk was replaced by an earlier copy."""
        self.disks[node], self._views[node] = copied

    # -- steps ------------------------------------------------------------------------------------

    def stepped(self, node: int, core: Raft, events: Sequence[RaftEvent], effects: Effects) -> None:
        """Check one step of a core before its effects are carried out.

        The checks also update the view, so their order matters: the log first, then the term and
        role, then the commit index. Applied entries, messages and reads are judged by the result.
        """
        view = self._views[node]
        appends: list[_FromLeader] = []
        for event in events:
            if type(event) is Receive:
                sender = event.sender
                message = event.message
                if isinstance(message, AppendReply):
                    # Keep the latest heartbeat round that each peer has answered, for ``_served``.
                    if message.term == view.term and message.round >= view.rounds.get(sender, 0):
                        view.rounds[sender] = message.round
                elif isinstance(message, (Append, InstallSnapshot)):
                    appends.append(message)
                elif isinstance(message, Vote) and not message.pre and not appends:
                    # After an append, ``view.log`` may be stale, so such a request is not judged.
                    self._asked(node, view, sender, message)
            elif type(event) is WritePersisted:
                self._persisted(node, view, event.number)
            elif type(event) is Tick:
                view.ticks += 1
                view.commits.append(view.commit)
                if view.role is LEADER:
                    self._check_leadership(node, view, core)
            elif type(event) is ReadIndex:
                self._asked_to_read(view, event.token)
            elif type(event) is ChangeConfiguration and event.token not in dict(effects.refused):
                view.lost_before_change = frozenset(self._lost)
        if effects.write is not None:
            self._written(node, view, effects.write, appends)
        # The term in which the node led before this step, or 0.
        led_in = view.term if view.role is LEADER else 0
        if effects.status_changed:
            self._status(node, view, core.status())
        truncates = effects.write is not None and effects.write.truncate_from
        if truncates and view.role is LEADER and view.term == led_in:
            raise CheckFailed("I4", f"node {node} truncates its log while it leads")
        view.counted = view.members.counted(effects.write, view.term)
        if core.commit_index != view.commit:
            # A leader that commits its own removal has stepped down by the end of the step.
            leads = view.role is LEADER or view.term == led_in
            self._commit(node, view, core.commit_index, appends, leads=leads)
        if effects.write is not None and view.term == led_in:
            self._changes_members(node, view, effects.write.entries)
        if effects.restored is not None:
            self._restored(node, view, effects.restored)
        if effects.committed:
            self._emitted(node, view, effects.committed)
        for peer, message in effects.messages:
            self._message(node, view, peer, message)
        if view.asked or effects.reads or effects.refused:
            self._reads(node, view, effects)
        if effects.loads:
            self._coverage["entries read back"] += len(effects.loads)
        if view.role is LEADER:
            self._look_for_figure_8(view, events)

    def _asked_to_read(self, view: _View, token: int) -> None:
        """Remember the commit index and the heartbeat round of a new read, for ``_served``."""
        view.asked[token] = (len(self.committed), view.round)
        if view.role is Role.LEADER and self._term_at(view, view.commit) != view.term:
            self._coverage["read before the first commit"] += 1

    def _persisted(self, node: int, view: _View, number: int) -> None:
        """Move the writes up to ``number`` to the record of the node's disk."""
        durable = self.disks[node]
        while view.writing and view.writing[0][0].number <= number:
            write, _ = view.writing.popleft()
            durable.persist(write)
            last = durable.last_index
            if last and self._term_at(view, last) != durable.term_at(last):
                self._coverage["late write"] += 1

    def _asked(self, node: int, view: _View, sender: int, vote: Vote) -> None:
        """Note a candidate whose log is behind. A vote already granted in this term may be
        repeated.
        """
        states = [self.disks[node].hard_state, *(write.hard_state for write, _ in view.writing)]
        promised = any(s is not None and (s.term, s.vote) == (vote.term, sender) for s in states)
        mine = (self._term_at(view, len(view.log)), len(view.log))
        # ``_message`` fails if this node then grants the vote.
        if (vote.last_term, vote.last_index) < mine and not promised:
            view.behind[sender] = vote.term

    def _written(
        self, node: int, view: _View, write: LogWrite, appends: Sequence[_FromLeader]
    ) -> None:
        """Apply a new write to the view. It must not truncate committed or unchanged entries (I12),
        leave a gap (I11), or accept an append whose previous entry does not match (I5).

        ``appends`` are the messages that the node has received from leaders in this step.
        """
        view.writing.append((write, view.ticks))
        if write.snapshot is not None:
            self._installs(node, view, write.snapshot)
        view.members.written(write)
        if write.truncate_from:
            if write.truncate_from <= view.commit:
                cut = f"truncates from {write.truncate_from}, but {view.commit} is committed"
                raise CheckFailed("I12", f"node {node} {cut}")
            # With appends of several terms in one step, an entry may be replaced and then restored.
            contested = len({append.term for append in appends}) > 1
            same = view.log[write.truncate_from - 1 : write.truncate_from] == [*write.entries[:1]]
            if same and not contested:
                raise CheckFailed("I12", f"node {node} rewrites entry {write.truncate_from} as is")
            del view.log[write.truncate_from - 1 :]
            view.behind.clear()
            view.verified = min(view.verified, write.truncate_from - 1)
            self._coverage["follower truncated"] += 1
        view.log.extend(write.entries)
        if view.log and view.log[-1].index != len(view.log):
            raise CheckFailed("I11", f"node {node}: gap before entry {view.log[-1].index}")
        for append in appends:
            if isinstance(append, InstallSnapshot):
                continue
            index = append.previous_index
            has_accepted = append.entries and append.entries[0] in view.log[index : index + 1]
            if has_accepted and self._term_at(view, index) != append.previous_term:
                raise CheckFailed("I5", f"node {node} appends after a different entry {index}")

    def _changes_members(self, node: int, view: _View, entries: Sequence[Entry]) -> None:
        """I13: a leader may only begin a membership change after it has committed an entry of its
        own term and the previous change. A new voter must have everything that was committed two
        election timeouts ago.
        """
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION and entry.term == view.term:
                known = view.commit  # a deposed leader cannot know of later commits
                if self._term_at(view, known) != view.term:
                    raise CheckFailed("I13", f"leader {node} changes members too early in its term")
                previous_change, _ = view.members.at(entry.index - 1)
                if previous_change > known:
                    raise CheckFailed("I13", f"leader {node} begins a change during another one")
                self._promotes(node, view, entry)

    def _promotes(self, node: int, view: _View, entry: Entry) -> None:
        """Check that each new voter has caught up to ``view.commits[0]``, which is the oldest
        commit index that the view remembers.
        """
        _, before = view.members.at(entry.index - 1)
        _, after = view.members.at(entry.index)
        # A node that lost its log after this change was requested may have confirmed it before.
        lost = self._lost.keys() - view.lost_before_change
        for voter in set(after.voters).difference(before.voters, before.outgoing, lost):
            disk = self.disks.get(voter)
            if voter != node and (disk is None or disk.last_index < view.commits[0]):
                raise CheckFailed(
                    "I13", f"leader {node} makes node {voter} a voter although it is behind"
                )

    def _installs(self, node: int, view: _View, snapshot: Snapshot) -> None:
        """I3, I6, I31: a snapshot contains committed entries only, has the members of its index,
        and does not move the commit index back.
        """
        index = snapshot.index
        if index <= view.commit:
            raise CheckFailed("I3", f"node {node} installs {index}, but {view.commit} is committed")
        if self.committed_term(index) != snapshot.term:
            raise CheckFailed("I6", f"node {node} installs {index} with an uncommitted term")
        known = self._members.at(index)
        if known != (snapshot.configuration_index, snapshot.configuration):
            raise CheckFailed("I31", f"node {node} installs {index} with the wrong members")
        view.log[:] = self.committed[:index]
        view.behind.clear()
        view.verified = view.commit = index
        self._coverage["snapshot installed"] += 1

    def _restored(self, node: int, view: _View, snapshot: Snapshot) -> None:
        """I10, I11: a snapshot replaces the applied state only once it is durable."""
        if self.disks[node].previous_index < snapshot.index:
            raise CheckFailed("I11", f"node {node} restores {snapshot.index} before it is durable")
        if snapshot.index <= view.emitted:
            raise CheckFailed("I11", f"node {node} restores {snapshot.index} a second time")
        view.emitted = snapshot.index

    def _status(self, node: int, view: _View, status: Status) -> None:
        """Compare a new status with the view, and check that its term has only one leader (I1)."""
        if status.last_index != len(view.log):
            raise CheckFailed(
                "I11", f"node {node} has {status.last_index} entries, but wrote {len(view.log)}"
            )
        if status.configuration != view.members.current:
            raise CheckFailed("I13", f"node {node} uses members that are not in its log")
        if status.term < view.term:
            raise CheckFailed("I3", f"the term of node {node} went back to {status.term}")
        if status.role is Role.LEADER:
            first = self.leaders.setdefault(status.term, node)
            if first != node:
                raise CheckFailed("I1", f"nodes {first} and {node} both lead in term {status.term}")
            if view.role is not Role.LEADER or status.term != view.term:
                # ``commits`` has the commit index at each recent tick. It starts at the log's end,
                # so that a new voter needs the first entry of this term.
                view.commits.clear()
                view.commits.append(len(view.log))
                self._coverage["leader changed"] += len(self.leaders) > 1
                self._leads(node, view, status.term)
        elif view.role is Role.LEADER and status.term == view.term:
            waited = view.ticks - view.writing[0][1] if view.writing else 0
            why = "over its disk" if waited > self._write_ticks_max else "without a quorum"
            self._coverage[f"leader {why}"] += 1
        if status.term != view.term:
            view.round = 0
            view.rounds.clear()
        view.term, view.role = status.term, status.role

    def _leads(self, node: int, view: _View, term: int) -> None:
        """I1, I7: a new leader has the votes of a quorum, and every entry committed in earlier
        terms.

        A node that is in a later term by now may have voted for it. The leader may lack entries
        committed in later terms, because its votes may have been delayed that long.
        """
        last = max((index for before, index in self._decided.items() if before < term), default=0)
        if len(view.log) < last:
            raise CheckFailed("I7", f"leader {node} has {len(view.log)} entries, {last} committed")
        self._verify(node, view, last, "I7")
        votes = {
            voter
            for voter, disk in self.disks.items()
            if (disk.hard_state.term, disk.hard_state.vote) == (term, node)
            or disk.hard_state.term > term
            or voter in self._lost
        }
        if not is_quorum(votes, view.members.current):
            given = ", ".join(map(str, sorted(votes)))
            raise CheckFailed("I1", f"node {node} leads in term {term} with the votes of {given}")
        if view.members.current.is_joint:
            self._coverage["leader changed inside a joint configuration"] += 1

    def _verify(self, node: int, view: _View, last: int, name: str) -> None:
        """Compare the node's log with the committed entries up to ``last``, for the invariant
        ``name``.
        """
        # Entries up to ``view.verified`` were compared before. A truncation lowers that index.
        for index in range(view.verified, last):
            entry = view.log[index]
            committed = self.committed[index]
            if entry is not committed and entry != committed:
                raise CheckFailed(name, f"node {node} has a different entry {index + 1}")
        if last > view.verified:
            view.verified = last

    def _emitted(self, node: int, view: _View, entries: list[Entry]) -> None:
        """I6, I11: entries are applied in order, once committed and locally durable."""
        first, last = view.emitted + 1, view.emitted + len(entries)
        if [entry.index for entry in entries] != list(range(first, last + 1)):
            raise CheckFailed(
                "I11", f"node {node} applies {entries[0].index}, not {first} to {last}"
            )
        if last > view.commit:
            raise CheckFailed("I11", f"node {node} applies {last}, its commit is {view.commit}")
        if self.committed[first - 1 : last] != entries:
            raise CheckFailed("I6", f"node {node} applies a different entry in {first} to {last}")
        if self.disks[node].between(first, last) != entries:
            raise CheckFailed("I11", f"node {node} applies {last} before it is durable")
        view.emitted = last

    def _commit(
        self,
        node: int,
        view: _View,
        commit: int,
        appends: Sequence[_FromLeader],
        *,
        leads: bool,
    ) -> None:
        """Check a new commit index. A leader needs an entry of its own term that a quorum has on
        disk (I8). A follower needs a leader's message in this step that covers the index (I5).
        """
        if not view.commit < commit <= len(view.log):
            raise CheckFailed("I3", f"node {node}: the commit went from {view.commit} to {commit}")
        term = self._term_at(view, commit)
        if leads:
            if term != view.term:
                raise CheckFailed("I8", f"leader {node} commits {commit} of older term {term}")
            holding = self._nodes_with(commit, term)
            if not is_quorum(holding, view.counted):
                found = ", ".join(map(str, sorted(holding)))
                raise CheckFailed("I8", f"leader {node} commits {commit}, durable only on {found}")
            self._commit_more(view.log[len(self.committed) : commit])
            self._decided[term] = commit
        elif commit > len(self.committed):
            raise CheckFailed("I8", f"follower {node} commits {commit} before any leader")
        elif commit > max(map(_reach, appends), default=0):
            raise CheckFailed("I5", f"follower {node} commits {commit}, which no message covers")
        self._verify(node, view, commit, "I5")
        view.commit = commit

    def _commit_more(self, entries: list[Entry]) -> None:
        """I13: every quorum of one configuration overlaps every quorum of the next."""
        self.committed.extend(entries)
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION:
                before = self._members.current
                self._members.written(
                    LogWrite(number=0, hard_state=None, truncate_from=0, entries=(entry,))
                )
                apart = disjoint_quorums(before, self._members.current)
                if apart is not None:
                    raise CheckFailed(
                        "I13", f"{apart[0]} and {apart[1]} are quorums without a common node"
                    )
                self._coverage["members changed"] += 1

    def _reads(self, node: int, view: _View, effects: Effects) -> None:
        """I14: every read gets one answer, and a served read misses nothing."""
        for token, index in effects.reads:
            if token not in view.asked:
                raise CheckFailed("I14", f"node {node} serves read {token}, which nobody requested")
            self._served(node, view, index, *view.asked.pop(token))
        for token, reason in effects.refused:
            waited = view.asked.pop(token, None) is not None
            if reason is RefusalReason.OVERLOADED:
                self._coverage["uncommitted limit"] += 1
            elif reason is RefusalReason.LOST_LEADERSHIP:
                self._coverage["read abandoned"] += 1
                if not waited:
                    raise CheckFailed("I14", f"node {node} refuses unknown read {token}")
        if view.asked and view.role is not Role.LEADER:
            raise CheckFailed("I14", f"node {node} stepped down and leaves reads unanswered")

    def _message(self, node: int, view: _View, peer: int, message: object) -> None:
        """Check that an outgoing message promises only what is durable on its sender."""
        durable = self.disks[node]
        state = durable.hard_state
        match message:
            case Append():
                previous = message.previous_index
                entries = message.entries
                if message.round > view.round:
                    view.round = message.round
                if state.term < message.term:
                    raise CheckFailed("I10", f"node {node} sends entries in a term not yet durable")
                if view.term == message.term and entries != tuple(
                    view.log[previous : previous + len(entries)]
                ):
                    raise CheckFailed("I4", f"node {node} sends entries that are not in its log")
            case AppendReply() if message.success:
                if state.term < message.term:
                    raise CheckFailed("I10", f"node {node} acknowledges in a term not yet durable")
                index = message.index
                if index and not durable.contains(index, self._term_at(view, index)):
                    raise CheckFailed("I10", f"node {node} acknowledges {index}, not yet durable")
            case VoteReply(granted=True, pre=False):
                if (state.term, state.vote) != (message.term, peer):
                    raise CheckFailed("I2", f"node {node} votes for {peer} before that is durable")
                if view.behind.get(peer) == message.term:
                    raise CheckFailed("I7", f"node {node} votes for {peer}, which lacks entries")
            case Vote(pre=False):
                if (state.term, state.vote) != (message.term, node):
                    raise CheckFailed("I2", f"node {node} campaigns before its vote is durable")
                if view.role is not Role.CANDIDATE or not view.may_lead(node):
                    raise CheckFailed(
                        "I13", f"node {node} asks for votes without being a candidate"
                    )
            case VoteReply(granted=False, pre=True):
                asker = self._views.get(peer)
                if asker is not None and asker.term < message.term:
                    self._coverage["pre-vote refused with a higher term"] += 1
            case _:
                pass

    def _served(
        self, node: int, view: _View, index: int, commit_when_asked: int, round_when_asked: int
    ) -> None:
        """I14: a read is served at the commit index of its request or later, after a quorum has
        answered heartbeats sent since then.
        """
        if index < commit_when_asked:
            raise CheckFailed(
                "I14", f"node {node} serves a read at {index}, not at {commit_when_asked}"
            )
        answered = {
            node,
            *(peer for peer, latest in view.rounds.items() if latest > round_when_asked),
        }
        if not is_quorum(answered, view.counted):
            found = ", ".join(map(str, sorted(answered)))
            raise CheckFailed("I14", f"node {node} serves a read confirmed only by {found}")

    def _check_leadership(self, node: int, view: _View, core: Raft) -> None:
        """I13: a leader without a vote hands over in time. I8: every entry that the newest leader
        counts as durable on another node really is durable there.
        """
        view.gone_ticks = 0 if view.may_lead(node) else view.gone_ticks + 1
        if view.gone_ticks > 3 * self._write_ticks_max:
            raise CheckFailed("I13", f"node {node} still leads after its removal was committed")
        if view.term != max(self.leaders):
            return
        for peer, status in core.status().peers:
            index = status.match_index
            disk = self.disks.get(peer)
            # Unlike ``contains``, ``has_stored`` accepts a deleted replica if the leader may not
            # know of that.
            has_stored = not index or (
                disk and disk.has_stored(index, self._term_at(view, index), view.term)
            )
            if not has_stored and peer not in self._lost:
                raise CheckFailed("I8", f"leader {node} counts entry {index} on {peer}: missing")

    def _look_for_figure_8(self, view: _View, events: Sequence[RaftEvent]) -> None:
        """Count the cases in which a quorum holds an entry of an older term, which must not be
        committed by counting. Figure 8 of the Raft paper shows this situation.
        """
        for event in events:
            if type(event) is Receive and isinstance(event.message, AppendReply):
                index = event.message.index
                term = self._term_at(view, index)
                if event.message.success and view.commit < index and 0 < term < view.term:
                    holding = self._nodes_with(index, term)
                    self._coverage["figure 8"] += is_quorum(holding, view.members.current)

    def _nodes_with(self, index: int, term: int) -> set[int]:
        """Nodes on which an entry is durable. Includes nodes that acknowledged it and then lost
        their disk, because the leader cannot know that.
        """
        return {
            node
            for node, disk in self.disks.items()
            if disk.contains(index, term)
            or (node in self._lost and self._lost[node].contains(index, term))
        }

    @staticmethod
    def _term_at(view: _View, index: int) -> int:
        """The term of an entry in the node's log, or 0 if the log has no such entry."""
        return view.log[index - 1].term if 0 < index <= len(view.log) else 0
