"""Other work does not get the checkpoints and the original key of the call whose place it takes."""

import html

import pytest

import flowactor as fa
from flowactor.protocol.bulk import StartBulk
from tests.cli.conftest import Commands
from tests.cluster.harness import cluster
from tests.codec.sealers import RING
from tests.features.repair.payment_jobs import ONCE, failed
from tests.features.repair.retrying import settled, wait_for_question
from tests.web.conftest import Visitor

pytestmark = pytest.mark.long


class Complaints:
    """A step credits each customer as an agent would, and then fails for those in ``failing``.

    Attributes:
        credits: whom the bank has credited, by key.
        drafts: for whom the step has executed its checkpoint.
        detail: a further argument for Bob, which does not make the call other work.
    """

    def __init__(self, through="argument", checkpoint="support__model.request:1", may_change=()):
        self.names, self.failing, self.detail = ["ann", "bob", "cid"], {"bob"}, 0
        self.error, self.credits, self.drafts = fa.NonRetryableError, {}, []

        def draft(name):
            self.drafts.append(name)

        @fa.step(retry=ONCE, may_change=may_change)
        async def handle(name: str, detail: int) -> None:
            name = name or fa.current_context()["name"]
            await fa.compute(checkpoint, draft, name, may_differ=["self"])
            self.credits.setdefault(fa.step_info().original_key, name)
            if name in self.failing:
                raise self.error(name)

        @fa.workflow
        async def complaints() -> None:
            for name in self.names:
                with fa.context(name=name if through == "context" else None):
                    detail = self.detail if name == "bob" else 0
                    await handle(name if through == "argument" else "", detail)

        self.workflow, self.app = complaints, fa.App([complaints])

    @property
    def credited(self):
        return " ".join(self.credits.values())


@pytest.mark.parametrize("matching", ["strict", "arguments"])
@pytest.mark.parametrize("error", [fa.NonRetryableError, TimeoutError])
@pytest.mark.parametrize("keys", ["new", "keep"])
@pytest.mark.parametrize("through", ["argument", "context"])
async def test_the_next_item_has_its_own_key(
    tmp_path, autojump_clock, through, keys, error, matching
):
    """It keeps that key and its own checkpoint through a restart and through later retries."""
    job = Complaints(through)
    job.error, job.failing = error, {"bob", "cid"}
    async with cluster(tmp_path, job.app, 1, ring=RING) as nodes:
        run = await failed(nodes.client(1).start(job.workflow, id="job"))
        job.names.remove("bob")
        run = await run.fork(keys=keys, matching=matching)
        if keys == "keep":
            assert await settled(run) is fa.RunStatus.PARKED
            assert job.drafts == ["ann", "bob"]
            with pytest.raises(fa.InvalidInput, match="cannot keep the earlier key"):
                await run.decide("reuse")
            await run.decide("rerun")
        assert await settled(run) is fa.RunStatus.FAILED
        await nodes.stop(1)
        await nodes.start(1)
        run = nodes.client(1).get_handle("job")
        for later_keys in ("new", "keep"):
            run = await failed(run.fork(keys=later_keys, matching=matching))
    assert job.credited == " ".join(job.drafts) == "ann bob cid"


async def test_the_call_is_compared_after_a_retry_that_has_not_reached_it(tmp_path, autojump_clock):
    """The first retry was terminated at its question."""
    job = Complaints()
    async with cluster(tmp_path, job.app, 1) as nodes:
        run = await failed(nodes.client(1).start(job.workflow))
        job.names.remove("bob")
        run = await run.fork(keys="keep")
        assert await settled(run) is fa.RunStatus.PARKED
        await run.terminate()
        await (await run.fork(keys="new")).result()
    assert job.credited == "ann bob cid"


async def retry_as_an_old_client(client):
    """The previous release sent a bulk retry without options."""
    run_id = client._sender.entropy.token_hex(16)
    criteria = client.select(status="failed")._criteria
    await client._sender.change(StartBulk(f"bulk-{run_id}", run_id, criteria, "fork"))
    await client.get_bulk(f"bulk-{run_id}").wait()
    return client.get_handle("job")


async def test_an_old_client_keeps_the_key_with_a_warning(tmp_path, autojump_clock, caplog):
    """A timestamp in the arguments does not pay twice, however often the run is retried."""
    job = Complaints()
    async with cluster(tmp_path, job.app, 1) as nodes:
        await failed(nodes.client(1).start(job.workflow, id="job"))
        await failed(retry_as_an_old_client(nodes.client(1)))
        assert "the retry calls" not in caplog.text
        for job.detail in (1, 2, 2, 3):
            await failed(retry_as_an_old_client(nodes.client(1)))
    assert job.credited == "ann bob"
    assert caplog.text.count("calls handle#1 with other arguments") == 3


@pytest.mark.parametrize("keys", ["new", "keep"])
async def test_an_argument_that_may_change_is_the_same_work(tmp_path, autojump_clock, keys):
    """The call keeps its original key, and nobody is asked."""
    job = Complaints(may_change=["detail"])
    async with cluster(tmp_path, job.app, 1) as nodes:
        run = await failed(nodes.client(1).start(job.workflow))
        job.detail, job.failing = 1, ()
        await (await run.fork(keys=keys)).result()
    assert job.credited == "ann bob cid"


@pytest.mark.parametrize("retries", [0, 1, 2])
@pytest.mark.parametrize("through", ["argument", "context"])
async def test_a_call_that_has_moved_gets_its_key_back(tmp_path, autojump_clock, through, retries):
    """Bob now comes last. His error was final, but he has had his credit."""
    job = Complaints(through)
    async with cluster(tmp_path, job.app, 1) as nodes:
        run = await failed(nodes.client(1).start(job.workflow))
        for keys in ("new", "keep")[:retries]:
            run = await failed(run.fork(keys=keys))
        job.names = ["ann", "cid", "bob"]
        run = await run.fork(keys="keep")
        for answer in ("rerun", "reuse") if through == "context" else ("rerun",):
            assert await settled(run) is fa.RunStatus.PARKED
            await run.decide(answer)
        assert await settled(run) is fa.RunStatus.FAILED
        job.failing = ()
        await (await run.fork(keys="keep")).result()
    assert job.credited == "ann bob cid"


async def test_the_old_code_answers_the_question(tmp_path, autojump_clock):
    """The question says that the same call continues with the old keys."""
    job = Complaints()
    async with cluster(tmp_path, job.app, 1) as nodes:
        run = await failed(nodes.client(1).start(job.workflow, id="job"))
        job.names, job.failing = ["ann", "cid"], ()
        assert await settled(await run.fork(keys="keep")) is fa.RunStatus.PARKED
        await nodes.stop(1)
        job.names = ["ann", "bob", "cid"]
        await nodes.start(1)
        run = nodes.client(1).get_handle("job")
        await run.resume()
        await run.result()
    assert job.credited == " ".join(job.drafts) == "ann bob cid"


@pytest.mark.parametrize(
    ("through", "credited"), [("argument", "ann bob"), ("context", "ann bob cid")]
)
async def test_a_step_without_an_agent(tmp_path, autojump_clock, through, credited):
    """Other arguments keep the original key, on which ``once`` relies. Another context does not."""
    job = Complaints(through, checkpoint="draft")
    async with cluster(tmp_path, job.app, 1) as nodes:
        run = await failed(nodes.client(1).start(job.workflow))
        job.names.remove("bob")
        await (await run.fork(keys="new")).result()
    assert (job.drafts, job.credited) == (["ann", "bob", "cid"], credited)


def test_the_dashboard_and_the_terminal_ask(tmp_path):
    """Both keep the keys by default, show what differs, and offer a new key."""
    job = Complaints()
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    with fa.sync.Node(job.app, config) as node:
        for name in ("cli", "web"):
            node.client.start(job.workflow, id=name).wait(30)
        job.names.remove("bob")
        command = Commands(node.address)
        command.json("retry", "cli")
        assert "was 'bob', and is 'cid' now" in wait_for_question(node.client.get_handle("cli"))
        assert command.json("rerun", "cli")["changed"]
        node.client.get_handle("cli").result(30)
        with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
            visitor.send_form("/run?id=web", action="fork", keys="keep")
            wait_for_question(node.client.get_handle("web"))
            page = html.unescape(visitor.get("/run?id=web").text)
            assert "Use a new key" in page
            assert "Keep the key<" not in page
            visitor.send_form("/run?id=web", action="rerun", call="handle#1")
        node.client.get_handle("web").result(30)
    assert job.credited == "ann bob ann bob cid cid"
