"""The keyed actor that stores the checkpoints of one thread. It sees only serialized values.

Large values are stored as deltas (see ``deltas``).

``delta_of`` returns None unless a ``Blob`` is a delta. A delta names its base only by channel and
version. So a channel's value that could be a base, because it is large or is itself a delta, must
never be replaced or deleted on its own (``tests/ext/langgraph``).
"""

from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

import flowactor as fa
from flowactor.ext.langgraph.deltas import BYTES_MIN, Blob, as_delta, delta_of
from flowactor.extending import apply_delta, base_number, may_store_deltas

PAGE_BYTES: Final = 1024 * 1024
"""``read`` returns this much at a time, because a whole checkpoint may not fit into one answer."""

BlobKey = tuple[str, str, str, str, int]
"""(namespace, channel, version, "", 0) for the value of a channel, and
(namespace, "", checkpoint id, task id, index) for a write.
"""
Writer = tuple[str, int]
"""The call of a step, and the number of its attempt."""


@dataclass
class Stored:
    """A checkpoint without the values of its channels."""

    id: str
    parent: str | None
    checkpoint: Blob
    metadata: Blob
    versions: dict[str, str]


@dataclass
class Write:
    """A value that a task has written to a channel since a checkpoint."""

    task_path: str
    task_id: str
    index: int
    channel: str


@dataclass
class Found:
    """A checkpoint with the keys of its channels' values, and its writes in LangGraph's order."""

    stored: Stored
    values: dict[str, BlobKey]
    writes: list[tuple[Write, BlobKey]]


@fa.actor
@dataclass
class GraphThread:
    """The checkpoints of one LangGraph thread. Add this class to your app, and use ``Saver``.

    The value of a channel is stored once for each of its versions, as a delta if it is large.
    """

    thread: str
    # ``latest`` has the newest checkpoint id of each namespace (the graph, or a subgraph).
    # ``checkpoints`` is keyed by namespace and id. ``attempts`` has the highest attempt number of
    # each step that was retried.
    latest: fa.Map[str, str] = field(default_factory=fa.Map)
    checkpoints: fa.Map[tuple[str, str], Stored] = field(default_factory=fa.Map)
    writes: fa.Map[BlobKey, Write] = field(default_factory=fa.Map)
    blobs: fa.Map[BlobKey, Blob] = field(default_factory=fa.Map)
    attempts: fa.Map[str, int] = field(default_factory=fa.Map)

    @fa.update
    def take_over(self, writer: Writer) -> None:
        """Refuse all further writes of this step's earlier attempts, which may still be running."""
        step, attempt = writer
        newest = self.attempts.get(step, 1)
        if attempt < newest:
            raise fa.NonRetryableError(
                f"attempt {newest} of this step has taken over the thread {self.thread!r}"
            )
        if attempt > newest:
            self.attempts[step] = attempt

    @fa.update
    def put(self, writer: Writer, namespace: str, stored: Stored, new: dict[str, Blob]) -> None:
        """Store a checkpoint, and the values of the channels that have changed."""
        self.take_over(writer)
        self.checkpoints[namespace, stored.id] = stored
        self.latest[namespace] = max(stored.id, self.latest.get(namespace, ""))
        for channel, blob in new.items():
            key = _key(namespace, channel, stored.versions[channel])
            known = self.blobs.get(key, ("", b""))
            if len(known[1]) < BYTES_MIN and not delta_of(known):  # a base must never change
                self.blobs[key] = self._packed(namespace, channel, stored.parent, blob)

    @fa.update
    def append(self, writer: Writer, namespace: str, stored: Stored, new: dict[str, Blob]) -> bool:
        """Like ``put``, but only if the checkpoint follows the latest one. Return False if another
        caller has added a checkpoint meanwhile, so that one of the two would be lost.
        """
        self.take_over(writer)
        if (namespace, stored.id) in self.checkpoints:  # the request was repeated
            return True
        if self.latest.get(namespace) not in (None, stored.parent):
            return False
        self.put(writer, namespace, stored, new)
        # Its id is lower than its parent's if the caller's clock is behind.
        self.latest[namespace] = stored.id
        return True

    @fa.update
    def put_writes(
        self, writer: Writer, namespace: str, checkpoint_id: str, new: list[tuple[Write, Blob]]
    ) -> None:
        """Store a task's writes. Only those to special channels replace an earlier write."""
        self.take_over(writer)
        for write, blob in new:
            key = (namespace, "", checkpoint_id, write.task_id, write.index)
            # LangGraph gives special channels, such as errors and interrupts, negative indexes.
            if write.index < 0 or key not in self.writes:
                self.writes[key] = write
                self.blobs[key] = self._packed(namespace, write.channel, checkpoint_id, blob)

    def _packed(self, namespace: str, channel: str, after: str | None, blob: Blob) -> Blob:
        """The stored form of a new value for a channel, which follows the checkpoint ``after``."""
        # Find the channel's previous version. A delta from the saver names it, and is expanded
        # because it may be stored against another base.
        if sent := delta_of(blob):
            version = sent.version
            blob = self._whole(namespace, blob)
        elif len(blob[1]) >= BYTES_MIN and (
            before := self.checkpoints.get((namespace, after or ""))
        ):
            version = before.versions.get(channel, "")
        else:
            return blob
        base = self.blobs.get(_key(namespace, channel, version))
        if base is None or not may_store_deltas():
            return blob
        # ``base_number`` picks an earlier version as the base, to keep chains of deltas short.
        delta = delta_of(base)
        number = delta.number + 1 if delta else 1  # counts the versions since the last full value
        wanted = base_number(number)
        if wanted is None:
            return blob
        while (delta := delta_of(base)) and delta.number > wanted:
            version = delta.version
            base = self.blobs[_key(namespace, channel, delta.version)]
        return as_delta(blob, self._whole(namespace, base)[1], channel, version, number)

    def _whole(self, namespace: str, blob: Blob) -> Blob:
        """Return the complete value, by applying a delta to its base, which may be a delta too."""
        if (delta := delta_of(blob)) is None:
            return blob
        base = self.blobs.get(_key(namespace, delta.channel, delta.version))
        try:
            earlier = b"" if base is None else self._whole(namespace, base)[1]
            return delta.format, apply_delta(blob[1], earlier, delta.size)
        except ValueError as error:
            raise fa.NotFound(
                f"thread {self.thread!r} lacks version {delta.version} of {delta.channel}: {error}"
            ) from None

    @fa.query
    def is_delta(self, key: BlobKey) -> bool:
        """True if this value is stored as a delta. The saver of flowactor 0.9.0 asks this."""
        return delta_of(self.blobs.get(key, ("", b""))) is not None

    @fa.query
    def find(self, namespace: str, checkpoint_id: str | None) -> Found | None:
        """A checkpoint, by default the latest one of the namespace."""
        stored = self.checkpoints.get((namespace, checkpoint_id or self.latest.get(namespace, "")))
        if stored is None:
            return None
        keys = {name: _key(namespace, name, version) for name, version in stored.versions.items()}
        prefix = (namespace, "", stored.id)
        write_keys = takewhile(lambda key: key[:3] == prefix, self.writes.keys_from(prefix))
        writes = [(self.writes[key], key) for key in write_keys]
        writes.sort(key=lambda each: (each[0].task_path, each[0].task_id, each[0].index))
        return Found(stored, {name: key for name, key in keys.items() if key in self.blobs}, writes)

    @fa.query
    def read(self, keys: list[BlobKey]) -> list[Blob]:
        """The values of the first keys. The list is empty only if the thread has been deleted."""
        blobs: list[Blob] = []
        size = 0
        for key in takewhile(self.blobs.__contains__, keys):
            blob = self.blobs[key]
            _, data = blob
            delta = delta_of(blob)
            size += delta.size if delta else len(data)
            if blobs and size > PAGE_BYTES:
                break
            # A key begins with its namespace.
            blobs.append(self._whole(key[0], blob))
        return blobs

    @fa.query
    def ids(self) -> list[tuple[str, str]]:
        """The namespace and the id of each checkpoint."""
        return list(self.checkpoints)


def _key(namespace: str, channel: str, version: str) -> BlobKey:
    return namespace, channel, version, "", 0
