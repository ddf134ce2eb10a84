"""A replay may take longer than the limit for code without an ``await``, and longer than one
attempt of a request.
"""

import time

import pytest

import flowactor as fa
from flowactor.cluster.user_code import watchdog
from flowactor.limits import NANOSECONDS

pytestmark = [pytest.mark.processes, pytest.mark.long]

PAGES = 40
PAUSE_SECONDS = []
"""The first item slows the code down. A test adds it once the run has finished."""


@fa.step
async def save(page: int) -> None:
    pass


@fa.workflow
class Import:
    def __init__(self) -> None:
        self.done = 0

    async def run(self) -> None:
        for page in range(PAGES):
            for seconds in PAUSE_SECONDS:
                time.sleep(seconds)  # noqa: ASYNC251
            await fa.compute(f"page {page}", int, page)
            self.done += 1
        await save(PAGES)

    @fa.query
    def progress(self) -> int:
        return self.done


@pytest.fixture(autouse=True)
def _short_limit(monkeypatch):
    monkeypatch.setattr(watchdog, "_REQUEST_NS", NANOSECONDS)
    yield
    PAUSE_SECONDS.clear()


async def test_a_long_finished_run_can_be_queried_and_forked(node_of):
    """The limit applies between two awaits, as it did while the run was open."""
    async with node_of(fa.App([Import]), embedded=False) as node:
        run = await node.client.start(Import.run)
        await run.result()
        PAUSE_SECONDS.append(0.05)
        assert await run.query(Import.progress) == PAGES
        fork = await run.fork("save", id="again")
        await fork.result()


async def test_a_query_that_is_sent_again_joins_its_replay(node_of):
    """Otherwise each attempt would start over, and none would ever finish."""
    async with node_of(fa.App([Import]), embedded=False) as node:
        run = await node.client.start(Import.run)
        await run.result()
        PAUSE_SECONDS.append(0.05)
        async with fa.connect(node.address, request_timeout=1.0) as client:
            for _ in range(30):
                try:
                    assert await client.get_handle(run.id).query(Import.progress) == PAGES
                    break
                except fa.DeadlineExceeded:
                    continue
            else:
                pytest.fail("the query was never answered")
