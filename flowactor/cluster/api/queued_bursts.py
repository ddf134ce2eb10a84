"""Keeps all groups busy after a burst of queued starts, by reporting its order to the queue.

Each group sends a queue its share of a burst in one piece. The queue would therefore admit a
hundred runs of one group, and then a hundred of the next, while the other processes are idle. The
node that received the starts knows their real order, in which the groups alternate.

The report is only a hint. No start waits for it, and losing it costs nothing but speed.

**Rejected alternatives.** Passing the starts on a few at a time would make their callers wait for
many round trips between groups. A queue that preferred idle groups would break the order of runs
that were started one after another.

**Limits.** A start that is resent after a lost answer has an old position, which the burst must not
overtake. The queue recognizes it by its time, so this is only as exact as the clocks of the groups.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from attrs import Factory, define

from flowactor.limits import BURST_STARTS_MAX, BURST_STARTS_MIN
from flowactor.machine.replies import Rejected, Started
from flowactor.protocol.requests import Answer

ReportOrder = Callable[[str, list[str], int], None]
"""Sends a queue the ids of runs, in the order of their starts, and the time of the first start.
It must not wait.
"""


@define
class _Burst:
    """Starts in one queue, each of which arrived while another was still in progress."""

    began_ns: int
    run_ids: list[str] = Factory(list)
    in_progress: int = 0
    most_in_progress: int = 0


class QueuedBursts:
    """The queued starts of this node's clients that are in progress."""

    def __init__(self, report: ReportOrder, now_ns: Callable[[], int]) -> None:
        self._now_ns: Final = now_ns
        self._report: Final = report
        self._latest: Final[dict[str, _Burst]] = {}

    async def follow(self, queue: str, run_id: str, start: Awaitable[Answer]) -> Answer:
        """Wait for the answer to a start, which comes once the queue has heard of the run."""
        end = self.begin(queue, run_id)
        answer = None
        try:
            answer = await start
            return answer
        finally:
            end(answer)

    def begin(self, queue: str, run_id: str) -> Callable[[Answer | None], None]:
        """Note that a start is in progress. Call the result with its answer, or with None."""
        burst = self._latest.get(queue)
        if burst is None or len(burst.run_ids) == BURST_STARTS_MAX:
            burst = self._latest[queue] = _Burst(self._now_ns())
        burst.run_ids.append(run_id)
        burst.in_progress += 1
        burst.most_in_progress = max(burst.most_in_progress, burst.in_progress)
        return partial(self._end, queue, burst, run_id)

    def _end(self, queue: str, burst: _Burst, run_id: str, answer: Answer | None) -> None:
        # A run that existed before has an old position, which the others must not overtake.
        is_old = isinstance(answer, Started) and not answer.created
        if answer is None or is_old or isinstance(answer, Rejected):
            burst.run_ids.remove(run_id)
        burst.in_progress -= 1
        if burst.in_progress:
            return
        if self._latest.get(queue) is burst:
            del self._latest[queue]
        if burst.most_in_progress >= BURST_STARTS_MIN and burst.run_ids:
            self._report(queue, burst.run_ids, burst.began_ns)
