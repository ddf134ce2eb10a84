"""A Django task is shown by its own name, although all tasks share one workflow type.

Nothing here needs Django: a task is a run of ``django_task`` with the attribute ``task``.
"""

from collections import Counter
from datetime import UTC, datetime
from functools import partial
from itertools import count, islice
from random import Random

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import flowactor as fa
from flowactor.cli.run_tables import run_row
from flowactor.client.connection.system import SystemEntropy
from flowactor.cluster.service.task_statistics import count_open_tasks
from flowactor.extending import as_job
from flowactor.identity import TASK_TYPE, slot_of
from flowactor.levels import DORMANT_TASK_TOTALS
from flowactor.machine.migration import busy_slots
from flowactor.machine.owners.waits import DEFAULT_WAITS, HandoverWait, Occasion
from flowactor.observability.events import AttemptFailed, RunFailed
from flowactor.web.task_rows import short_ids
from flowactor.web.visit import Site
from tests.cluster.harness import TrioClock, cluster
from tests.features.messages.conftest import add_group
from tests.released.recordings import recording
from tests.web.reading import browser, check_numbers, get, section, words

pytestmark = pytest.mark.long

SECONDS = {"shop.mail": 1, "shop.resize": 3, "crm.sync": 2}
FATES = ("completed", "failed", "executing", "retrying", "delayed", "waiting")
ALERTS: list[str] = []


@fa.step(name=TASK_TYPE, retry=fa.RetryPolicy(initial_interval=9000, maximum_interval=9000))
async def body(fate: str, seconds: int) -> None:
    await trio.sleep(9000 if fate == "executing" else seconds)
    if fate == "failed":
        raise fa.NonRetryableError("no such customer")
    if fate == "retrying":
        raise ConnectionError("refused")


@fa.workflow(name=TASK_TYPE)
async def task(fate: str, seconds: int) -> None:
    await body(fate, seconds)


@fa.workflow
async def chore() -> None:
    await fa.sleep(9000)


@fa.step
async def alert(failed: fa.FailedRun) -> None:
    ALERTS.append(failed.task)


QUEUES = [fa.Queue(name, concurrency=100) for name in ("default", "heavy")]
APP = fa.App([as_job(task, is_task=True), chore], queues=QUEUES, on_failure=alert)


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Pages take the time from the same clock as the nodes."""
    ALERTS.clear()
    monkeypatch.setattr("flowactor.web.site.Site", partial(Site, clock=TrioClock()))
    return TrioClock()


async def enqueue(client, name, queue, fate):
    delay = 9000 if fate == "delayed" else None
    return await client.start(
        task, fate, SECONDS[name], queue=queue, attributes={"task": name}, delay=delay
    )


async def for_all_queues(action):
    for queue in QUEUES:
        await action(queue.name)


@pytest.mark.parametrize(("seed", "kept"), [(0, None), (1, None), (1, 3)])
async def test_every_task_is_counted_under_its_name(
    tmp_path, autojump_clock, clock, monkeypatch, seed, kept
):
    """Also if it waited since before the period, is dormant, or has moved to another group."""
    # The tasks never finish, so a move would wait ten minutes for them.
    monkeypatch.setitem(DEFAULT_WAITS, Occasion.PLANNED, HandoverWait(1, 5))
    monkeypatch.setattr(busy_slots, "LONG_WAIT_NS", 5_000_000_000)
    random = Random(seed)
    jobs = [
        (random.choice([*SECONDS]), random.choice(QUEUES).name, random.choice(FATES))
        for _ in range(36)
    ]
    admitted = [job for job in jobs if job[2] != "waiting"]
    async with cluster(tmp_path, APP, 1, seconds=500, waiting_runs=kept) as c:
        client = c.client(1)
        await (await enqueue(client, "shop.mail", "default", "completed")).result()
        await client.start(chore, attributes={"task": "shop.mail"}, queue="heavy", delay=9000)
        await for_all_queues(client.queues.pause)
        for job in admitted[::2]:
            await enqueue(client, *job)
        await trio.sleep(20)
        since = datetime.fromtimestamp(clock.now_ns() / 1e9 - 5, UTC)
        await for_all_queues(client.queues.resume)
        for job in admitted[1::2]:
            await enqueue(client, *job)
        await trio.sleep(20)
        await for_all_queues(client.queues.pause)
        for job in (job for job in jobs if job[2] == "waiting"):
            await enqueue(client, *job)
        if seed:
            await add_group(c)
        await trio.sleep(2)
        found = await client.cluster.statistics(since, 60, 1)
        failing = (await client.status()).failing
        gauges = (await c.node(1).metrics.read())["flowactor_task_runs"]

    def named(wanted):
        return Counter(name for name, _, fate in jobs if fate == wanted)

    now_open = [job for job in jobs if job[2] not in ("completed", "failed")]
    assert {(x.task, x.queue, x.state): x.count for x in found.open_tasks} == Counter(now_open)
    assert gauges == Counter((name, state) for name, _, state in now_open)
    assert Counter({x.task: x.completed for x in found.tasks}) == named("completed")
    assert Counter({x.task: x.failed for x in found.tasks}) == named("failed") == Counter(ALERTS)
    assert {x.task: x.count for x in failing} == named("retrying")
    for each in found.tasks:
        lengths = [round(length / 1e9) for length in each.durations_ns]
        assert lengths == [SECONDS[each.task]] * each.completed


async def add_and_count(c, added, total):
    """Returns the number of SQLite instructions that it takes to count the tasks."""
    ids = (name for name in map(str, count()) if slot_of(name) == 0)
    for name in islice(ids, total - added, total):
        options = {"id": name, "attributes": {"task": "shop.mail"}, "delay": 9000}
        await c.client(1).start(task, "delayed", 1, queue="default", **options)
    await trio.sleep(30)
    state, instructions = c.node(1).group.state, []
    state._reader.set_progress_handler(lambda: bool(instructions.append(1)), 1)
    counts = {x.state: x.count for x in count_open_tasks(state.select)}
    assert counts == {"delayed": total, "executing": 1}
    return len(instructions)


@recording(APP, level=DORMANT_TASK_TOTALS - 1, waiting_runs=0)
async def tasks_before_totals(c):
    await c.client(1).start(task, "executing", 1, queue="heavy", attributes={"task": "crm.sync"})
    await add_and_count(c, 3, 3)


async def test_counting_does_not_read_dormant_tasks(tmp_path, autojump_clock):
    """SQLite works equally hard for any number in a hash slot, also after an upgrade."""
    async with tasks_before_totals.upgraded(tmp_path) as c:
        assert await add_and_count(c, 0, 3) >= await add_and_count(c, 20, 23)


async def test_pages_metrics_and_spans_name_the_task(tmp_path, autojump_clock, monkeypatch):
    """The workflow type still finds and counts all tasks."""
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(spans := InMemorySpanExporter()))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)
    async with cluster(tmp_path, APP, 1, entropy=SystemEntropy()) as c:
        client = c.client(1)
        for fate in ("completed", "failed", "failed", "executing"):
            await enqueue(client, "shop.resize", "heavy", fate)
        for fate in ("failed", "retrying"):
            last = await enqueue(client, "crm.sync", "default", fate)
        await trio.sleep(5)
        page = await get(client)
        assert "shop.resize 1 0 0 0 0 1 2 3.0 s 3.0 s" in words(section(page, "tasks"))
        assert "crm.sync 1" in words(section(page, "failing"))
        assert "shop.resize 2" in words(section(page, "errors"))
        assert TASK_TYPE not in words(page)
        assert await check_numbers(client, page)
        assert "crm.sync 0 0 1 0 0" in words(await get(client, "/queues"))
        assert words(await get(client, f"/?type={TASK_TYPE}")).count("shop.resize") == 4
        assert "crm.sync" in run_row(await last.describe())
        assert "ConnectionError in crm.sync" in (await client.status()).problems[0].summary
        metrics = c.node(1).metrics.text({})
    for line in (
        'task_runs_closed_total{task="shop.resize",status="failed"} 2',
        'task_attempts_total{task="crm.sync",outcome="failed"} 2',
        'task_duration_seconds_count{task="shop.resize"} 3',
        'step_attempts_total{step="django_task",outcome="failed"} 4',
    ):
        assert f"flowactor_{line}" in metrics
    by_name = {span.name: span.attributes for span in spans.get_finished_spans()}
    assert by_name["run shop.resize"]["flowactor.workflow.type"] == TASK_TYPE
    assert by_name["step crm.sync"]["flowactor.task"] == "crm.sync"


async def test_log_events_name_the_task(tmp_path, autojump_clock):
    """Their step and their workflow type are the same for all tasks."""
    async with cluster(tmp_path, APP, 1) as c:
        await (await enqueue(c.client(1), "crm.sync", "default", "failed")).wait()
        await trio.sleep(1)
        for kind in (AttemptFailed, RunFailed):
            assert [event.task for event in c.seen(kind)] == ["crm.sync"]


@fa.step(name=TASK_TYPE)
async def decline(job: dict) -> None:
    raise fa.NonRetryableError("no such customer")


@fa.workflow(name=TASK_TYPE)
async def declined(job: dict) -> None:
    await decline(job)


async def test_the_list_shows_the_arguments_and_distinct_ids_of_tasks(tmp_path, autojump_clock):
    """The arguments follow a debounce, and a large one hides neither the others nor the error."""
    name = {"task": "shop.mail"}
    ids = [f"fffe91418841{number:020x}" for number in (0xA1, 0xA2)]
    async with cluster(tmp_path, fa.App([declined]), 1) as c:
        client = c.client(1)
        site = fa.web.asgi(client, allow=lambda _: True)
        for workflow_id, length in zip(ids, (1000, 100_000), strict=True):
            job = {"args": ["<b>" * length], "kwargs": {"order": 7}}
            await (await client.start(declined, job, id=workflow_id, attributes=name)).wait()
        for edit in (1, 2):
            call = fa.call(declined, {"args": [], "kwargs": {"edit": edit}}, attributes=name)
            await client.debounce(call, id="page", quiet=600)
            await trio.sleep(1)
            page = await get(site, "/")
            assert f"shop.mail edit={edit}" in words(page)
        assert f'title="&#39;{"&lt;b&gt;" * 300}' in page  # the tooltip has more than the row
        async with browser(client) as http:
            for short_id in ("000000a1", "…000000a1"):
                assert (await http.get("/", params={"q": short_id})).url.params["id"] == ids[0]
    error = "NonRetryableError: no such customer (flowactor.errors)"
    assert f"…000000a1 shop.mail '{'<b>' * 12}<b…, order=7 {error}" in words(page)
    assert "…000000a2 shop.mail 300 kB of arguments" in words(page)


@given(st.lists(st.text("af@1-T", max_size=40).map(lambda text: f"{text}{'0' * 20}")))
def test_shortened_ids_differ_if_the_ids_do(ids):
    """Also if they differ only in the part that is normally left out."""
    ids += [f"{name}@2027-01-04T03:00:00Z" for name in ("shop.rates", "shop.carts")]
    assert len(set(short_ids(ids).values())) == len(set(ids))
