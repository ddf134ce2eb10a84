"""Detects a data directory that was replaced by an older copy.

A node's votes and acknowledgements are stored in its directory. If the directory is replaced from a
backup or a snapshot of a virtual machine, the node forgets the latest ones, and could then help to
elect a leader that lacks committed entries.

So a node writes a version into its directory at each start, and every ``DIRECTORY_VERSION_SECONDS``
if it has synced anything since. A version is an increasing count and a random word chosen at each
start. The node states its version in every hello and sends each new one to the peers that it votes
with, which store the latest. A node with a lower count, or with the same count and another word, is
refused before any Raft message. It is told the expected version, and stops permanently if it has
never had that one. A copy passes if no version was written after it was taken. A hello that the
network has delayed is refused in the same way, but the node then finds that its current version is
not behind, and connects again. So only the node itself ever reports an old copy.

For example:

1. Node 1 has the version 5, and somebody takes a snapshot of its disk.
2. The node keeps working, and its peers store its version 9.
3. The snapshot is restored. Node 1 starts, writes the version 6, and greets a peer.
4. The peer refuses it and names the version 9. Node 1 sees that it has lost data, and stops.

The peers that know the latest version may be down when an old copy starts, and others let it in. So
each new version is sent together with the known versions of the sender's other partners in voting.
A node that finds a version of its own there which it has never had stops too. Nodes of level 1 have
no versions and are always accepted.

A node keeps the version of a member however long that member is silent. It drops the version of a
node that has left the cluster, because such a node is refused whatever its version. So the file and
the messages grow with the size of the cluster, and not with its age.

**Why versions.** A copy has the same directory id as the original. Terms and commit indexes cannot
reveal it either, because a follower that was merely down also has lower ones. The random word
distinguishes two copies that have both continued from the same point. A copy that is refused must
stop permanently, because each restart would raise its count until it was accepted.

**Costs.** A busy node needs one extra sync every 10 seconds, and one for each version that it
receives. A copy that is newer than the last version is not detected. Closing that gap would take an
extra sync for every commit.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from attrs import evolve

from flowactor.errors import StorageError, StorageFull
from flowactor.identity import NodeId
from flowactor.ports import Clock, Disk
from flowactor.protocol.peer_messages import Marked
from flowactor.storage import DirectoryVersion, KnownVersions, VersionsFile
from flowactor.storage.background_jobs import ask
from flowactor.transport.hello import Hello, facts_of, outdated_hello

VERSION_WORD_DIGITS: Final = 6
"""Length of the random word, which distinguishes two processes started from the same directory."""


def is_behind(version: DirectoryVersion | None, known: DirectoryVersion | None) -> bool:
    """True if a directory with ``version`` is an old copy, given that its node has once had
    ``known``.
    """
    if version is None or known is None:
        return False
    return known.count > version.count or (
        known.count == version.count and known.word != version.word
    )


def latest(versions: KnownVersions, heard: Marked, own: NodeId) -> KnownVersions:
    """``versions`` updated with a peer's versions."""
    others = dict(versions.others)
    for node, text in heard.marks:
        version = DirectoryVersion.parse(text)
        known = others.get(node)
        if version is not None and node != own and (known is None or version.count > known.count):
            others[node] = version
    return evolve(versions, others=others)


class VersionTracker:
    """The versions of one node. The callbacks must not block.

    Args:
        node: the id of this node.
        disk: stores the versions.
        word: a random word for this process.
        is_member: returns whether a node is known to be a member of the cluster.
        send: sends versions to the connected peers that may vote with this node or share its
            machine.
        on_outdated: called with the expected version if this node's own directory is an old copy.
        on_failure: called with disk errors.

    Raises:
        StorageError: the first version could not be made durable, for another reason than a full
            disk.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        disk: Disk,
        word: str,
        is_member: Callable[[NodeId], bool],
        send: Callable[[Marked], None],
        on_outdated: Callable[[DirectoryVersion], None],
        on_failure: Callable[[StorageError], None],
    ) -> None:
        self._node: Final = node
        self._file: Final = VersionsFile(disk)
        self._worker: Final = disk.worker("marks")
        self._word: Final = word
        self._send: Final = send
        self._on_outdated: Final = on_outdated
        self._on_failure: Final = on_failure
        self._is_member: Final = is_member
        # Releases up to 0.8.0 kept departed nodes, so the file may be too full for another write.
        self._versions = _without(self._file.versions, lambda other: not is_member(other))
        """All known versions. For this node, the durable one."""
        # This node's next version, until it is durable. Peers must not learn of it earlier, or a
        # crash would make this directory look like an old copy.
        self._next: DirectoryVersion | None = DirectoryVersion(self._file.next_count, word)
        self._is_writing = False
        try:
            self._file.write(evolve(self._versions, own=self._next))
        except StorageFull as error:
            on_failure(error)  # until there is space, the previous version stays in use
        else:
            self._versions = self._file.versions
            self._next = None

    @property
    def own(self) -> str:
        """The version for this node's hello; empty if the disk was full at its first start."""
        return str(self._versions.own or "")

    async def run(self, clock: Clock, seconds: float, synced: Callable[[], int]) -> None:
        """Write new versions while the node runs.

        Args:
            clock: the clock of this node.
            seconds: the interval between versions.
            synced: returns a count of syncs; an unchanged count needs no new version.
        """
        syncs_before = 0
        while True:
            await clock.sleep(seconds)
            syncs = synced()
            if syncs != syncs_before and self._next is None:
                self._next = DirectoryVersion(self._file.next_count, self._word)
            syncs_before = syncs
            if self._next is not None:
                self._write()

    # -- others -----------------------------------------------------------------------------------

    def expected(self, theirs: Hello) -> DirectoryVersion | None:
        """The latest known version of the sender, if its hello has an older one, else None."""
        known = self._versions.others.get(NodeId(theirs.node))
        return known if is_behind(_version_of(theirs), known) else None

    def refusal(self, theirs: Hello) -> str | None:
        """Returns why the sender of a hello must be refused, or None."""
        known = self.expected(theirs)
        return None if known is None else outdated_hello(theirs.node, str(known))

    def on_greeted(self, theirs: Hello) -> None:
        """Record the version of an accepted peer."""
        version = _version_of(theirs)
        if version is not None:
            heard = Marked(((NodeId(theirs.node), str(version)),))
            self._keep(latest(self._versions, heard, self._node))

    def on_versions(self, heard: Marked) -> None:
        """Handle versions that a peer has sent. An older peer also sends departed nodes."""
        for node, text in heard.marks:
            version = DirectoryVersion.parse(text)
            if node == self._node and version is not None:
                self.on_own_version(version)
        known = self._versions.others
        wanted = (mark for mark in heard.marks if mark[0] in known or self._is_member(mark[0]))
        self._keep(latest(self._versions, Marked(tuple(wanted)), self._node))

    def forget(self, has_departed: Callable[[NodeId], bool]) -> None:
        """Drop the versions of the nodes that have left the cluster."""
        self._keep(_without(self._versions, has_departed))

    def _keep(self, versions: KnownVersions) -> None:
        if versions != self._versions:
            self._versions = versions
            self._write()

    def on_own_version(self, known: DirectoryVersion) -> None:
        """Check this node's directory against a version that another node knows of it."""
        if is_behind(self._versions.own, known):
            self._on_outdated(known)

    def close(self) -> None:
        """Write pending versions and close the file. Blocks."""
        self._worker.close()
        self._file.close()

    # -- the file ---------------------------------------------------------------------------------

    def _write(self) -> None:
        """Write the known versions in the background. Later changes go into the next write."""
        if self._is_writing:
            return
        self._is_writing = True
        versions = evolve(self._versions, own=self._next or self._versions.own)
        ask(self._worker, lambda: self._file.write(versions), partial(self._written, versions))

    def _written(self, versions: KnownVersions, error: StorageError | None) -> None:
        """Announce this node's version if it is new, and write any that changed meanwhile."""
        self._is_writing = False
        if error is not None:
            self._on_failure(error)  # if the disk is full, the next version tries again
            return
        if versions.own != self._versions.own:
            self._versions = evolve(self._versions, own=versions.own)
            self._next = None
            known = {**self._versions.others, self._node: self._versions.own}
            self._send(
                Marked(tuple((node, str(version)) for node, version in sorted(known.items())))
            )
        if self._next is not None or versions != self._versions:
            self._write()


def _without(versions: KnownVersions, is_dropped: Callable[[NodeId], bool]) -> KnownVersions:
    others = {node: each for node, each in versions.others.items() if not is_dropped(node)}
    return evolve(versions, others=others)


def _version_of(hello: Hello) -> DirectoryVersion | None:
    return DirectoryVersion.parse(facts_of(hello).get("mark", ""))
