"""Detects a data directory that was replaced by an older copy.

A node's votes and acknowledgements are stored in its directory. If the directory is replaced from a
backup or a snapshot of a virtual machine, the node forgets the latest ones, and could then help to
elect a leader that lacks committed entries.

So a node writes a mark into its directory at each start, and every ``MARK_SECONDS`` if it has
synced anything since. A mark is an increasing count and a random word chosen at each start. The
node states its mark in every hello and sends each new one to the peers that it votes with, which
store the latest. A node with a lower count, or with the same count and another word, is refused
before any Raft message. It is told the expected mark, and stops permanently if it has never had
that one. A copy passes if no mark was written after it was taken. A hello that the network has
delayed is refused in the same way, but the node then finds that its current mark is not behind, and
connects again. So only the node itself ever reports an old copy.

For example:

1. Node 1 has the mark 5, and somebody takes a snapshot of its disk.
2. The node keeps working, and its peers store its mark 9.
3. The snapshot is restored. Node 1 starts, writes the mark 6, and greets a peer.
4. The peer refuses it and names the mark 9. Node 1 sees that it has lost data, and stops.

The peers that know the latest mark may be down when an old copy starts, and others let it in. So
each new mark is sent together with the known marks of the sender's other partners in voting. A node
that finds a mark of its own there which it has never had stops too. Nodes of level 1 have no marks
and are always accepted.

**Why marks.** A copy has the same directory id as the original. Terms and commit indexes cannot
reveal it either, because a follower that was merely down also has lower ones. The random word
distinguishes two copies that have both continued from the same point. A copy that is refused must
stop permanently, because each restart would raise its count until it was accepted.

**Costs.** A busy node needs one extra sync every 10 seconds, and one for each mark that it
receives. A copy that is newer than the last mark is not detected. Closing that gap would take an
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
from flowactor.storage import DirectoryMark, Marks, MarksFile
from flowactor.storage.background_jobs import ask
from flowactor.transport.hello import Hello, facts_of, outdated_hello

MARK_DIGITS: Final = 6
"""Length of the random word, which distinguishes two processes started from the same directory."""


def is_behind(mark: DirectoryMark | None, known: DirectoryMark | None) -> bool:
    """True if a directory with ``mark`` is an old copy, given that its node has once had
    ``known``.
    """
    if mark is None or known is None:
        return False
    return known.count > mark.count or (known.count == mark.count and known.word != mark.word)


def latest(marks: Marks, heard: Marked, own: NodeId) -> Marks:
    """``marks`` updated with a peer's marks."""
    others = dict(marks.others)
    for node, text in heard.marks:
        mark = DirectoryMark.parse(text)
        known = others.get(node)
        if mark is not None and node != own and (known is None or mark.count > known.count):
            others[node] = mark
    return evolve(marks, others=others)


class DiskMarks:
    """The marks of one node. The callbacks must not block.

    Args:
        node: the id of this node.
        disk: stores the marks.
        word: a random word for this process.
        send: sends marks to the connected peers that may vote with this node or share its machine.
        on_outdated: called with the expected mark if this node's own directory is an old copy.
        on_failure: called with disk errors.

    Raises:
        StorageError: the first mark could not be made durable, for another reason than a full disk.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        disk: Disk,
        word: str,
        send: Callable[[Marked], None],
        on_outdated: Callable[[DirectoryMark], None],
        on_failure: Callable[[StorageError], None],
    ) -> None:
        self._node: Final = node
        self._file: Final = MarksFile(disk)
        self._worker: Final = disk.worker("marks")
        self._word: Final = word
        self._send: Final = send
        self._on_outdated: Final = on_outdated
        self._on_failure: Final = on_failure
        self._marks = self._file.marks
        """All known marks. For this node, the durable one."""
        # This node's next mark, until it is durable. Peers must not learn of it earlier, or a crash
        # would make this directory look like an old copy.
        self._next: DirectoryMark | None = DirectoryMark(self._file.next_count, word)
        self._is_writing = False
        try:
            self._file.write(evolve(self._marks, own=self._next))
        except StorageFull as error:
            on_failure(error)  # until there is space, the previous mark stays in use
        else:
            self._marks = self._file.marks
            self._next = None

    @property
    def own(self) -> str:
        """The mark for this node's hello; empty if the disk was full at its first start."""
        return str(self._marks.own or "")

    async def run(self, clock: Clock, seconds: float, synced: Callable[[], int]) -> None:
        """Write new marks while the node runs.

        Args:
            clock: the clock of this node.
            seconds: the interval between marks.
            synced: returns a count of syncs; an unchanged count needs no new mark.
        """
        syncs_before = 0
        while True:
            await clock.sleep(seconds)
            syncs = synced()
            if syncs != syncs_before and self._next is None:
                self._next = DirectoryMark(self._file.next_count, self._word)
            syncs_before = syncs
            if self._next is not None:
                self._write()

    # -- others -----------------------------------------------------------------------------------

    def expected(self, theirs: Hello) -> DirectoryMark | None:
        """The latest known mark of the sender, if its hello has an older one, else None."""
        known = self._marks.others.get(NodeId(theirs.node))
        return known if is_behind(_mark_of(theirs), known) else None

    def refusal(self, theirs: Hello) -> str | None:
        """Returns why the sender of a hello must be refused, or None."""
        known = self.expected(theirs)
        return None if known is None else outdated_hello(theirs.node, str(known))

    def on_greeted(self, theirs: Hello) -> None:
        """Record the mark of an accepted peer."""
        mark = _mark_of(theirs)
        if mark is not None:
            self.on_marks(Marked(((NodeId(theirs.node), str(mark)),)))

    def on_marks(self, heard: Marked) -> None:
        """Handle marks that a peer has sent."""
        for node, text in heard.marks:
            mark = DirectoryMark.parse(text)
            if node == self._node and mark is not None:
                self.on_own_mark(mark)
        marks = latest(self._marks, heard, self._node)
        if marks != self._marks:
            self._marks = marks
            self._write()

    def on_own_mark(self, known: DirectoryMark) -> None:
        """Check this node's directory against a mark that another node knows of it."""
        if is_behind(self._marks.own, known):
            self._on_outdated(known)

    def close(self) -> None:
        """Write pending marks and close the file. Blocks."""
        self._worker.close()
        self._file.close()

    # -- the file ---------------------------------------------------------------------------------

    def _write(self) -> None:
        """Write the known marks in the background. Later changes go into the next write."""
        if self._is_writing:
            return
        self._is_writing = True
        marks = evolve(self._marks, own=self._next or self._marks.own)
        ask(self._worker, lambda: self._file.write(marks), partial(self._written, marks))

    def _written(self, marks: Marks, error: StorageError | None) -> None:
        """Announce this node's mark if it is new, and write again if marks changed meanwhile."""
        self._is_writing = False
        if error is not None:
            self._on_failure(error)  # if the disk is full, the next mark tries again
            return
        if marks.own != self._marks.own:
            self._marks = evolve(self._marks, own=marks.own)
            self._next = None
            known = {**self._marks.others, self._node: self._marks.own}
            self._send(Marked(tuple((node, str(mark)) for node, mark in sorted(known.items()))))
        if self._next is not None or marks != self._marks:
            self._write()


def _mark_of(hello: Hello) -> DirectoryMark | None:
    return DirectoryMark.parse(facts_of(hello).get("mark", ""))
