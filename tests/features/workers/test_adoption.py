"""Workers are lost, owners change, and bodies are adopted or cancelled."""

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.extending import as_job
from flowactor.identity import slot_of
from flowactor.limits import RECONNECT_SECONDS_MAX
from flowactor.machine.owners.waits import HandoverWait
from flowactor.protocol.workers import PAYLOADS, Beat, Ended, Join, Nodes, Offer, Raised, Unknown
from flowactor.worker import results
from tests.cluster.harness import OUTSIDE
from tests.features.messages.conftest import add_group
from tests.features.workers import remote
from tests.features.workers.parcels import PARCEL
from tests.features.workers.remote import ENDED, JOIN_JSON, job, numbers, ship, steps_of

pytestmark = pytest.mark.long


@pytest.mark.parametrize("how", ["stop", "kill"])
async def test_restarting_every_node_repeats_no_body(sites, autojump_clock, how):
    """Each new owner adopts the body, and the history shows further attempts."""
    async with sites(3) as site:
        await site.start("w")
        await site.start("idle")
        await site.running("a", once=1)
        for number in (1, 2, 3):
            if how == "stop":
                await site.nodes.stop(number)
            else:
                site.nodes.kill(number)
                await site.nodes.dead(number)
            await trio.sleep(15)
            await site.nodes.start(number)
            await site.nodes.settle()
        # Only the owner knows the worker, and it may not have redialled the restarted node yet.
        await trio.sleep(RECONNECT_SECONDS_MAX + 1)
        handle = site.client.get_handle("a")
        [(state, _, worker, attempt)] = await steps_of(handle)
        assert (state, worker) == ("running", "w")
        assert attempt > 1
        OUTSIDE.open("a")
        assert (await handle.result(), OUTSIDE.attempts("a")) == ("w", [1])


@pytest.mark.parametrize("is_finished", [False, True])
async def test_a_restarted_node_waits_for_the_holder(sites, autojump_clock, is_finished):
    """Another worker reconnects first, but gets neither the running nor the finished step."""
    async with sites() as site:
        await site.start("w")
        await site.running("a")
        await site.start("quick")
        await site.nodes.stop(1)
        site.cut("w")
        if is_finished:
            OUTSIDE.open("a")
        await site.nodes.start(1)
        await trio.sleep(1.5)
        site.nodes.heal()
        await trio.sleep(5)
        OUTSIDE.open("a")
        assert (await site.client.get_handle("a").result(), OUTSIDE.count("a")) == ("w", 1)


@pytest.mark.parametrize("does", ["", "fail once"])
async def test_a_body_that_has_just_begun_is_adopted(sites, autojump_clock, does):
    """The new owner waits for the next beats, instead of offering the step to an idle worker."""
    async with sites(3) as site:
        await site.start("w")
        await site.start("idle")
        await trio.sleep(5)
        await site.nodes.client(1).start(job, "a", does, id="a")
        bodies_needed = 2 if does else 1
        await site.until(lambda: OUTSIDE.count("a") == bodies_needed)
        [holder] = [each.name for each in site.pool().workers() if each.running]
        site.cut(holder, 1)  # so it is not told that its owner stops
        await site.nodes.stop(1)
        await trio.sleep(5)
        OUTSIDE.open("a")
        result = await site.client.get_handle("a").result()
        assert (result, OUTSIDE.count("a")) == (holder, bodies_needed)
        site.nodes.heal()


async def test_a_retry_does_not_wait_for_a_holder(sites, autojump_clock):
    """The owner has seen the previous attempt fail, so only the backoff delays the next one."""
    async with sites() as site:
        await site.start("w")
        OUTSIDE.open("a")
        handle = await site.client.start(job, "a", "fail")
        assert await handle.result(0.5) == "w"


async def test_a_reused_run_id_does_not_get_a_held_result(sites, autojump_clock, monkeypatch):
    """After a restore, the key of a held result may belong to a step with other arguments."""
    monkeypatch.setattr("flowactor.cluster.attempts.steps.idempotency_key", lambda *_: "reused")
    async with sites() as site:
        await site.start("w")
        OUTSIDE.open("a")
        OUTSIDE.open("b")
        await site.client.execute(job, "a")
        await site.client.execute(job, "b", "fail")
        assert OUTSIDE.attempts("b") == [1, 2]


async def test_a_result_survives_an_owner_that_could_not_record_it(sites, autojump_clock):
    """The worker has delivered its result, and still holds it for the next owner."""
    async with sites(3) as site:
        await site.start("w")
        handle = await site.running("a")
        site.nodes.isolate(1)
        OUTSIDE.open("a")
        assert (await handle.result(), OUTSIDE.count("a")) == ("w", 1)
        site.nodes.heal()


async def test_an_outdated_owner_cannot_cancel_an_adopted_body(sites, autojump_clock):
    """The isolated owner gets no heartbeats and gives up, but the body is no longer its own."""
    async with sites(3) as site:
        await site.start("w")
        handle = await site.running("a", heartbeat=20)
        site.nodes.isolate(1)
        await trio.sleep(21)
        OUTSIDE.open("a")
        assert (await handle.result(), OUTSIDE.count("a")) == ("w", 1)
        site.nodes.heal()


async def test_a_body_follows_its_run_to_another_group(sites, autojump_clock):
    """Moving a hash slot releases the body, and the new group adopts it."""
    async with sites() as site:
        await site.start("w")
        names = [f"j{number}" for number in range(6)]
        for name in names:
            await site.running(name)
        await add_group(site.nodes)
        await trio.sleep(15)
        groups = {site.nodes.node(1).controller.topology.slots[slot_of(name)] for name in names}
        assert (groups, ENDED, len(OUTSIDE.done)) == ({1, 2}, [], len(names))


@pytest.mark.parametrize("does", ["stream", "stream late", "fail"])
async def test_a_body_that_streamed_or_failed_is_not_adopted(sites, autojump_clock, does):
    """Its values may have died with the owner, so the next attempt runs and sends them again."""
    async with sites() as site:
        await site.start("w")
        await site.running("a", does)
        await site.nodes.stop(1)
        OUTSIDE.open("a")
        await site.nodes.start(1)
        handle = site.client.get_handle("a")
        assert (await handle.result(), OUTSIDE.attempts("a")) == ("w", [1, 2])
        expected = {"stream": [1, 2], "stream late": [2], "fail": []}[does]
        assert [value async for value in handle.stream(numbers)] == expected


async def test_a_worker_that_has_dropped_a_body_says_so(sites, autojump_clock):
    """The owner believes an outdated beat, gets ``Unknown``, and offers the same attempt."""
    async with sites() as site:
        await site.start("w")
        await site.client.start(job, "a", "fail", id="a")
        await site.until(lambda: site.pool()._links[0].adoptable_keys)
        OUTSIDE.open("a")
        assert await site.client.get_handle("a").result() == "w"
        assert OUTSIDE.attempts("a") == [1, 2]


@fa.workflow
async def failing_task() -> str:
    return await remote.work("a", "fail")


async def test_a_drain_does_not_wait_for_a_failed_adoption(sites, autojump_clock):
    """After ``Unknown``, the task waits for a worker again, so it is no longer in progress."""
    async with sites(app=fa.App([as_job(failing_task, is_task=True)])) as site:
        raw = await site.raw(Join("raw", (("gpu", "work"),), 1, 60_000, PAYLOADS))
        handle = await site.client.start(failing_task)
        first = await raw.take()
        await raw.send(Beat(1, (first.key,), is_draining=True))
        await raw.receive()
        await raw.send(Ended(first.number, Raised("ValueError", "first try")))
        second = await raw.receive()
        assert second.adopt
        await raw.send(Unknown(second.number))
        await trio.sleep(1)
        began = trio.current_time()
        await site.nodes.node(1).drain_by(HandoverWait(step_seconds=1, long_seconds=30))
        assert trio.current_time() - began < 5
        await site.nodes.stop(1)
        await site.nodes.start(1)
        OUTSIDE.open("a")
        await site.start("w")
        assert await site.client.get_handle(handle.id).result() == "w"


async def test_a_body_that_timed_out_is_not_adopted(sites, autojump_clock):
    """Each attempt gets a body of its own."""
    async with sites() as site:
        await site.start("w")
        await site.running("a", heartbeat=2)
        await site.until(lambda: OUTSIDE.attempts("a") == [1, 2, 3])
        assert ENDED == ["a", "a"]


async def test_an_adopted_body_keeps_its_time_limit(sites, autojump_clock):
    """A restart of the owner does not give the body more time."""
    async with sites() as site:
        await site.start("w")
        await site.running("a", start_to_close=30, once=1)
        await trio.sleep(20)
        await site.nodes.stop(1)
        await site.nodes.start(1)
        assert (await site.client.get_handle("a").result(15)).startswith("start_to_close")


async def test_a_silent_worker_cancels_its_body_before_the_next_one_starts(sites, autojump_clock):
    """Both sides count the lease, and the next attempt continues from the last heartbeat."""
    async with sites() as site:
        await site.start("w", lease=4)
        handle = await site.running("a", "beat")
        await site.start("next")
        site.cut("w")
        await trio.sleep(2.5)
        assert ENDED == []
        await site.until(lambda: OUTSIDE.count("a") == 2)
        assert ENDED == ["a"]
        await trio.sleep(1)
        view = await handle.describe()
        assert view.steps[0].last_failure.error_type == "flowactor.errors.WorkerLost"
        assert [each.details for each in view.calls.heartbeats] == [b"\x02"]
        site.nodes.heal()
        OUTSIDE.open("a")
        assert await handle.result() == "next"


async def test_a_lost_worker_counts_as_a_failed_attempt(sites, autojump_clock):
    """A step that kills its workers must end."""
    async with sites() as site:
        await site.start("w")
        handle = await site.running("a", once=1)
        site.cut("w", silent=False)
        assert (await handle.result()).startswith("lost: worker w was lost while it ran step work")


async def test_a_broken_connection_does_not_restart_the_body(sites, autojump_clock):
    """The worker reconnects within its lease, and the retry adopts the body."""
    async with sites() as site:
        await site.start("w")
        handle = await site.running("a")
        site.cut("w", silent=False)
        await trio.sleep(3)
        site.nodes.heal()
        await trio.sleep(20)
        assert await steps_of(handle) == [("running", "gpu", "w", 2)]
        assert (OUTSIDE.count("a"), ENDED) == (1, [])


@pytest.mark.parametrize("lost", ["worker", "node"])
async def test_an_at_most_once_step_never_starts_again(sites, autojump_clock, lost):
    """Its outcome is unknown when its worker or its owner is lost, and the body is cancelled."""
    async with sites() as site:
        await site.start("w")
        await site.client.start(remote.charge.run, "a", id="a")
        await site.until(lambda: OUTSIDE.count("a"))
        if lost == "worker":
            site.cut("w", silent=False)
            site.nodes.heal()
        else:
            await site.nodes.stop(1)
            await site.nodes.start(1)
        with pytest.raises(fa.WorkflowFailed, match="StepOutcomeUnknown"):
            await site.client.get_handle("a").result()
        await trio.sleep(15)
        assert OUTSIDE.count("a") == 1


@pytest.mark.parametrize("lost", ["node", "worker", "both"])
async def test_a_single_attempt_is_adopted_but_never_starts_again(sites, autojump_clock, lost):
    """It survives the loss of its owner only as long as its worker has the body."""
    async with sites() as site:
        await site.start("w")
        await site.client.start(remote.wire.run, "a", id="a")
        await site.until(lambda: OUTSIDE.count("a"))
        if lost != "worker":
            site.nodes.kill(1)
            await site.nodes.dead(1)
        if lost != "node":
            await site.stop("w")
            await site.start("next")
        if lost != "worker":
            await site.nodes.start(1)
        await trio.sleep(30)
        OUTSIDE.open("a")
        if lost == "node":
            assert await site.client.get_handle("a").result() is None
        else:
            with pytest.raises(fa.WorkflowFailed, match="StepOutcomeUnknown"):
                await site.client.get_handle("a").result()
        assert OUTSIDE.count("a") == 1


async def test_a_waiting_at_most_once_step_survives_a_restart(sites, autojump_clock):
    """Its start is recorded only when a worker has room for it."""
    async with sites() as site:
        await site.client.start(remote.charge.run, "a", id="a")
        await trio.sleep(1)
        await site.nodes.stop(1)
        await site.nodes.start(1)
        await site.start("w")
        OUTSIDE.open("a")
        assert await site.client.get_handle("a").result() is None


async def test_checkpoints_survive_the_loss_of_the_owner_and_of_the_worker(sites, autojump_clock):
    """``fa.compute`` waits for the next owner, and the next worker gets both results back."""
    async with sites() as site:
        await site.start("w")
        await site.client.start(remote.think.run, "a", id="a")
        await trio.sleep(1)
        await site.nodes.stop(1)
        OUTSIDE.open("a between")
        await trio.sleep(1)
        assert (OUTSIDE.count("a second"), OUTSIDE.count("a saved")) == (0, 0)
        await site.nodes.start(1)
        await site.until(lambda: OUTSIDE.count("a saved"))
        await site.stop("w")
        await site.start("next")
        OUTSIDE.open("a")
        assert await site.client.get_handle("a").result() == [1, 1]
        assert OUTSIDE.attempts("a saved") == [1, 3]


async def test_checkpoints_after_a_heartbeat(sites, autojump_clock):
    """A worker that skips pages gets the checkpoints of the remaining pages."""
    async with sites() as site:
        await site.start("w")
        assert await site.client.execute(remote.read_pages.run, 4) == [2, 3]


async def test_held_results_are_bounded_in_size_and_time(sites, autojump_clock, monkeypatch):
    """A worker forgets its oldest results first, and all of them after a lease."""
    monkeypatch.setattr(results, "WORKER_RESULTS_BYTES_MAX", 10_000)
    async with sites() as site:
        await site.start("w")
        keys = []
        for _ in range(8):
            await site.client.start(remote.nap.run, 0.05)
            await trio.sleep(0.02)
            keys += site.pool()._remote_attempts
            await trio.sleep(0.05)
        await trio.sleep(1.5)
        adoptable_keys = site.pool()._links[0].adoptable_keys
        assert keys[-1] in adoptable_keys
        assert keys[0] not in adoptable_keys
        await trio.sleep(10)
        assert not site.pool()._links[0].adoptable_keys


@pytest.mark.parametrize("event", ["the holder fails", "the node restarts", "nobody had it"])
async def test_a_worker_cannot_adopt_a_step_that_it_was_not_assigned(sites, autojump_clock, event):
    """Its key is not a secret, so listing it in a beat proves nothing."""
    async with sites() as site:
        await site.client.start(ship.run, PARCEL, id="s")
        await trio.sleep(0.1)
        (key,) = site.pool()._remote_attempts
        if event != "nobody had it":
            holder = await site.raw(JOIN_JSON)
            begin = await holder.take()
            assert begin.key == key
            await trio.sleep(0.1)
        if event != "the holder fails":
            await site.nodes.stop(1)
            await site.nodes.start(1)
            await site.nodes.settle()
        other = await site.raw(evolve(JOIN_JSON, name="other"))
        await other.send(Beat(1, (key,)))
        if event == "the holder fails":
            await holder.send(Ended(begin.number, Raised("TypeError", "no tape")))
        while isinstance(message := await other.receive(), Nodes):
            pass
        assert isinstance(message, Offer)


async def test_a_busy_node_records_its_holders_too(sites, autojump_clock):
    """Only the first of many steps that begin together is recorded at once."""
    async with sites() as site:
        await site.start("w", slots=3)
        handles = [await site.client.start(job, name, id=name) for name in "abc"]
        await trio.sleep(0.2)
        await site.start("idle")
        site.nodes.kill(1)
        await site.nodes.dead(1)
        await site.nodes.start(1)
        await trio.sleep(30)
        for handle in handles:
            OUTSIDE.open(handle.id)
            assert await site.client.get_handle(handle.id).result() == "w"
            assert OUTSIDE.count(handle.id) == 1
