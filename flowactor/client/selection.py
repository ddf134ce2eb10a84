"""``Selection``: runs by what they are, to list and to count them."""

from collections import deque
from collections.abc import AsyncIterator
from typing import Final

from flowactor.bridge import checkpoint
from flowactor.client.request_sender import RequestSender, expect
from flowactor.cluster.protocol.requests import RunView, SelectedRuns
from flowactor.cluster.protocol.selection import Criteria, ListPlace, Placed, SelectRuns
from flowactor.limits import COUNTED_RUNS_MAX, REQUEST_NUMBER_MAX

__all__ = ["Selection"]

_PAGE_RUNS: Final = 100


class Selection:
    """The runs that ``Client.select`` describes: newest first, or with ``id_prefix`` by their ids.

    Each call sees all changes that were acknowledged before it. A loop over a selection gets each
    run once that matches all the time, whatever starts or ends meanwhile.
    """

    def __init__(self, sender: RequestSender, criteria: Criteria) -> None:
        self._sender = sender
        self._criteria = criteria

    def __aiter__(self) -> AsyncIterator[RunView]:
        return _Runs(self)

    async def count(self) -> int:
        """The number of runs."""
        page = await self.page(0, count_max=REQUEST_NUMBER_MAX)
        return page.total

    async def page(
        self,
        limit: int = _PAGE_RUNS,
        *,
        after: Placed | None = None,
        count_max: int = COUNTED_RUNS_MAX,
    ) -> SelectedRuns:
        """At most ``limit`` runs, and the number of all. The last page is as fast as the first.

        Args:
            limit: 0 to 1,000.
            after: the last run of the page before.
            count_max: where each group stops counting, if more than type and status are given.
        """
        place = ListPlace(after.started_ns, after.workflow_id, after.run_id) if after else None
        body = SelectRuns(self._criteria, limit, count_max, place)
        return expect(await self._sender.read(body), SelectedRuns)


class _Runs(AsyncIterator[RunView]):
    """Requests a page when the one before is used up."""

    def __init__(self, selection: Selection) -> None:
        self._selection = selection
        self._page: deque[RunView] = deque()
        self._last: RunView | None = None
        self._has_more = True

    async def __anext__(self) -> RunView:
        await checkpoint()
        if not self._page and self._has_more:
            page = await self._selection.page(after=self._last, count_max=0)
            self._page.extend(page.runs)
            self._has_more = len(page.runs) == _PAGE_RUNS
        if not self._page:
            raise StopAsyncIteration
        self._last = self._page.popleft()
        return self._last
