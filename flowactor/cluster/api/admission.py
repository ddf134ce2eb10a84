"""Admission control: limits the changes that a node works on at once.

A change that does not fit waits for its turn, for at most half of its timeout. It is refused with
``Overloaded`` after that time, or at once if too much is waiting already. A refused change has had
no effect, so the client sends it again until its own deadline.

Each group has separate limits, so a group without a majority does not block the others. Small and
large changes have separate limits too. Reads and requests about the cluster never wait here.

A ``Window`` is a semaphore with weights. A small change weighs 1, and a large one its size in
bytes.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final, get_args

import trio
from attrs import evolve

from flowactor.cluster.service.context import ADMITTED
from flowactor.concurrency.window import Window
from flowactor.errors import Overloaded, Unavailable
from flowactor.identity import GroupId, NodeId
from flowactor.limits import (
    CHANGES_ACTIVE_MAX,
    CHANGES_WAITING_BYTES_MAX,
    CHANGES_WAITING_MAX,
    LARGE_BYTES_MIN,
    LARGE_IN_FLIGHT_BYTES_MAX,
    OVERLOAD_REPORT_SECONDS,
)
from flowactor.machine.operations import OpenSession
from flowactor.machine.replies import Rejected
from flowactor.machine.requests import CONTROLS, CancelOnce, RunControl, WriteVariable
from flowactor.observability.events import NodeOverloaded, Observer
from flowactor.protocol.bulk import StartBulk
from flowactor.protocol.disk_space import FREE_SPACE, full_disks
from flowactor.protocol.group_health import named
from flowactor.protocol.requests import Answer, Mutation, Request
from flowactor.protocol.sizes import size_of

CHANGES: Final = frozenset(get_args(Mutation)) - {OpenSession}
"""The requests that need admission. Sessions are small, and a client opens only one."""

_WAIT_SHARE: Final = 0.5
"""The share of its timeout that a change may wait. The rest is for committing it."""

REASONS: Final = {
    "count": f"{CHANGES_WAITING_MAX} changes are waiting",
    "bytes": f"{CHANGES_WAITING_BYTES_MAX // 2**20} MiB of changes are waiting",
    "timeout": "changes arrive faster than it can record them",
}
"""The reasons for refusing a change, by the label of their metric."""


def refusal_for_space(body: object, full: tuple[NodeId, ...]) -> Rejected | None:
    """The refusal of a request to a group that these nodes' disks have stopped. Deleting and the
    other controls of runs are allowed, also in bulk. The group stops while a reserve is left, so
    that such requests can still free space.
    """
    cleans_up = (
        isinstance(body, RunControl | CancelOnce)
        or (isinstance(body, StartBulk) and any(body.action == x.command for x in CONTROLS))
        or (isinstance(body, WriteVariable) and body.value is None)
    )
    if cleans_up or type(body) not in CHANGES:
        return None
    return Rejected(Overloaded.__name__, f"{full_disks(named(full))}. {FREE_SPACE}", try_again=True)


class Admission:
    """The changes of this node's clients that are in progress or waiting.

    Args:
        observer: told of refusals, at most once in ``OVERLOAD_REPORT_SECONDS``.
        why_stuck: explains why a group cannot commit anything. Empty if it has a leader.

    Attributes:
        refused: the number of refusals for each of ``REASONS``.
    """

    def __init__(self, observer: Observer, why_stuck: Callable[[GroupId], str]) -> None:
        self._observer: Final = observer
        self._why_stuck: Final = why_stuck
        # By group, and by whether the window is for large changes.
        self._windows: Final[dict[tuple[GroupId, bool], Window]] = {}
        self._reported_at = -math.inf
        self.refused: Final = Counter(dict.fromkeys(REASONS, 0))

    @property
    def waiting(self) -> int:
        """The number of changes that wait for their turn."""
        return sum(window.waiting for window in self._windows.values())

    async def answer(
        self,
        request: Request,
        group: GroupId,
        ask: Callable[[Request, GroupId], Awaitable[Answer]],
    ) -> Answer:
        """Call ``ask`` when it is the request's turn, or refuse the request."""
        size = size_of(request.body)
        is_large = size >= LARGE_BYTES_MIN
        window = self._window(group, is_large=is_large)
        # This identifies the change in its window. Leaving is harmless if it is not inside.
        key = object()
        weight = size if is_large else 1
        # Through this variable, the handler of a small change can leave the window early.
        token = ADMITTED.set(None if is_large else (window, key))
        try:
            if not window.try_enter(key, weight):
                if is_large and self._waiting_bytes() + size > CHANGES_WAITING_BYTES_MAX:
                    return self._refusal(group, "bytes")
                if window.waiting >= CHANGES_WAITING_MAX:
                    return self._refusal(group, "count")
                began = trio.current_time()
                seconds = request.timeout_ms / 1000
                if not await window.wait_to_enter(key, weight, began + seconds * _WAIT_SHARE):
                    return self._refusal(group, "timeout")
                seconds_left = max(seconds - (trio.current_time() - began), 0)
                request = evolve(request, timeout_ms=math.ceil(seconds_left * 1000))
            return await ask(request, group)
        finally:
            window.leave(key)
            ADMITTED.reset(token)

    @contextmanager
    def room_for(self, count: int, group: GroupId) -> Iterator[bool]:
        """Admit this many small changes for the block if all of them fit now. Yields True if so."""
        window, key = self._window(group, is_large=False), object()
        token = ADMITTED.set((window, key))
        try:
            yield count <= CHANGES_ACTIVE_MAX and window.try_enter(key, count)
        finally:
            window.leave(key)
            ADMITTED.reset(token)

    def _window(self, group: GroupId, *, is_large: bool) -> Window:
        window = self._windows.get((group, is_large))
        if window is None:
            window = Window(LARGE_IN_FLIGHT_BYTES_MAX if is_large else CHANGES_ACTIVE_MAX)
            self._windows[group, is_large] = window
        return window

    def _waiting_bytes(self) -> int:
        return sum(each.waiting_size for (_, is_large), each in self._windows.items() if is_large)

    def _refusal(self, group: GroupId, reason: str) -> Rejected:
        """Count and return a refusal. A group without a leader is unavailable, not overloaded."""
        if stuck := self._why_stuck(group):
            return Rejected(Unavailable.__name__, stuck)
        self.refused[reason] += 1
        if trio.current_time() >= self._reported_at + OVERLOAD_REPORT_SECONDS:
            self._reported_at = trio.current_time()
            event = NodeOverloaded(group, REASONS[reason], self.waiting, self.refused.total())
            self._observer(event)
        message = (
            f"the node is overloaded: {REASONS[reason]}. This request had no effect; retry it"
            " later, send fewer requests at once, or raise request_timeout"
        )
        return Rejected(Overloaded.__name__, message, try_again=True)
