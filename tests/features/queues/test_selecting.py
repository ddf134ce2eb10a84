"""``select(queue=)`` finds the runs of a queue, whatever their attribute ``queue`` says."""

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster


@fa.workflow
class Ticket:
    async def run(self, change: dict[str, str | None]) -> None:
        fa.set_attributes(**change)
        await fa.sleep(10)
        raise fa.NonRetryableError("to be forked")


APP = fa.App([Ticket], queues=[fa.Queue("q"), fa.Queue("other")])
STARTS = {
    "in-plain": ("q", {}, {}),
    "out-given": (None, {"queue": "q"}, {}),
    "in-given": ("q", {"queue": "support"}, {}),
    "out-set": (None, {}, {"queue": "q"}),
    "in-set": ("q", {}, {"queue": "other"}),
    "out-other": ("other", {"queue": "q"}, {}),
    "in-removed": ("q", {}, {"queue": None}),
    "in-restored": ("q", {"queue": "support"}, {"queue": "q"}),
}
IN_QUEUE = [name for name in reversed(STARTS) if name.startswith("in-")]


async def start_all(client):
    for name, (queue, attributes, change) in STARTS.items():
        await client.start(Ticket.run, change, id=name, queue=queue, attributes=attributes)
        await trio.sleep(0.1)


async def ids(selection):
    return [run.workflow_id async for run in selection]


@pytest.mark.long
async def test_the_queue_and_the_attribute_are_selected_separately(autojump_clock, tmp_path):
    """That holds for open, closed and forked runs, for pages and counts, and for actions."""
    async with cluster(tmp_path, APP, 1) as c:
        client = c.client(1)
        await start_all(client)
        selection = client.select(queue="q")
        assert await ids(selection) == await ids(client.search("queue=q")) == IN_QUEUE
        first = await selection.page(2, count_max=4)
        rest = await selection.page(after=first.runs[-1])
        assert [run.workflow_id for run in (*first.runs, *rest.runs)] == IN_QUEUE
        assert (first.total, first.is_exact, rest.total, rest.is_exact) == (4, False, 5, True)
        assert await ids(client.select(queue="other")) == ["out-other"]
        assert await ids(client.select(queue="support")) == []
        assert await ids(client.select(queue="q", attributes={"queue": "support"})) == ["in-given"]
        assert await ids(client.search("queue=support")) == ["in-given"], "no queue has this name"
        assert await client.search("attr.queue=q").count() == 5
        await trio.sleep(11)
        assert await ids(client.select(queue="q", status="failed")) == IN_QUEUE
        assert await selection.fork() == 5
        await trio.sleep(11)
        assert sorted(await ids(selection)) == sorted(2 * IN_QUEUE)
        assert await selection.delete() == 10
        assert await selection.count() == 0


@pytest.mark.long
async def test_an_imported_run_is_selected_by_the_queue_in_its_history(autojump_clock, tmp_path):
    """Its export has only the attribute."""
    async with cluster(tmp_path, APP, 1) as c:
        client = c.client(1)
        await start_all(client)
        await client.select().terminate()
        for name in ("in-given", "out-given"):
            export = await client.get_handle(name).export()
            await client.get_handle(name).delete()
            await client.import_run(export)
        assert await ids(client.select(queue="q")) == IN_QUEUE
