"""The recipes in the guides do what their text says."""

import datetime as dt
import runpy
from types import SimpleNamespace

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster
from tests.docs.blocks import BLOCK, DOCS

pytestmark = pytest.mark.long


@pytest.fixture
def recipe(tmp_path):
    """Returns the names that the first example under a heading defines."""

    def load(page, heading):
        section = (DOCS / "guides" / page).read_text().partition(f"## {heading}\n")[2]
        path = tmp_path / "recipe.py"
        path.write_text(f"import flowactor as fa\n{BLOCK.search(section)[2]}")
        return SimpleNamespace(**runpy.run_path(str(path), run_name=__name__ + "_example"))

    return load


async def test_batches(recipe, tmp_path, autojump_clock, capsys):
    """Full batches are written at once, and the rest after five seconds. None is empty."""
    batcher = recipe("actors.md", "Collect items into batches").Batcher
    async with cluster(tmp_path, fa.App([batcher]), 1) as c:
        for rows, soon, later in ((107, [100], [7]), (100, [100], [])):
            for number in range(rows):
                await c.client(1).get_actor(batcher, "acme").signal(batcher.add, str(number))
            for seconds, sizes in ((3, soon), (6, later)):
                await trio.sleep(seconds)
                assert capsys.readouterr().out.splitlines() == [f"writing {n} rows" for n in sizes]


async def test_waking(recipe, tmp_path, autojump_clock):
    """Only the runs that wait for the item continue."""
    code = recipe("search.md", "Wake all runs that wait for something")
    async with cluster(tmp_path, fa.App([code.Backorder]), 1) as c:
        client = c.client(1)
        runs = [await client.start(code.Backorder.run, item) for item in ("tea", "tea", "rum")]
        await trio.sleep(1)
        await code.announce(client, "tea")
        await trio.sleep(1)
        assert [(await run.describe()).status.is_open for run in runs] == [False, False, True]


async def test_expiry(recipe, tmp_path, autojump_clock):
    """The second run is admitted after its deadline."""
    send = recipe("queues.md", "Drop runs that have waited too long").send_reminder
    queue = fa.Queue("mails", rate=fa.Rate(1, per=20))
    async with cluster(tmp_path, fa.App([send], queues=[queue]), 1) as c:
        expires = dt.datetime.fromtimestamp(c.node(1).group.clock.now_ns() / 1e9 + 10, dt.UTC)
        runs = [await c.client(1).start(send, to, expires, queue=queue) for to in ("ann", "bob")]
        assert [await run.result() for run in runs] == ["sent to ann", "expired"]


@fa.workflow(name="Order", version=1)
async def old_order(order_id: str) -> int:
    return 1


@fa.workflow(name="Order", version=2)
async def new_order(order_id: str) -> int:
    return 2


async def test_trying_a_version(recipe, tmp_path, autojump_clock):
    """A few starts get the new version, none after the rollback, and all those by name."""
    start = recipe("changing_code.md", "Trying a version on some of the starts").start_order
    async with cluster(tmp_path, fa.App([old_order, new_order]), 1) as c:
        client = c.client(1)
        for number in range(100):
            await start(client, f"order-{number}")
        tried = await client.search("type=Order version=2").count()
        assert 2 <= tried <= 8
        for number in range(100):
            await start(client, f"later-{number}", percent=0)
        assert await client.search("type=Order version=2").count() == tried
        assert await client.execute("Order", "by name") == 2
