"""A step that has timed out or was cancelled keeps its queue slot while its code is running."""

from contextlib import suppress

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster
from tests.features.workers.remote import open_site

BEGUN: dict[str, float] = {}
QUICKLY = fa.RetryPolicy(initial_interval=0.1)
QUEUES = [fa.Queue("accounts", per_key=1), fa.Queue("single", concurrency=1)]


@pytest.fixture(autouse=True)
def nothing_begun():
    BEGUN.clear()


@fa.step(start_to_close=1, retry=QUICKLY, cancel_timeout=60)
async def book(name: str, seconds: float) -> None:
    """Like a thread, its first attempt cannot be interrupted."""
    attempt = fa.step_info().attempt
    BEGUN[f"{name} {attempt}"] = trio.current_time()
    with trio.CancelScope(shield=True):
        await trio.sleep(seconds if attempt == 1 else 0)


book_remotely = fa.step(name="book_remotely", on="far", start_to_close=1)(book.function)


@fa.workflow
async def deposit(name: str, seconds: float, queue: str, attempts: int) -> None:
    retry = fa.RetryPolicy(initial_interval=0.1, maximum_attempts=attempts)
    with suppress(fa.StepTimedOut):
        await book.options(queue=queue, key="ann", retry=retry)(name, seconds)


transfer = fa.step(name="transfer")(book.function)
transfer_remotely = fa.step(name="transfer_remotely", on="far")(book.function)


@fa.workflow
async def impatient(name: str, seconds: float, patience: float) -> None:
    with fa.move_on_after(patience):
        await transfer.options(queue="accounts", key="ann")(name, seconds)


APP = fa.App([deposit, book, book_remotely, impatient, transfer, transfer_remotely], queues=QUEUES)


def delay_of(name):
    return BEGUN[name] - BEGUN["slow 1"]


@pytest.mark.parametrize("queue", ["accounts", "single"])
@pytest.mark.parametrize(("seconds", "attempts", "wait"), [(20, 2, 20), (20, 1, 20), (100, 2, 61)])
async def test_the_next_step_waits_for_the_running_code(
    tmp_path, autojump_clock, *, queue, seconds, attempts, wait
):
    """It waits for at most ``cancel_timeout``. The retry and the workflow do not wait at all."""
    async with cluster(tmp_path, APP, 1, seconds=1000) as c:
        slow = await c.client(1).start(deposit, "slow", seconds, queue, attempts)
        await trio.sleep(0.5)
        other = await c.client(1).start(deposit, "other", 0, queue, 1)
        with trio.fail_after(5):
            await slow.result()
        assert ("slow 2" in BEGUN) == (attempts == 2)
        await other.result()
        assert wait <= delay_of("other 1") < wait + 3
        await trio.sleep(50)


async def test_a_job_keeps_the_slot_of_its_run(tmp_path, autojump_clock):
    """The step was started as a run in the queue, and that run has ended."""
    async with cluster(tmp_path, APP, 1, seconds=1000) as c:
        slow = await c.client(1).start(book.run, "slow", 20, queue="accounts", key="ann")
        other = await c.client(1).start(book.run, "other", 0, queue="accounts", key="ann")
        with trio.fail_after(5):
            await slow.result()
        await other.result()
        assert 20 <= delay_of("other 1") < 23


async def test_a_paused_queue_holds_the_retry_back(tmp_path, autojump_clock):
    """The retry then waits in line, and the queue has its slot again afterwards."""
    async with cluster(tmp_path, APP, 1, seconds=1000) as c:
        slow = await c.client(1).start(deposit, "slow", 20, "single", 2)
        await trio.sleep(0.8)
        await c.client(1).queues.pause("single")
        await trio.sleep(30)
        assert "slow 2" not in BEGUN
        await c.client(1).queues.resume("single")
        with trio.fail_after(5):
            await slow.result()
            await c.client(1).execute(deposit, "other", 0, "single", 1)


@pytest.mark.long
async def test_code_on_a_worker_keeps_the_slot(tmp_path, autojump_clock):
    """The worker reports when the code has ended."""
    async with open_site(tmp_path, app=APP, seconds=1000) as site:
        await site.start("w", fa.App([book_remotely]))
        await site.client.start(book_remotely.run, "slow", 20, queue="single")
        await site.client.execute(book_remotely.run, "other", 0, queue="single")
        assert 20 <= delay_of("other 1") < 23


@pytest.mark.parametrize(
    ("ending", "seconds", "wait"),
    [
        ("deadline", 20, 20),
        ("terminate", 20, 20),
        pytest.param("cancel", 20, 20, marks=pytest.mark.long),
        pytest.param("cancel", 100, 60, marks=pytest.mark.long),
    ],
)
async def test_a_cancelled_step_keeps_its_slot(tmp_path, autojump_clock, ending, seconds, wait):
    """Its run ends at once, but the next step of the key waits for up to a minute."""
    async with cluster(tmp_path, APP, 1, seconds=1000) as c:
        patience = 1 if ending == "deadline" else 500
        slow = await c.client(1).start(impatient, "slow", seconds, patience)
        await trio.sleep(0.5)
        other = await c.client(1).start(impatient, "other", 0, 500)
        if ending != "deadline":
            await getattr(slow, ending)()
        with trio.fail_after(5):
            await slow.wait()
        await other.result()
        assert wait <= delay_of("other 1") < wait + 3
        await trio.sleep(50)


@pytest.mark.long
@pytest.mark.parametrize("step", [transfer, transfer_remotely])
@pytest.mark.parametrize("ending", ["cancel", "terminate"])
async def test_a_cancelled_job_keeps_the_slot_of_its_run(tmp_path, autojump_clock, step, ending):
    """This holds on a node and on a worker."""
    async with open_site(tmp_path, app=APP, seconds=1000) as site:
        await site.start("w", fa.App([transfer_remotely]))
        slow = await site.client.start(step.run, "slow", 20, queue="single")
        await trio.sleep(1)
        await getattr(slow, ending)()
        await site.client.execute(step.run, "other", 0, queue="single")
        assert 20 <= delay_of("other 1") < 23


@pytest.mark.long
async def test_an_attempt_without_a_body_frees_its_slot_at_once(tmp_path, autojump_clock):
    """It was admitted, but was still waiting for a worker."""
    async with cluster(tmp_path, APP, 1, seconds=1000) as c:
        waiting = await c.client(1).start(transfer_remotely.run, "slow", 20, queue="single")
        await trio.sleep(1)
        await waiting.terminate()
        with trio.fail_after(2):
            await c.client(1).execute(transfer.run, "other", 0, queue="single")
