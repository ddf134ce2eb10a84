"""What waits in a queue: the searches for it, the backlog of each key, and the limits reached."""

from collections import Counter
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.client.queue_lines import lines_of, longest_lines, queue_search
from tests.cluster.harness import cluster
from tests.features.queues.jobs import Job

KEYS = ("", "a", "ab", "a\0", "line\nbreak", "it's \u202e", "L" * 300)


@fa.step
async def work(seconds: float, other: bytes = b"") -> None:
    if seconds < 0:
        raise fa.RetryAfter(-seconds)
    await trio.sleep(seconds)


@fa.workflow
async def call(key: str, seconds: float) -> None:
    other = fa.call(Job.run, queue="q", key="a").to_bytes()  # this place is not the step's own
    await work.options(queue="q", key=key)(seconds, other)


def app_with(**limits):
    return fa.App([Job, call], queues=[fa.Queue("q", **limits), fa.Queue("q2", concurrency=1)])


@pytest.mark.long
@pytest.mark.parametrize("shards", [1, 3])
async def test_each_number_of_a_queue_counts_the_runs_of_its_search(
    autojump_clock, tmp_path, shards
):
    """That holds for runs and steps with any key, beside paused and delayed ones."""
    rng = Random(shards)
    async with cluster(tmp_path, app_with(concurrency=9, per_key=2, shards=shards), 1) as c:
        client, keys = c.client(1), {}
        for number in range(50):
            key = keys[f"r{number}"] = rng.choice(KEYS)
            if rng.random() < 0.4:
                run = await client.start(call, key, 500, id=f"r{number}")
            else:
                options = {"queue": rng.choice(["q", "q", "q2"]), "key": key}
                delay = 500 if rng.random() < 0.1 else 0
                run = await client.start(Job.run, 500, id=f"r{number}", delay=delay, **options)
            if rng.random() < 0.15:
                await trio.sleep(0.1)
                await run.pause()
        await trio.sleep(1)
        queue = await client.queues.describe("q")
        lines = await longest_lines(client, queue, "", 20)
        assert [x.waiting for x in lines] == sorted((x.waiting for x in lines), reverse=True)
        for status, total in (("waiting", queue.waiting), ("running", queue.running)):
            runs = client.search(queue_search(status, "q"))
            counts = Counter([keys[run.workflow_id] async for run in runs])
            assert counts.total() == total > 0
            for line in lines:
                count = line.waiting if status == "waiting" else line.view.running
                found = await client.search(queue_search(status, "q", line.view.key)).count()
                assert count == found == counts[line.view.key]
        some = await longest_lines(client, queue, "a", 2)
        assert some == [line for line in lines if line.view.key.startswith("a")][:2]
        assert await client.select(waiting_in="q").terminate() == queue.waiting
        with pytest.raises(fa.InvalidInput, match="needs a queue"):
            client.search("@key=a")


@pytest.mark.long
@pytest.mark.parametrize(
    "limit", ["concurrency", "per_key", "rate", "rate_per_key", "paused", "RetryAfter"]
)
async def test_a_run_and_a_step_name_the_limit_that_holds_them(autojump_clock, tmp_path, limit):
    """They name no other limit, and lead to the run that has the slot."""
    limits = {limit: fa.Rate(1, per=500) if limit.startswith("rate") else 1}
    has_holder = limit not in ("paused", "RetryAfter")
    async with cluster(tmp_path, app_with(**limits if has_holder else {}), 1) as c:
        client = c.client(1)
        if limit == "paused":
            await client.queues.pause("q")
        await client.start(call, "a", 500 if has_holder else -500, id="first")
        await trio.sleep(1)
        for run in (
            await client.start(Job.run, queue="q", key="a"),
            await client.start(call, "a", 1),
        ):
            await trio.sleep(1)
            (line,) = (await lines_of(client, await run.describe())).values()
            assert (line.view.key, list(line.limits)) == ("a", [limit])
            if has_holder:
                assert [x.workflow_id async for x in client.search(line.holders("q"))] == ["first"]
