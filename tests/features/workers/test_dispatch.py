"""Steps wait for workers, run on them, and report to their owners."""

import traceback
from collections import Counter
from contextlib import contextmanager

import pytest
import trio

import flowactor as fa
from flowactor.observability.events import WorkerJoined, WorkerLeft
from tests.cluster.harness import OUTSIDE
from tests.features.workers import remote
from tests.features.workers.remote import ENDED, app_of, job, nap, steps_of

WAITING = [("waiting for a worker", "gpu", "", 1)]


@pytest.mark.long
async def test_every_node_says_what_a_run_waits_for_and_where_it_runs(sites, autojump_clock):
    """A step waits without using up an attempt, and then runs on the worker that has its label."""
    async with sites(3) as site:
        await site.start("other", labels=["cpu"])
        await site.nodes.client(1).start(
            job, "a", "", {"start_to_close": 5, "heartbeat": 5}, id="a"
        )
        await trio.sleep(20)
        handles = [site.nodes.client(number).get_handle("a") for number in (1, 2, 3)]
        assert [await steps_of(handle) for handle in handles] == [WAITING] * 3
        with pytest.raises(fa.DeadlineExceeded, match="waiting for a worker with the label gpu"):
            await handles[1].result(1)
        await site.start("w", slots=3)
        await site.until(lambda: OUTSIDE.count("a"))
        assert await steps_of(handles[2]) == [("running", "gpu", "w", 1)]
        assert [(w.name, w.running) for w in site.pool().workers()] == [("other", 0), ("w", 1)]
        assert site.nodes.node(1).steps.slots.taken == 0
        OUTSIDE.open("a")
        assert await handles[2].result() == "w"
        await site.stop("w")
        await site.until(lambda: site.nodes.seen(WorkerLeft, 1))
        assert site.nodes.seen(WorkerJoined, 1)[1] == WorkerJoined("w", "w", "cpu,gpu", 3)


async def test_schedule_to_close_ends_the_wait(sites, autojump_clock):
    """The timeout names the label, and the step no longer waits afterwards."""
    async with sites() as site:
        result = await site.client.execute(job, "a", "", {"schedule_to_close": 2})
        assert result.startswith("schedule_to_close:")
        assert result.endswith("while it waited for a worker with the label gpu")
        assert [label.waiting for label in site.pool().view(1).labels] == [0]


@pytest.mark.parametrize("limit", ["start_to_close", "heartbeat", "schedule_to_close"])
@pytest.mark.parametrize("is_frozen", [False, True])
@pytest.mark.long
async def test_time_limits_hold_on_workers(sites, autojump_clock, limit, is_frozen):
    """A limit fails the attempt and cancels the body, also if the worker no longer answers."""
    async with sites() as site:
        await site.start("w")
        handle = await site.running("a", once=1, **{limit: 3})
        if is_frozen:
            site.cut("w")
        assert (await handle.result()).startswith(f"{limit}:")
        await site.until(lambda: ENDED)


async def test_heartbeats_keep_an_attempt_alive(sites, autojump_clock):
    """A body that runs for much longer than its heartbeat timeout needs only one attempt."""
    async with sites() as site:
        await site.start("w")
        assert await site.client.execute(remote.watched, 20) == 1


@pytest.mark.parametrize("how", ["cancel", "terminate"])
async def test_the_end_of_a_run_cancels_its_body_at_once(sites, autojump_clock, how):
    """The body does not wait for its lease, and its slot goes to the next step."""
    async with sites() as site:
        await site.start("w", slots=1, lease=1000)
        handle = await site.running("a")
        await site.client.start(job, "b")
        await getattr(handle, how)()
        await site.until(lambda: OUTSIDE.count("b"))
        assert ENDED == ["a"]


@pytest.mark.long
async def test_a_worker_shares_its_slots_among_all_nodes(sites, autojump_clock):
    """Steps of three owners never exceed the slots of a worker, and the oldest go first."""
    async with sites(3) as site:
        await site.start("w", slots=2)
        names = [f"j{number}" for number in range(6)]
        for number, name in enumerate(names):
            await site.nodes.client(number % 3 + 1).start(job, name)
            await trio.sleep(0.2)
        for done, name in enumerate(names):
            assert [name for name, _, _ in OUTSIDE.done] == names[: done + 2]
            OUTSIDE.open(name)
            await trio.sleep(0.5)


async def test_a_large_step_takes_several_slots_and_is_not_starved(sites, autojump_clock):
    """A step that needs more slots than there are runs alone, before steps that came later."""
    async with sites() as site:
        await site.start("w", slots=2)
        await site.running("small")
        await site.client.start(job, "large", "", {"slots": 5})
        await trio.sleep(0.1)
        await site.client.start(job, "later")
        for expected in (["small"], ["small", "large"], ["small", "large", "later"]):
            await trio.sleep(1)
            assert [name for name, _, _ in OUTSIDE.done] == expected
            OUTSIDE.open(expected[-1])


async def test_an_obsolete_offer_does_not_block_free_slots(sites, autojump_clock):
    """A worker stops collecting slots for a large step that was cancelled."""
    async with sites() as site:
        await site.start("w", slots=2)
        await site.running("small")
        large = await site.client.start(job, "large", "", {"slots": 2})
        await trio.sleep(0.1)
        await site.client.start(job, "later")
        await large.cancel()
        await site.until(lambda: OUTSIDE.count("later"))


async def test_a_step_is_offered_when_obsolete_offers_make_room(sites, autojump_clock):
    """All offers at the only worker were for a large step, which is then cancelled."""
    async with sites() as site:
        await site.start("w", slots=1)
        await site.running("small")
        large = await site.client.start(job, "large", "", {"slots": 2})
        await trio.sleep(1)
        later = await site.client.start(job, "later")
        await trio.sleep(1)
        await large.cancel()
        await trio.sleep(1)
        OUTSIDE.open("small")
        OUTSIDE.open("later")
        assert await later.result(5) == "w"


@pytest.mark.long
async def test_steps_spread_evenly_over_workers(sites, autojump_clock):
    """Each step goes to the least loaded worker, and a backlog keeps all slots busy."""
    async with sites() as site:
        for name in "abcd":
            await site.start(name, slots=2)
        for count in (4, 24):
            began = trio.current_time()
            handles = [await site.client.start(nap.run, 10) for _ in range(count)]
            workers = Counter([await handle.result() for handle in handles])
            assert workers == dict.fromkeys("abcd", count // 4)
        assert trio.current_time() - began < 31  # in virtual time


async def test_a_frozen_worker_does_not_delay_new_steps(sites, autojump_clock):
    """An offer that is not answered goes to other workers, long before the lease ends."""
    async with sites() as site:
        await site.start("frozen", lease=1000)
        await site.start("w")
        site.cut("frozen")
        assert await (await site.client.start(nap.run, 0)).result(1) == "w"


async def test_errors_arrive_with_their_type_fields_and_traceback(sites, autojump_clock):
    """An error of a plain step on a worker is the same as on a node."""
    async with sites() as site:
        await site.start("w")
        handle = await site.client.start(remote.taste.run)
        with pytest.raises(fa.WorkflowFailed) as failed:
            await handle.result()
        assert isinstance(failed.value.__cause__, remote.Sour)
        assert failed.value.__cause__.acidity == 3
        assert "raise Sour(3)" in "".join(traceback.format_exception(failed.value.__cause__))


async def test_a_result_of_another_type_fails_the_step(sites, autojump_clock):
    """The node checks results against its own declaration of the step."""

    @fa.step(on="cpu", name="nap")
    async def outdated(seconds: float) -> int:
        return 5

    async with sites() as site:
        await site.start("w", fa.App([outdated]))
        with pytest.raises(fa.WorkflowFailed, match="result of step nap from worker w"):
            await site.client.execute(nap.run, 0)


async def test_a_body_has_its_info_context_hooks_and_client(sites, autojump_clock):
    """A body on a worker sees what it would see on a node, inside the hooks of the worker's app."""
    calls = []

    @contextmanager
    def hook(call):
        calls.append((call.kind, call.name, fa.current_context()))
        yield

    async with sites() as site:
        await site.start("w", app_of("w", around=[hook]))
        with fa.context(tenant="acme"):
            handle = await site.client.start(remote.introspect.run, id="me")
        seen = await handle.result()
        assert seen.pop("key").endswith(":/introspect#0")
        assert seen == {"id": "me", "tenant": "acme"}
        assert calls == [("step", "introspect", {"tenant": "acme"})]
        assert await site.client.variable("seen", str).get() == "introspect"
        assert await site.client.execute(remote.in_asyncio.run) == 1


@pytest.mark.long
async def test_a_draining_worker_finishes_its_bodies_and_takes_nothing(sites, autojump_clock):
    """The block of a worker ends when the node has the result of its last body."""
    async with sites() as site, trio.open_nursery() as tasks:
        await site.start("w", drain=1000)
        handle = await site.running("a")
        tasks.start_soon(site.stop, "w")
        await site.until(lambda: site.pool().workers()[0].is_draining)
        later = await site.client.start(job, "b")
        await trio.sleep(30)
        assert await steps_of(later) == WAITING
        OUTSIDE.open("a")
        await site.stop("w")
        assert await handle.result() == "w"
        assert OUTSIDE.count("b") == 0


async def test_a_drain_has_a_limit(sites, autojump_clock):
    """A body that outlasts the drain is cancelled, and retried on another worker."""
    async with sites() as site:
        await site.start("w", drain=2)
        handle = await site.running("a")
        await site.stop("w")
        assert ENDED == ["a"]
        await site.start("next")
        OUTSIDE.open("a")
        assert await handle.result() == "next"


async def test_a_draining_node_neither_waits_for_workers_nor_assigns_more(sites, autojump_clock):
    """The body on the worker continues, and a new step stays with the node."""
    async with sites() as site:
        await site.start("w")
        await site.running("a")
        await site.nodes.node(1).drain(1)
        await site.client.start(job, "b")
        await trio.sleep(1)
        assert (ENDED, OUTSIDE.count("b")) == ([], 0)


@pytest.mark.long
async def test_a_worker_finds_nodes_that_join_later(sites, autojump_clock):
    """The answers to its beats tell a worker about new nodes."""
    async with sites() as site:
        worker = await site.start("w")
        await site.nodes.join(remote.APP)
        await site.until(lambda: worker.nodes == (1, 2))


@pytest.mark.long
async def test_a_node_with_the_label_executes_the_step_itself(tmp_path):
    """No worker can reach a local cluster, so its nodes have all labels."""
    async with fa.local_cluster(app_of("node"), data=tmp_path, size=1) as [node]:
        assert await node.client.execute(nap.run, 0) == "node"


@pytest.fixture
def flowactor_app():
    return fa.App([remote.taste])


@pytest.mark.long
async def test_the_fixtures_execute_steps_with_labels(simulated_client):
    """A test of an app needs no worker."""
    with pytest.raises(fa.WorkflowFailed, match="sour"):
        await simulated_client.execute(remote.taste.run)
