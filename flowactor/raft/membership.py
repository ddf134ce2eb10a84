"""The configurations in a log, and the steps from one to the next (thesis 4).

A configuration takes effect when it is appended to the log, committed or not, and is reverted when
it is truncated. A change by one voter takes one step. Any other change goes through a joint
configuration. The leader leaves it as soon as it is committed.

**Why both kinds of change.** With single steps only, replacing one of 3 voters would pass through 2
voters, where any failure stops the group, or through 4, where the loss of a zone may stop it. With
joint configurations only, the common changes would need two entries. If configurations took effect
when they are applied, a follower could start an election with outdated members (etcd issues 11284
and 7625).

**Costs.** There are two code paths, and truncating the log can roll a configuration back. A joint
change whose new majority fails stops the group until enough nodes of both sets return. With 2
voters, no protocol tolerates the loss of one during a change.

An opaque ``context`` in the configuration carries addresses and directory ids.
"""

from collections.abc import Iterable

from attrs import define, field

from flowactor.codec.records import decode, encode
from flowactor.identity import NodeId
from flowactor.raft.configuration import Configuration
from flowactor.raft.entries import Entry, EntryKind


@define(eq=False)
class ConfigurationHistory:
    """The configurations of one log.

    Attributes:
        node: the node with this log.
        history: (index, configuration), oldest first: the latest configuration known to be
            committed, and all later ones.
        current: the latest configuration.
        peers: its members without this node.
        electors: the peers that have a vote.
        is_voter: this node has a vote.
        index: the index of the current configuration's entry; 0 for the founding one.
    """

    node: NodeId
    history: list[tuple[int, Configuration]]
    current: Configuration = field(init=False)
    peers: tuple[NodeId, ...] = field(init=False)
    electors: tuple[NodeId, ...] = field(init=False)
    is_voter: bool = field(init=False)
    index: int = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._update_current()

    def _update_current(self) -> None:
        self.index, self.current = self.history[-1]
        self.peers = tuple(member for member in self.current.members if member != self.node)
        self.electors = tuple(filter(self.current.votes, self.peers))
        self.is_voter = self.current.votes(self.node)

    @property
    def may_campaign(self) -> bool:
        """Whether this node has a vote in any configuration that could still prevail.

        A leader that removes itself thus may campaign until its removal is committed. If only its
        own log has that entry, no other node can win an election (rule *self_removed_leader*).
        """
        return any(configuration.votes(self.node) for _, configuration in self.history)

    @property
    def decides_alone(self) -> bool:
        """True if this node is the only voter."""
        return all(voters == (self.node,) for voters in self.current.quorums)

    def append(self, entries: Iterable[Entry]) -> None:
        """Entries were appended to the log."""
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION:
                self.history.append((entry.index, decode(entry.data)))
                self._update_current()

    def cut_from(self, first: int) -> None:
        """Entries from ``first`` on were removed: return to the configuration before them."""
        # The first configuration is committed and is never truncated, so the list cannot run empty.
        while self.history[-1][0] >= first:
            self.history.pop()
        self._update_current()

    def committed(self, index: int) -> None:
        """Entries up to ``index`` are committed: forget configurations that they replaced."""
        while len(self.history) > 1 and self.history[1][0] <= index:
            del self.history[0]


def configuration_entry(term: int, index: int, configuration: Configuration) -> Entry:
    return Entry(term, index, EntryKind.CONFIGURATION, encode(configuration))


def next_configuration(present: Configuration, wanted: Configuration) -> Configuration:
    """The first step towards ``wanted``.

    If the voters differ by at most one node, any two majorities overlap, and the step is ``wanted``
    itself (thesis 4.1). Otherwise it is the joint configuration.
    """
    if len(set(present.voters) ^ set(wanted.voters)) <= 1:
        return wanted
    # The third argument is ``outgoing``, the old voters.
    return Configuration(wanted.voters, wanted.learners, present.voters, wanted.context)
