"""Forks beside queues and reused ids, and histories that no run could have."""

from contextlib import asynccontextmanager, suppress

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.client.forks.planning import fork_request
from flowactor.limits import ATTRIBUTES_MAX
from flowactor.machine import events
from flowactor.machine.failures import Failure
from flowactor.machine.interaction.promises import parse_token
from flowactor.machine.requests import SettlePromise
from flowactor.machine.retention.attributes import Filing, Keep
from tests.cluster.harness import cluster
from tests.features.repair.failed_runs import failed
from tests.features.repair.workflows import BROKEN, Careful, Fan, Line, Parent, counts, work


@fa.workflow
class Stopper:
    async def run(self, workflow_id: str, run_id: str) -> None:
        await work("stop")
        with suppress(fa.AlreadyClosed):
            await fa.get_handle(workflow_id, run_id=run_id).terminate()


@fa.workflow
class Rounds:
    async def run(self, left: int) -> None:
        if left:
            fa.continue_as_new(self.run, left - 1)
        await work("last")


@fa.workflow
class Asker:
    async def run(self) -> str:
        return await fa.promise(str).wait()


@fa.workflow
class Till:
    def __init__(self) -> None:
        self.total, self.is_paid = 0, False

    async def run(self, total: int) -> None:
        self.total += total
        await fa.wait_condition(lambda: self.is_paid)
        fa.continue_as_new(self.run, self.total)

    @fa.update
    def pay(self, amount: int) -> int:
        self.total, self.is_paid = self.total + amount, True
        return self.total


APP = fa.App(
    [Line, Careful, Fan, Parent, Stopper, Rounds, Asker, Till],
    queues=[fa.Queue("q", concurrency=1)],
)


@pytest.fixture
def node(tmp_path):
    BROKEN.clear()

    @asynccontextmanager
    async def start():
        async with cluster(tmp_path, APP, 1) as c:
            with trio.fail_after(60):
                yield c.client(1)

    return start


@pytest.mark.long
async def test_a_run_id_from_outside_stays_binding(node, autojump_clock):
    """Only the handles of a fork's own children follow their workflow ids."""
    async with node() as client:
        old = await client.start(Line.run, [], id="x")
        run = await failed(client, "stop", Stopper.run, "x", old.run_id)
        new = await client.start(Line.run, ["a"], 2, id="x", if_closed="replace")
        await (await run.fork()).result(5)
        assert await new.result(5) == ["a"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("broken", "call"),
    [("b", (Careful.run,)), ("b", (Parent.run, ["b"])), ("last", (Rounds.run, 2))],
)
async def test_a_fork_does_nothing_before_its_turn(node, autojump_clock, broken, call):
    """Its deadlines and children wait, too. Continue-as-new does not lose the queue."""
    async with node() as client:
        most = {f"a{number}": 1 for number in range(ATTRIBUTES_MAX)}  # the queue adds one
        run = await failed(client, broken, *call, queue="q", timeout=9, attributes=most)
        await client.start(Line.run, ["ahead"], 13, queue="q")
        fork = await run.fork("@failure")
        await trio.sleep(12)
        assert counts([broken]) == [1]
        await fork.result(10)


@pytest.mark.long
async def test_no_end_keeps_a_slot(node, autojump_clock):
    """Runs are replaced, deleted and forked while they wait, and while they run."""
    async with node() as client:
        start = (Line.run, ["a"], 0, 100)
        for name in "xyyx":
            await client.start(*start, id=name, queue="q", if_running="replace")
            await trio.sleep(0.2)
        for name in "xy":
            await client.get_handle(name).terminate()
            fork = await client.get_handle(name).fork()
            await fork.pause()
            await fork.terminate()
            await fork.delete()
        assert await (await client.start(Line.run, ["z"], queue="q")).result(2) == ["z"]


@pytest.mark.long
@pytest.mark.parametrize("options", [{"delay": 2}, {"delay": 2, "queue": "q"}])
async def test_a_time_out_is_named_without_the_wait(node, autojump_clock, options):
    """The reason has the seconds that the start has given."""
    async with node() as client:
        run = await client.start(Asker.run, timeout=1, **options)
        with pytest.raises(fa.WorkflowTimedOut, match="of 1 s"):
            await run.result(9)


def nested(depth):
    return Failure("E", "deep", cause=nested(depth - 1) if depth else None)


async def test_causes_that_fit_a_request_but_no_entry_are_refused(node, autojump_clock):
    """A log entry nests deeper than a request, and one that cannot be decoded stops its group."""
    async with node() as client:
        run = await client.start(Asker.run)
        await trio.sleep(1)
        _, key = parse_token((await run.describe()).calls.promises[0].token)
        fork = fork_request(await run.export(), "", "y", "1" * 32, 0)
        plan = evolve(fork.plan, inbox=(events.PromiseSettled(key, b"", nested(57)),))
        for body in (SettlePromise(run.id, "", key, b"", nested(60)), evolve(fork, plan=plan)):
            with pytest.raises(fa.InvalidInput, match="nested"):
                await client._sender.change(body)


def child_with(**options):
    return lambda send: evolve(send, message=evolve(send.message, **options))


@pytest.mark.parametrize(
    ("workflow", "change"),
    [
        (Parent, child_with(filing=Filing(keep=Keep(1, -(2**70)), attributes=(("a", "?"),)))),
        (Parent, child_with(workflow_type="flowactor.Bulk")),
        (Fan, lambda step: evolve(step, schedule_to_close_ns=-(10**400))),
        (Fan, lambda step: evolve(step, start_to_close_ns=10**400)),
    ],
)
async def test_options_that_no_replay_compares_are_checked(node, autojump_clock, workflow, change):
    """The rules of the log take them for granted."""
    async with node() as client:
        run = await failed(client, "a", workflow.run, list("ab"))
        fork = fork_request(await run.export(), "", "y", "1" * 32, 0)
        first, *rest = fork.plan.kept
        kept = (evolve(first, commands=tuple(map(change, first.commands))), *rest)
        with pytest.raises(fa.InvalidInput):
            await client._sender.change(evolve(fork, plan=evolve(fork.plan, kept=kept)))


@pytest.mark.long
async def test_an_update_from_before_a_new_history_is_not_repeated(node, autojump_clock):
    """Not in a fork, nor in its fork under any id. A new run starts afresh."""
    async with node() as client:
        run = await client.start(Till.run, 0, id="till")
        assert await run.update(Till.pay, 5, id="first") == 5
        for _ in range(2):
            await run.terminate()
            run = await run.fork()
            assert await run.update(Till.pay, 5, id="first") == 5
            assert await run.update_result("first", int) == 5
        assert await run.update(Till.pay, 1, id="second") == 6
        other = await run.fork(id="other")
        assert await other.update(Till.pay, 5, id="first") == 5
        run = await client.start(Till.run, 100, id="till", if_running="replace")
        assert await run.update(Till.pay, 5, id="first") == 105
