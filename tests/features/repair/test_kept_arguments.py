"""A step never runs under a kept key with other arguments than those that the key was used with."""

from contextlib import suppress
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.limits import FORK_BYTES_MAX
from tests.cluster.harness import OUTSIDE, cluster
from tests.codec.sealers import RING
from tests.features.repair.payment_jobs import NAMES, ONCE, failed, for_each

pytestmark = pytest.mark.long


class Payroll:
    """A job whose code a test can change, and the calls that the bank has received."""

    def __init__(self, shape, may_change=()):
        self.names, self.text, self.seconds = NAMES, "old", 0
        self.failing = {"bob", "dan"}
        self.calls = []

        @fa.step(retry=ONCE, may_change=may_change)
        async def pay(name: str, text: str) -> None:
            self.calls.append((fa.step_info().idempotency_key, name, text))
            if name == "amy":
                raise TimeoutError(name)
            if name in self.failing:
                await trio.sleep(1 + self.seconds)
                raise TimeoutError(name)

        @fa.workflow
        async def payroll() -> None:
            if shape == "gather":
                # The first call fails, so that the others follow the fork point.
                try:
                    await pay("amy", "")
                except TimeoutError as error:
                    first = error
                with suppress(ExceptionGroup):
                    await fa.gather(*(pay(name, "") for name in self.names))
                raise first
            if shape == "batch":
                await for_each(self.names, lambda name: pay(name, self.text_for(name)))
            else:
                for name in self.names:
                    await pay(name, self.text_for(name))

        self.pay, self.workflow, self.app = pay, payroll, fa.App([payroll])

    def text_for(self, name):
        return self.text if name.startswith("bob") else ""

    def check_keys(self):
        assert len({key for key, _, _ in self.calls}) == len(set(self.calls))

    def payments_to(self, name):
        return [text for _, paid, text in dict.fromkeys(self.calls) if paid == name]


async def why_parked(run):
    await trio.sleep(5)
    return (await run.describe()).reason


@pytest.mark.parametrize("matching", ["strict", "arguments"])
@pytest.mark.parametrize("shape", ["sequence", "batch", "gather"])
async def test_no_item_gets_the_key_of_another(tmp_path, autojump_clock, shape, matching):
    """The fix skips, moves or inserts an item. Its first retry is stopped, and retried in turn."""
    job = Payroll(shape)
    async with cluster(tmp_path, job.app, 1, seconds=10_000) as nodes:
        for fix in ("ann cid dan", "ann cid dan bob", "ann zed bob cid dan", "ann dan cid bob"):
            job.names, job.seconds = NAMES, 0
            run = await failed(nodes.client(1).start(job.workflow))
            job.names, job.seconds = fix.split(), 60
            for _ in range(3):
                run = await run.fork(keys="keep", matching=matching)
                await trio.sleep(2)
                await run.terminate()
                job.check_keys()


@pytest.mark.parametrize("way_out", ["may_change", "old code", "new keys"])
@pytest.mark.parametrize("shape", ["sequence", "batch"])
async def test_each_way_out_of_a_parked_retry(tmp_path, autojump_clock, shape, way_out):
    """Everything that the message suggests lets the job complete."""
    job = Payroll(shape)
    async with cluster(tmp_path, job.app, 1) as nodes:
        run = await failed(nodes.client(1).start(job.workflow, id="job"))
        job.text, job.failing = "new", ()
        reason = await why_parked(await run.fork(keys="keep"))
        assert "text was 'old', and is 'new' now" in reason
        assert 'may_change=["text"]' in reason
        await nodes.stop(1)
        if way_out == "may_change":
            job.pay.signature.declare_may_change("step", ["text"])
        elif way_out == "old code":
            job.text = "old"
        await nodes.start(1)
        run = nodes.client(1).get_handle("job")
        if way_out == "new keys":
            await run.terminate()
            run = await run.fork(keys="new")
        await trio.sleep(5)
        await run.result()
    job.check_keys()
    assert job.payments_to("bob") == (["old", "new"] if way_out == "new keys" else ["old"])
    assert job.payments_to("ann") == job.payments_to("cid") == [""]


async def test_later_retries_and_replays_get_the_recorded_arguments(tmp_path, autojump_clock):
    """The text changes before each retry, but the bank only ever sees the first."""
    job = Payroll("sequence", may_change=["text"])
    async with cluster(tmp_path, job.app, 1, ring=RING) as nodes:
        run = await failed(nodes.client(1).start(job.workflow))
        for job.text, job.failing in (("new", {"bob"}), ("newer", {"dan"}), ("newest", {"dan"})):
            run = await failed(run.fork(keys="keep"))
    assert job.payments_to("bob") == ["old"]


async def test_the_recorded_arguments_are_encrypted(tmp_path, autojump_clock):
    """Neither the fork nor the reason for parking it reveals them on disk."""
    job = Payroll("sequence")
    job.text = "a secret text"
    async with cluster(tmp_path, job.app, 1, ring=RING) as nodes:
        run = await failed(nodes.client(1).start(job.workflow))
        run = await failed(run.fork(keys="keep"))
        job.text = "new"
        assert "other arguments: text" in await why_parked(await run.fork(keys="keep"))
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert not any(b"a secret text" in path.read_bytes() for path in files)


@pytest.mark.parametrize("count", [1, 5])
async def test_large_arguments(tmp_path, autojump_clock, count):
    """If they do not fit into the fork, their digests are compared."""
    job = Payroll("batch")
    job.names = job.failing = [f"bob {number}" for number in range(count)]
    job.text = Random(0).randbytes(FORK_BYTES_MAX // 16).hex()
    async with cluster(tmp_path, job.app, 1) as nodes:
        run = await failed(nodes.client(1).start(job.workflow))
        run = await failed(run.fork(keys="keep"))
        job.text += "!"
        reason = await why_parked(await run.fork(keys="keep"))
    assert ("text was" if count == 1 else "too large") in reason
    assert len(set(job.calls)) == count


def transfer(name=""):
    name = name or fa.current_context()["name"]
    if OUTSIDE.bump(name) == 1 and name == "bob":
        raise TimeoutError(name)


@pytest.mark.parametrize("is_skipped", [False, True])
@pytest.mark.parametrize("through", ["lambda", "context"])
async def test_an_item_outside_the_arguments(tmp_path, autojump_clock, through, is_skipped):
    """The item is captured by a lambda or set as the context, so all calls have equal arguments."""
    names = ["ann", "bob", "cid"]
    OUTSIDE.reset()

    @fa.workflow
    async def payroll() -> None:
        for name in names:
            if through == "lambda":
                await fa.compute("pay", lambda name=name: transfer(name), retry=ONCE)
            else:
                with fa.context(name=name):
                    await fa.compute("pay", transfer, retry=ONCE)

    async with cluster(tmp_path, fa.App([payroll]), 1, ring=RING) as nodes:
        run = await failed(nodes.client(1).start(payroll))
        if is_skipped:
            names.remove("bob")
        retry = await run.fork(keys="keep")
        assert ("captured data" in await why_parked(retry)) is is_skipped
    assert len(OUTSIDE.keys("bob")) == 1
    assert (OUTSIDE.count("bob"), OUTSIDE.count("cid")) == ((1, 0) if is_skipped else (2, 1))
