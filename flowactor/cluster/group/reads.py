"""Makes the reads of one group linearizable (Raft thesis, section 6.4).

A node's own state may be behind. So before it reads, it asks the leader for the current commit
index, the *read index*, and waits until it has applied the log that far.

A read passes through three stages. New: requested by this node, or by a peer while this node
leads. *Asked*: a request to the leader's core is in flight. *Indexed*: the leader returned a read
index, which this node has yet to apply. All new reads share one request, known by its token. When a
request can no longer be answered, this node's reads become new again, and peers must ask elsewhere.

A read must never join a request that was sent before the read began. That request's index might
lack a write that has been acknowledged since.
"""

import heapq

from attrs import Factory, define

from flowactor.concurrency import Promise
from flowactor.identity import NodeId

RemoteRead = tuple[NodeId, int]
"""A peer, and the token of its request."""


@define
class _Round:
    """The reads that share one token."""

    local: list[Promise[None]] = Factory(list)
    remote: list[RemoteRead] = Factory(list)
    asked_ns: int = 0


class Reads:
    """Bookkeeping only: the group actor sends the requests. Tokens count from 1."""

    def __init__(self) -> None:
        self._new = _Round()
        self._asked: dict[int, _Round] = {}
        # A heap of (read index, token, readers). The unique token breaks ties.
        self._indexed: list[tuple[int, int, list[Promise[None]]]] = []
        self._tokens = 0

    @property
    def has_new(self) -> bool:
        return bool(self._new.local or self._new.remote)

    @property
    def is_waiting(self) -> bool:
        """Whether any read is pending."""
        return self.has_new or bool(self._asked or self._indexed)

    def add_local(self, promise: Promise[None]) -> None:
        self._new.local.append(promise)

    def add_remote(self, peer: NodeId, token: int) -> None:
        self._new.remote.append((peer, token))

    def take_remote(self) -> list[RemoteRead]:
        """Remove and return the reads of peers: this node does not lead, so they must ask again."""
        remote = self._new.remote
        self._new.remote = []
        return remote

    def take(self, now_ns: int) -> int:
        """Assign a new token to all new reads, for a request sent now."""
        self._tokens += 1
        self._new.asked_ns = now_ns
        self._asked[self._tokens] = self._new
        self._new = _Round()
        return self._tokens

    def answer(self, token: int, index: int, applied: int) -> list[RemoteRead]:
        """Record the read index for a token. Returns the peers to pass it on to. Unknown tokens are
        ignored.
        """
        asked = self._asked.pop(token, None)
        if asked is None:
            return []
        if index <= applied:
            _release(asked.local)
        elif asked.local:
            heapq.heappush(self._indexed, (index, token, asked.local))
        return asked.remote

    def refuse(self, token: int) -> list[RemoteRead]:
        """Give up a token that will get no answer. Returns the peers that must ask elsewhere."""
        asked = self._asked.pop(token, None)
        if asked is None:
            return []
        self._new.local.extend(promise for promise in asked.local if not promise.done)
        return asked.remote

    def refuse_older(self, before_ns: int) -> list[RemoteRead]:
        """``refuse`` all tokens requested before ``before_ns``: a message was lost, or the leader
        changed. Also drops abandoned reads, which would otherwise pile up without a leader.
        """
        self._new.local = [promise for promise in self._new.local if not promise.done]
        old = [token for token, asked in self._asked.items() if asked.asked_ns < before_ns]
        return [remote for token in old for remote in self.refuse(token)]

    def applied(self, index: int) -> None:
        """Release the reads up to ``index``, which this node has applied."""
        while self._indexed:
            read_index, _, readers = self._indexed[0]
            if read_index > index:
                break
            heapq.heappop(self._indexed)
            _release(readers)


def _release(promises: list[Promise[None]]) -> None:
    for promise in promises:
        promise.set(None)
