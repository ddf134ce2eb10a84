"""Limits, order and life of queued runs."""

import pytest
import trio

import flowactor as fa
from flowactor.limits import OWNER_LEASE_SECONDS, QUEUE_BACKLOG_MAX, RESEND_SECONDS
from flowactor.machine.queues import policy
from flowactor.observability.events import DeclarationIgnored
from tests.cluster.pasts import own_queues
from tests.features.messages.conftest import add_group
from tests.features.queues.crashes import crash, kill_and_elect, on_one_and_three
from tests.features.queues.jobs import Echo, Job, Laps, Parent, app_with, most_at_once


async def results(runs):
    return [await run.result() for run in runs]


async def depth(client):
    (view,) = await own_queues(client)
    return view.waiting, view.running


@pytest.mark.long
@pytest.mark.parametrize("shards", [pytest.param(1, marks=pytest.mark.long), 3])
async def test_concurrency_holds_through_a_move_and_a_crash(autojump_clock, nodes, shards):
    """The limit is reached and never passed, and each slot comes back."""
    async with nodes(size=3, concurrency=4, shards=shards) as c:
        client = c.client(3)
        runs = [await client.start(Job.run, 2, queue="q") for _ in range(24)]
        assert await depth(client) == (20, 4)
        await add_group(c)
        c.kill(1)
        assert most_at_once(await results(runs)) == 4
        await trio.sleep(1)
        assert await depth(client) == (0, 0)
        assert await client.select(queue="q", status="completed").count() == 24


@pytest.mark.long
async def test_each_key_is_serial_across_groups(autojump_clock, nodes):
    """In the order of the starts; a slow key delays no other."""
    async with nodes(size=3, groups=2, per_key=1) as c:
        start = c.client(2).start
        keys = [
            [await start(Job.run, 1 if key else 10, queue="q", key=str(key)) for _ in range(3)]
            for key in range(20)
        ]
        slow, *others = [await results(runs) for runs in keys]
        for spans in (slow, *others):
            assert spans == sorted(spans)
            assert most_at_once(spans) == 1
        assert max(spans[-1][1] for spans in others) < slow[0][1]


@pytest.mark.long
async def test_a_start_returns_when_its_queue_knows_it(autojump_clock, nodes):
    """Also one that comes with a signal, from any group. Or a later start could overtake it."""
    async with nodes(size=3, groups=2) as c:
        await c.client(1).queues.pause("q")
        for number in range(1, 9):
            start = fa.call(Echo.run, "", queue="q")
            await c.client(1).get_handle(f"e{number}").signal(Echo.poke, start=start)
            assert not any(each.machine.outbox.unanswered for each in c.node(1).groups.values())
            assert await depth(c.client(1)) == (number, 0)


@pytest.mark.long
@on_one_and_three
async def test_priority_then_turns_then_arrival(autojump_clock, nodes, size):
    """A key with a backlog does not starve the others, also after a crash."""
    async with nodes(size=size, concurrency=1) as c:
        client, runs = c.client(1), {}
        assert await client.queues.pause("q", "filling")
        assert not await client.queues.pause("q", "filling")
        for name in ["z-", "a1", "a2", "a3", "b1", "b2", "c1", "d+", "a+"]:
            priority = {"+": 5, "-": -5}.get(name[1], 0)
            runs[name] = await client.start(Job.run, queue="q", key=name[0], priority=priority)
            await trio.sleep(1)
        view, first = await client.queues.describe("q"), await runs["z-"].describe()
        assert (view.waiting, view.paused, view.note) == (9, True, "filling")
        assert view.oldest.timestamp() == pytest.approx(first.started_ns / 1e9, abs=0.1)
        assert first.repair.queued_in == "q"
        await client.queues.resume("q")
        await trio.sleep(2.5)
        client = await crash(c, "Queue/q")
        spans = {name: await client.get_handle(run.id).result() for name, run in runs.items()}
        assert " ".join(sorted(spans, key=spans.get)) == "d+ a+ b1 c1 a1 b2 a2 a3 z-"


@pytest.mark.long
@pytest.mark.parametrize(
    "victim", [pytest.param(0, marks=pytest.mark.long), 1, pytest.param(2, marks=pytest.mark.long)]
)
async def test_no_window_has_more_than_the_rate(autojump_clock, nodes, victim):
    """Also when admitted runs begin late, because their node has died. Node 1 is the leader. Right
    before a window opens, a death costs most: one owner lease, or the election if split votes make
    that longer.
    """
    async with nodes(size=3, rate=fa.Rate(10, per=1)) as c:
        runs = [await c.client(1 + n % 3).start(Job.run, 0, queue="q") for n in range(100)]
        await trio.sleep(2.95)
        delay = max(OWNER_LEASE_SECONDS, await kill_and_elect(c, victim)) if victim else 0
        began = sorted([(await c.client(3).get_handle(run.id).result())[0] for run in runs])
        assert all(late - early > 1 for early, late in zip(began, began[10:], strict=False))
        assert began[-1] - began[9] < 9.1 + delay


@pytest.mark.long
async def test_runs_that_park_before_they_begin_make_no_burst(autojump_clock, nodes):
    """They step aside while no node has their code, and then pass the rate limit again."""
    async with nodes(rate=fa.Rate(2, per=1)) as c:
        runs = [await c.client(1).start(Job.run, 0, queue="q", delay=10) for _ in range(7)]
        await c.stop(1)
        await c.start(1, app=fa.App([Echo]))
        await trio.sleep(20)
        client = c.client(1)
        assert await depth(client) == (0, 0)
        await client.get_handle(runs[0].id).terminate()
        await c.stop(1)
        await c.start(1, app=app_with(rate=fa.Rate(2, per=1)))
        spans = await results(map(c.client(1).get_handle, (run.id for run in runs[1:])))
        began = sorted(at for at, _ in spans)
        assert all(late - early > 1 for early, late in zip(began, began[2:], strict=False))


@pytest.mark.long
async def test_starts_slow_down_while_the_queue_is_behind(autojump_clock, nodes):
    """Each waits for a bounded time, and no longer than the queue's actor needs."""
    async with nodes() as c:
        await depth(client := c.client(1))
        actor, waits = client.get_handle("flowactor.Queue/q"), []

        async def start():
            before = trio.current_time()
            await client.start(Job.run, queue="q")
            waits.append((trio.current_time() - before) / RESEND_SECONDS)

        await actor.pause()
        for _ in range(QUEUE_BACKLOG_MAX + 1):
            await start()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(start)
            await trio.sleep(RESEND_SECONDS / 2)
            await actor.resume()
        assert waits == pytest.approx([0] * QUEUE_BACKLOG_MAX + [1, 0.5], abs=0.15)


@pytest.mark.long
async def test_every_end_frees_the_slot(autojump_clock, nodes):
    """A time-out counts from the admission, and a fork waits like its origin."""
    async with nodes(concurrency=1) as c:
        client = c.client(1)
        held, cancelled, never = [await client.start(Job.run, 900, queue="q") for _ in range(3)]
        failing = await client.start(Job.run, -1, queue="q")
        late = await client.start(Job.run, 900, queue="q", timeout=5)
        last = await client.start(Job.run, queue="q", timeout=2)
        await trio.sleep(10)
        await never.cancel()
        assert await depth(client) == (4, 1)
        await held.terminate()
        await trio.sleep(1)
        await cancelled.cancel()
        await last.result()
        ends = [(await run.describe()).status.value for run in (never, cancelled, failing, late)]
        assert ends == ["cancelled", "cancelled", "failed", "timed_out"]
        await client.queues.pause("q")
        fork = await late.fork()
        assert await depth(client) == (1, 0)
        await client.queues.resume("q")
        with pytest.raises(fa.WorkflowTimedOut):
            await fork.result()


@pytest.mark.long
async def test_delayed_and_paused_runs_take_no_slot(autojump_clock, nodes):
    """They get in line when nothing else holds them."""
    async with nodes(concurrency=1) as c:
        client = c.client(1)
        delayed = await client.start(Job.run, queue="q", delay=30)
        first, paused, third = [await client.start(Job.run, queue="q") for _ in range(3)]
        await paused.pause()
        assert await depth(client) == (1, 1)
        await third.result()
        await paused.resume()
        spans = await results([first, third, paused, delayed])
        assert [round(began - spans[0][0]) for began, _ in spans] == [0, 1, 2, 30]


@pytest.mark.long
@on_one_and_three
async def test_an_id_deduplicates_until_its_run_has_ended(autojump_clock, nodes, size):
    """Refuse or attach while it waits, also after a crash."""
    async with nodes(size=size) as c:
        client, options = c.client(1), {"id": "x", "queue": "q", "if_closed": "replace"}
        await client.queues.pause("q")
        run = await client.start(Job.run, 1, **options)
        client = await crash(c, "Queue/q")
        with pytest.raises(fa.AlreadyExists):
            await client.start(Job.run, 1, if_running="refuse", **options)
        assert (await client.start(Job.run, 2, if_running="attach", **options)).run_id == run.run_id
        run = await client.start(Job.run, 3, if_running="replace", **options)
        assert await depth(client) == (1, 0)
        await client.queues.resume("q")
        assert await run.result() < await client.execute(Job.run, if_running="refuse", **options)


@pytest.mark.long
async def test_every_way_to_start_takes_a_queue(autojump_clock, nodes):
    """Children and messages with a start. Parameters may be named like the options."""
    async with nodes(concurrency=2) as c:
        client = c.client(1)
        assert most_at_once(await client.execute(Parent.run, 6)) == 2
        assert (await client.execute(Echo.run, "a", "b", 2))[0] == "abb"
        await client.queues.pause("q")
        run = client.get_handle("e")
        await run.signal(Echo.poke, start=fa.call(Echo.run, "a", "b", 1, queue="q", key="k"))
        assert await depth(client) == (1, 0)
        await client.queues.resume("q")
        assert (await run.result())[0] == "ab"


@pytest.mark.long
async def test_changes_last_until_another_declaration(autojump_clock, nodes, monkeypatch):
    """A restart does not undo them. A new declaration also applies to the waiting runs."""
    monkeypatch.setattr(policy, "AT_ONCE_MAX", 2)
    async with nodes(per_key=1, release=2) as c:
        for key in "abcde" * 4:
            await c.client(1).start(Job.run, 900, queue="q", key=key)
        await c.client(1).queues.change("q", per_key=2)
        for release, per_key, running in ((2, 1, 10), (3, 3, 15), (3, None, 20)):
            await c.stop(1)
            await c.start(1, app=app_with(per_key=per_key, release=release))
            await trio.sleep(3)
            assert await depth(c.client(1)) == (20 - running, running)
        assert not c.seen(DeclarationIgnored)


@pytest.mark.long
async def test_debounce_starts_one_run_with_the_last_arguments(autojump_clock, nodes):
    """After the quiet time, or at the latest; through a crash."""
    async with nodes(size=3, groups=2) as c:
        runs = []
        for number in range(7):
            options = {
                "id": "doc",
                "quiet": 10,
                "at_latest": 27,
                "timeout": 5,
                "queue": "q" if number else None,
            }
            runs.append(await c.client(3).debounce(Echo.run, str(number), **options))
            await trio.sleep(6)
        c.kill(1)
        texts, times = zip(*await results(runs), strict=True)
        assert "".join(texts) == "4444466"
        first = (await runs[0].describe()).started_ns / 1e9
        assert times[0] - first == pytest.approx(27, abs=0.5)
        assert 46 <= times[-1] - first < 50
        assert await c.client(3).select(type=Echo).count() == 2


@pytest.mark.long
async def test_a_debounced_run_is_unique_while_it_waits(autojump_clock, nodes):
    """It gets the last arguments and keeps its place in the queue, also through a crash."""
    async with nodes(size=3, groups=2, per_key=1) as c:
        client = c.client(3)
        place = {"queue": "q", "key": "doc"}
        first = await client.debounce(Job.run, 25, id="doc", quiet=0, **place)
        later = []
        for seconds in range(1, 11):
            await trio.sleep(1)
            if seconds == 2:
                behind = await client.start(Job.run, 1, **place)
            if seconds == 5:
                c.kill(1)
            later.append(await client.debounce(Job.run, seconds, id="doc", quiet=0, **place))
        assert len({run.id for run in later}) == 1
        spans = await results([first, later[0], behind])
        assert spans == sorted(spans)
        assert [span[1] - span[0] for span in spans] == pytest.approx([25, 10, 1], abs=0.5)


async def test_mistakes_are_refused_and_start_nothing(autojump_clock, nodes):
    """Each message says what to write."""
    async with nodes(concurrency=4, shards=2) as c:
        client = c.client(1)
        for options, error, text in [
            ({"queue": "typo"}, fa.NotFound, "are: q"),
            ({"key": "k"}, fa.InvalidInput, "need a queue"),
            ({"queue": "q", "key": 7}, fa.InvalidInput, "must be a string"),
            ({"queue": "q", "priority": "high"}, fa.InvalidInput, "whole number"),
            ({"secs": 1}, TypeError, "parameters of the workflow"),
        ]:
            with pytest.raises(error, match=text):
                await client.start(Job.run, **options)
        with pytest.raises(fa.NotFound, match="are: q"):
            await client.queues.pause("typo")
        with pytest.raises(fa.InvalidInput, match="2 shards"):
            await client.queues.change("q", concurrency=1)
        with pytest.raises(fa.UnknownWorkflowType):
            await client.debounce("Nothing", id="x", quiet=1)
        with pytest.raises(fa.InvalidInput, match="seconds"):
            await client.debounce("Job", "long", id="x", quiet=1)
        with pytest.raises(fa.InvalidInput, match="seconds"):
            await client.schedules.put(fa.Schedule("s", fa.call("Job", "long"), every=1))
        assert await client.select().count() == 0
    with pytest.raises(fa.ConfigurationError, match="twice"):
        fa.App([], queues=[fa.Queue("q")] * 2)


@pytest.mark.long
async def test_a_full_inbox_loses_no_news(autojump_clock, nodes, monkeypatch):
    """The actor of the queue is stopped for longer than a message would wait."""
    monkeypatch.setattr("flowactor.machine.requests.signal.INBOX_ITEMS_MAX", 2)
    async with nodes(concurrency=1) as c:
        await depth(client := c.client(1))
        await client.get_handle("flowactor.Queue/q").pause()
        runs = [await client.start(Job.run, queue="q") for _ in range(5)]
        await trio.sleep(70)
        await client.get_handle("flowactor.Queue/q").resume()
        assert most_at_once(await results(runs)) == 1


@pytest.mark.long
async def test_a_run_keeps_its_slot_when_it_continues_as_new(autojump_clock, nodes):
    """One that waits has no state to query."""
    async with nodes(concurrency=1) as c:
        first, second = [await c.client(1).start(Laps.run, 2, queue="q") for _ in range(2)]
        with pytest.raises(fa.FlowactorError, match="not started yet"):
            await second.query(Laps.ping)
        assert round(await second.result() - await first.result()) == 3
