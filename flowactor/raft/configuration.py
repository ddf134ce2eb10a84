"""The members of a group, and the snapshot that replaces deleted entries (thesis 4 and 5)."""

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record
from flowactor.errors import ConfigurationError
from flowactor.identity import NodeId


@record(105)
@frozen
class Configuration:
    """The members of a group, as set by one log entry. A node uses the latest configuration in its
    log, committed or not (thesis 4.1).

    Attributes:
        voters: the members that elect leaders and commit entries.
        learners: members that receive the log but have no vote.
        outgoing: in a joint configuration, the voters before the change. Every decision then needs
            a majority of both sets (thesis 4.3).
        context: opaque data of the driver, agreed upon together with the members.
    """

    voters: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    outgoing: tuple[NodeId, ...] = ()
    context: NotPayload = b""

    def check(self) -> None:
        """Check that this is valid as a founding configuration or as the target of a change.

        Raises:
            ConfigurationError: it is not.
        """
        wrong = [reason for broken, reason in self._complaints() if broken]
        if wrong:
            raise ConfigurationError("these members cannot be a group: " + "; ".join(wrong))

    def _complaints(self) -> list[tuple[bool, str]]:
        named = [*self.voters, *self.learners]
        return [
            (not self.voters, "there is no voter"),
            (len(set(named)) != len(named), f"{named} names a node twice"),
            (any(node < 1 for node in named), "node ids count from 1"),
            (self.is_joint, "it is joint, which is an intermediate state of a membership change"),
        ]

    @property
    def is_joint(self) -> bool:
        return bool(self.outgoing)

    @property
    def quorums(self) -> tuple[tuple[NodeId, ...], ...]:
        """The sets of voters. Decisions need a majority of each."""
        return (self.voters, self.outgoing) if self.outgoing else (self.voters,)

    @property
    def members(self) -> tuple[NodeId, ...]:
        """All members, sorted and without duplicates."""
        return tuple(sorted({*self.voters, *self.outgoing, *self.learners}))

    def votes(self, node: NodeId) -> bool:
        """Whether the node has a vote, in either set."""
        return node in self.voters or node in self.outgoing


@record(106)
@frozen
class Snapshot:
    """Stands for all entries up to ``index``; ``term`` is the term of the last one.

    It includes the committed configuration at that index (rule *snapshot_carries_config*), and the
    index of that configuration's entry, 0 for the founding one.
    """

    index: int
    term: int
    configuration: Configuration
    configuration_index: int = 0
