"""Checks who may keep leading, who may disturb a leader, and whose silence counts.

``stepped`` first updates the node's ``_NodeView`` from the events, and then checks the effects
against that view. For example, if no majority has answered a leader for ``ELECTION_TICKS_MAX``
ticks and it still leads, the check fails.

The leader may reassign a node's runs after ``LEASE_TICKS`` of silence.

The checker counts ticks and messages independently of the cores. It checks the rules
*check_quorum_steps_down*, *stalled_disk_loses_leadership*, *disruptive_server_ignored*,
*prevote_carries_term* and *leader_waits_a_lease_before_reassigning*. Violations rarely corrupt
anything, but they keep a cluster from making progress (I38, I40).
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from attrs import Factory, define

from flowactor.identity import NodeId
from flowactor.limits import (
    BEAT_SECONDS,
    ELECTION_TICKS_MAX,
    ELECTION_TICKS_MIN,
    NANOSECONDS,
    OWNER_LEASE_SECONDS,
    RECEIVING_TICKS_MAX,
    TICK_SECONDS,
)
from flowactor.ports import Clock
from flowactor.raft import (
    Append,
    AppendReply,
    Effects,
    LogWrite,
    Message,
    Raft,
    RaftEvent,
    Receive,
    Receiving,
    Restored,
    Role,
    Tick,
    TimeoutNow,
    Vote,
    VoteReply,
    WakeGroup,
    WritePersisted,
)
from flowactor.simulation.checks.consensus.group_members import LEADER, Members, is_quorum
from flowactor.simulation.coverage import Coverage
from flowactor.simulation.failure import CheckFailed

_TICK_NS: Final = round(TICK_SECONDS * NANOSECONDS)
_SLACK_NS: Final = round((BEAT_SECONDS + TICK_SECONDS) * NANOSECONDS)
"""How much later than its node a group may have heard a peer, because messages wait in its mailbox.
"""
LEASE_TICKS: Final = OWNER_LEASE_SECONDS / TICK_SECONDS


@define(eq=False)
class _NodeView:
    """The checker's view of one process of a node.

    Attributes:
        members: the configurations in its log.
        leader: the leader that it knows, or 0.
        silence: peer -> ticks since its last message.
        unanswered: peer -> ticks since it last answered an append or heartbeat of this term.
        leader_silence: ticks since the last append of its term.
        led_ticks: ticks since it became leader.
        writing: (number, tick, first entry or 0) of writes not yet durable, oldest first.
        saved: term and vote, including those being written.
        voting: number of the last write that changed them.
        votes: nodes that voted for it in its current term.
        restored_term: the term on its disk at the start. Votes in it are for an earlier process.
        has_led: True if it has led in its current term.
        uncommitted: (last entry, tick) of entries it wrote as leader, oldest first.
        slowest: longest time until one of these entries was committed, in ticks.
        commit: commit index after its last step.
        reshaped: True if the members changed while it led.
        gone_ticks: ticks it has led after its removal was committed.
        promised: term -> nodes that granted it a pre-vote.
        outdated_leaders: leader of an older term -> tick of its last unanswered append.
        removed_candidates: non-member that asked this leader for a vote -> tick of the request.
        spoken: peer -> tick of this leader's last message to it, other than answers to votes.
        heard_terms: later terms that messages of this step allow it to enter.
        owed: highest term that messages of this step require it to enter.
        free: nodes that asked for a pre-vote in this step while no leader was known to be alive.
        quiet: True while its group is quiet and does not count ticks.
        clock: clock of its machine.
        begun_ns: start of the process on that clock.
        has_begun: True after its first step. Messages handled there may have waited for any time.
        heard_ns: peer -> time of its last message in this group.
        excused: peer -> ``Receiving`` events since its last append or reply to an append.
    """

    members: Members
    term: int
    clock: Clock
    silence: dict[int, int] = Factory(dict)
    unanswered: dict[int, int] = Factory(dict)
    role: Role = Role.FOLLOWER
    leader: int = 0
    ticks: int = 0
    leader_silence: int = 0
    led_ticks: int = 0
    writing: list[tuple[int, int, int]] = Factory(list)
    saved: tuple[int, int] = (0, 0)
    voting: int = 0
    votes: set[int] = Factory(set)
    restored_term: int = 0
    has_led: bool = False
    uncommitted: deque[tuple[int, int]] = Factory(deque)
    slowest: int = 0
    commit: int = 0
    reshaped: bool = False
    gone_ticks: int = 0
    promised: dict[int, set[int]] = Factory(dict)
    outdated_leaders: dict[int, int] = Factory(dict)
    removed_candidates: dict[int, int] = Factory(dict)
    spoken: dict[int, int] = Factory(dict)
    heard_terms: set[int] = Factory(set)
    owed: int = 0
    free: set[int] = Factory(set)
    quiet: bool = False
    begun_ns: int = 0
    has_begun: bool = False
    heard_ns: dict[int, int] = Factory(dict)
    excused: dict[int, int] = Factory(dict)

    def written(self, node: int, write: LogWrite) -> None:
        """Apply a write to the log, which may change the members."""
        known = self.members.current
        self.members.written(write)
        if self.members.current is not known:
            self.update_peers(node)

    def update_peers(self, node: int) -> None:
        """Update the peers after a change of members. New ones start without silence."""
        self.reshaped = True
        peers = [member for member in self.members.current.members if member != node]
        self.silence = {peer: self.silence.get(peer, 0) for peer in peers}
        self.unanswered = {peer: self.unanswered.get(peer, 0) for peer in peers}

    @property
    def overdue_ticks(self) -> int:
        """Ticks for which it has been writing an entry that a quorum already has durable."""
        if not self.writing:
            return 0
        _, begun_tick, first_index = self.writing[0]
        is_committed = 0 < first_index <= self.commit
        return self.ticks - begun_tick if is_committed else 0

    @property
    def in_lease(self) -> bool:
        """True if it leads, or has heard its leader within the shortest election timeout."""
        # A later term in this step ends the lease, although ``term`` is not updated yet.
        if any(term > self.term for term in self.heard_terms):
            return False
        alive = bool(self.leader) and self.leader_silence < ELECTION_TICKS_MIN
        return self.role is Role.LEADER or alive


class LeadershipChecker:
    """Checks elections and silence in one group.

    Args:
        coverage: counts rare states.
    """

    def __init__(self, coverage: Coverage) -> None:
        self._coverage: Final = coverage
        # The view of each node's latest process, by node id.
        self._sights: Final[dict[int, _NodeView]] = {}
        # (term, peer) for each peer that the leader of that term has not heard for a whole lease.
        self._silent: Final[set[tuple[int, int]]] = set()

    def recovered(self, node: int, restored: Restored, clock: Clock) -> None:
        """A replica has started with what its disk held, on a machine with this clock."""
        members = Members(restored.configuration, restored.entries)
        state = restored.hard_state
        now_ns = clock.monotonic_ns()
        saved = state.term, state.vote
        view = _NodeView(
            members, state.term, clock, saved=saved, restored_term=state.term, begun_ns=now_ns
        )
        view.update_peers(node)
        self._sights[node] = view

    def stepped(self, node: int, core: Raft, events: Sequence[RaftEvent], effects: Effects) -> None:
        """Check one step of a core before its effects are carried out."""
        view = self._sights[node]
        was_quiet = view.quiet
        ticked = self._take(node, view, events)
        if view.owed > view.term and not effects.status_changed:
            raise CheckFailed("I40", f"node {node} ignores term {view.owed}, of which it was told")
        # ``led``: it led before this step. ``led_on``: it did, and its term is still the same.
        led_on = led = view.role is LEADER
        first_term = view.term
        if effects.status_changed:
            is_same_term = self._changed(node, view, core)
            led_on = led and is_same_term
        for event in events:
            if type(event) is WakeGroup:
                self._check_reported_silence(node, view, event, slept=was_quiet)
        if led_on and view.role is not LEADER:
            self._check_step_down(node, view, effects)
        if (ticked or not led_on) and view.role is LEADER:
            self._note_silence(view)
            if led_on:
                self._check_leads(node, view)
                self._check_removed_candidates(node, view)
        if effects.write is not None:  # a change of members comes after all that ticks do
            view.written(node, effects.write)
        # A node may hold back its answers while a write is pending.
        could_speak = not view.writing
        for peer, message in effects.messages:
            view.outdated_leaders.pop(peer, None)
            if not isinstance(message, VoteReply):
                view.spoken[peer] = view.ticks
                view.removed_candidates.pop(peer, None)
            elif message.pre and not message.granted:
                terms = range(first_term, view.term + 1)  # it may pass through all of them
                self._check_refused(node, peer, message.term, terms)
            elif message.pre and (not led or view.role is LEADER):
                self._check_granted(node, view, peer)  # a leader may step down in this step first
        if effects.write is not None:
            # Only now: the messages above must be judged without this step's own write.
            self._writes(view, effects.write)
        if view.votes and not view.has_led:
            self._check_elected(node, view)
        if ticked and view.outdated_leaders and could_speak:
            self._check_outdated_leaders(node, view)
        if view.heard_terms or view.free:
            view.heard_terms.clear()
            view.free.clear()
        view.owed = 0
        view.commit = core.commit_index
        view.has_begun = view.has_begun or bool(events)

    def is_leading(self, node: int) -> bool:
        """True if this node leads after its last step."""
        return self._sights[node].role is Role.LEADER

    def check_reassigned(self, term: int, owner: int) -> None:
        """The runs of ``owner`` were reassigned in this term.

        Raises:
            CheckFailed: the leader had not waited for a lease of silence.
        """
        if (term, owner) not in self._silent:
            raise CheckFailed(
                "I21", f"node {owner} lost its runs in term {term} without a lease of silence"
            )

    # -- events -----------------------------------------------------------------------------------

    def _take(self, node: int, view: _NodeView, events: Sequence[RaftEvent]) -> bool:
        """Count messages and ticks. Returns True if time passed."""
        ticked = False
        slept = view.quiet
        leader = view.leader
        for event in events:
            if type(event) is Receive:
                if view.has_begun:
                    view.heard_ns[event.sender] = view.clock.monotonic_ns()
                self._heard(view, event.sender, event.message)
                if type(event.message) in (Append, AppendReply):
                    view.excused.pop(event.sender, None)
                if type(event.message) is Append and event.message.term >= view.term:
                    leader = event.sender
            elif type(event) is Receiving:
                self._receiving(view, event.peer, leader)
            elif type(event) is WritePersisted:
                while view.writing and view.writing[0][0] <= event.number:
                    del view.writing[0]
            elif type(event) is Tick and not slept:
                ticked = True
                self._tick(NodeId(node), view)
        while view.uncommitted:
            last_index, written_tick = view.uncommitted[0]
            if last_index > view.commit:
                break
            view.uncommitted.popleft()
            view.slowest = max(view.slowest, view.ticks - written_tick)
        return ticked

    @staticmethod
    def _receiving(view: _NodeView, peer: int, leader: int) -> None:
        """A large message is still arriving, which excuses the peer's silence for a limited
        time.
        """
        view.excused[peer] = view.excused.get(peer, 0) + 1
        if view.excused[peer] > RECEIVING_TICKS_MAX:
            return
        if peer == leader:
            view.leader_silence = 0
        elif view.role is LEADER and peer in view.silence:
            view.silence[peer] = view.unanswered[peer] = 0

    @staticmethod
    def _tick(node: NodeId, view: _NodeView) -> None:
        view.ticks += 1
        view.leader_silence += 1
        view.led_ticks += 1
        if view.role is Role.LEADER:
            possible_configurations = view.members.since(view.commit)
            is_gone = not any(members.votes(node) for members in possible_configurations)
            view.gone_ticks = view.gone_ticks + 1 if is_gone else 0
        for peer in view.silence:
            view.silence[peer] += 1
            view.unanswered[peer] += 1

    def _heard(self, view: _NodeView, sender: int, message: Message) -> None:
        """Record a received message: the silence that it ends, and the term that it announces."""
        if sender in view.silence:
            view.silence[sender] = 0
        term = message.term
        if type(message) is AppendReply:
            if term == view.term and sender in view.unanswered:
                view.unanswered[sender] = 0
            self._hear_term(view, term)
        elif type(message) is Append:
            if term >= view.term:
                view.leader_silence = 0
            else:
                view.outdated_leaders.setdefault(sender, view.ticks)
            self._hear_term(view, term)
        else:
            self._heard_other(view, sender, message)

    def _heard_other(self, view: _NodeView, sender: int, message: Message) -> None:
        term = message.term
        if isinstance(message, Vote) and sender not in view.members.current.members:
            self._coverage["stranger asked for votes"] += 1
        match message:
            case Vote(pre=True):  # a pre-vote does not oblige anyone to enter its term
                if not view.in_lease:
                    view.free.add(sender)
                if view.role is Role.LEADER and term <= view.term + 1:
                    self._asked(view, sender)
            # A real vote request allows its term (``heard_terms``), but does not require it
            # (``owed``).
            case Vote(transfer=transfer):
                if term > view.term and (transfer or not view.in_lease):
                    view.heard_terms.add(term)
            # The leader hands over, so this node may begin the next term without a pre-vote.
            case TimeoutNow():
                if term == view.term:
                    view.heard_terms.add(term + 1)
            case VoteReply(pre=True, granted=True):
                view.promised.setdefault(term, set()).add(sender)
            case VoteReply(granted=True) if view.restored_term < term == view.term:
                view.votes.add(sender)
            case _:
                self._hear_term(view, term)

    @staticmethod
    def _asked(view: _NodeView, sender: int) -> None:
        """Note a candidate that is not a member.

        It may have asked before it received the leader's last message, so it is ignored for an
        election timeout after that. A node that hears a leader waits that long before it campaigns.
        """
        spoken = view.spoken.get(sender)
        heard = spoken is not None and view.ticks - spoken < ELECTION_TICKS_MIN
        if sender not in view.members.current.members and not heard:
            view.removed_candidates.setdefault(sender, view.ticks)

    @staticmethod
    def _hear_term(view: _NodeView, term: int) -> None:
        """Note a message that requires this node to enter its term."""
        if term > view.term:
            view.heard_terms.add(term)
            view.owed = max(view.owed, term)

    def _check_reported_silence(
        self, node: int, view: _NodeView, wake: WakeGroup, *, slept: bool
    ) -> None:
        """Check how long the node's failure detector claims not to have heard a peer. By the node's
        own clock, right or wrong, that must not exceed the time since the group heard it.
        """
        peer = wake.node
        ticks = wake.silent_ticks
        passed_ns = view.clock.monotonic_ns() - view.heard_ns.get(peer, view.begun_ns)
        if ticks * _TICK_NS > passed_ns + _SLACK_NS:
            raise CheckFailed(
                "I21",
                f"node {node} hears that node {peer} is silent for {ticks} ticks, but heard it"
                f" {passed_ns / NANOSECONDS:.3f} s ago",
            )
        if peer in view.silence:
            view.silence[peer] = max(view.silence[peer], ticks)
            view.unanswered[peer] = max(view.unanswered[peer], ticks)
        if slept and ticks and not view.quiet:
            self._coverage["quiet group woken by a silence"] += 1

    # -- effects ----------------------------------------------------------------------------------

    def _changed(self, node: int, view: _NodeView, core: Raft) -> bool:
        """Check a new status. Returns True if the term is still the same."""
        status = core.status()
        if status.term < view.owed:
            raise CheckFailed("I40", f"node {node} ignores term {view.owed}, of which it was told")
        same_term = status.term == view.term
        if not same_term and status.term not in view.heard_terms:
            # The node has begun this term itself, which takes the pre-votes of a quorum.
            promised = {node, *view.promised.get(status.term, ())}
            if not is_quorum(promised, view.members.current):
                would = ", ".join(map(str, sorted(promised)))
                raise CheckFailed(
                    "I40",
                    f"node {node} enters term {status.term} without a message that requires it, and"
                    f" with pre-votes only of {would}",
                )
        if not same_term:
            view.promised.clear()
            view.outdated_leaders.clear()
            view.votes.clear()
            view.has_led = False
        if status.role is Role.LEADER and not (same_term and view.role is Role.LEADER):
            view.led_ticks = view.slowest = 0
            view.uncommitted.clear()
            view.has_led = True
            view.reshaped = False
        if status.role is not Role.LEADER:
            view.removed_candidates.clear()
            view.spoken.clear()
        if view.quiet and not status.quiet:  # ticks were not counted while it was quiet
            view.leader_silence = 0
            for peer, ticks in view.silence.items():
                if ticks < ELECTION_TICKS_MAX:
                    view.silence[peer] = view.unanswered[peer] = 0
        view.quiet = status.quiet
        view.term, view.role, view.leader = status.term, status.role, status.leader
        return same_term

    def _note_silence(self, view: _NodeView) -> None:
        """Record for which peers the leader may now reassign runs."""
        for peer, ticks in view.silence.items():
            if ticks >= LEASE_TICKS:
                self._silent.add((view.term, peer))

    def _check_leads(self, node: int, view: _NodeView) -> None:
        """Check after each tick that a leader still has followers and a working disk."""
        follow = {
            peer
            for peer, ticks in view.unanswered.items()
            if min(ticks, view.led_ticks) < ELECTION_TICKS_MAX
        }
        if not is_quorum({node, *follow}, view.members.current):
            found = ", ".join(map(str, sorted(follow))) or "nobody"
            raise CheckFailed("I38", f"node {node} still leads, answered only by {found}")
        # The core may measure two ticks more than this checker: it sees a commit at its next tick,
        # and a tick may follow the append in the same step, before the write is seen here.
        if view.overdue_ticks > max(ELECTION_TICKS_MIN, 3 * (view.slowest + 2)):
            raise CheckFailed(
                "I38",
                f"node {node} still leads, although its disk has taken {view.overdue_ticks} ticks"
                " for an entry that a quorum has durable",
            )

    @staticmethod
    def _check_step_down(node: int, view: _NodeView, effects: Effects) -> None:
        """A leader stepped down in its own term.

        With followers and a working disk it may only do so after its removal. Then it must hand
        over, unless no other node has its whole log.
        """
        follow = {peer for peer, ticks in view.unanswered.items() if ticks < ELECTION_TICKS_MIN}
        is_followed = is_quorum({node, *follow}, view.members.current)
        if not is_followed or view.overdue_ticks > ELECTION_TICKS_MIN:
            return
        if view.members.current.votes(NodeId(node)):
            # After a change of members, the core may have counted another quorum than this one.
            if not view.reshaped:
                text = f"node {node} steps down, although it has a quorum and a working disk"
                raise CheckFailed("I40", text)
        elif view.gone_ticks < ELECTION_TICKS_MAX and not any(
            isinstance(message, TimeoutNow) for _, message in effects.messages
        ):
            raise CheckFailed("I38", f"removed leader {node} does not hand over")

    @staticmethod
    def _writes(view: _NodeView, write: LogWrite) -> None:
        """Record a new write, and whether it changes the term or the vote."""
        first = write.entries[0].index if write.entries else 0
        view.writing.append((write.number, view.ticks, first))
        if (state := write.hard_state) is not None and (state.term, state.vote) != view.saved:
            view.saved, view.voting = (state.term, state.vote), write.number
        if first and view.role is Role.LEADER:
            view.uncommitted.append((write.entries[-1].index, view.ticks))

    @staticmethod
    def _check_elected(node: int, view: _NodeView) -> None:
        """A node with the votes of a quorum must lead, even if the votes were delayed. Once another
        node leads the term, later changes of members cannot make these votes a quorum.
        """
        if view.leader in (0, node) and is_quorum({node, *view.votes}, view.members.current):
            raise CheckFailed(
                "I32", f"node {node} is elected in term {view.term}, but does not lead"
            )

    @staticmethod
    def _check_outdated_leaders(node: int, view: _NodeView) -> None:
        """A leader of an older term must be told of the newer one."""
        for leader, tick in view.outdated_leaders.items():
            if view.ticks - tick > ELECTION_TICKS_MAX:
                raise CheckFailed("I38", f"node {node} does not answer outdated leader {leader}")

    @staticmethod
    def _check_removed_candidates(node: int, view: _NodeView) -> None:
        """A removed node that campaigns must be told of its removal by the leader."""
        for stranger, tick in view.removed_candidates.items():
            if view.ticks - tick > ELECTION_TICKS_MAX:
                raise CheckFailed(
                    "I38", f"leader {node} does not tell node {stranger} of its removal"
                )

    @staticmethod
    def _check_granted(node: int, view: _NodeView, peer: int) -> None:
        """Check a granted pre-vote, to a member or a former one."""
        if peer not in view.free:
            raise CheckFailed(
                "I38",
                f"node {node} grants node {peer} a pre-vote, but heard leader {view.leader}"
                f" {view.leader_silence} ticks ago",
            )
        if not view.writing:
            return
        oldest_pending, _, _ = view.writing[0]
        if view.voting >= oldest_pending:
            raise CheckFailed(
                "I40", f"node {node} grants node {peer} a pre-vote before its last vote is durable"
            )

    @staticmethod
    def _check_refused(node: int, peer: int, term: int, terms: range) -> None:
        """Check a refused pre-vote: its answer must carry the sender's term."""
        if term not in terms:
            raise CheckFailed(
                "I40", f"node {node} of term {terms[-1]} refuses node {peer} with term {term}"
            )
