"""``if_running``, ``if_closed``, ``delay``, and messages that start their run."""

import pytest
import trio

import flowactor as fa
from flowactor.client.calls.start_policy import start_policy
from flowactor.machine.requests import StartRun
from tests.features.messages.conftest import add_group
from tests.features.repair.workflows import BROKEN, Fan, Line, counts

OUTCOMES = {  # for a run that is open, has completed, has failed
    None: ("refused", "refused", "refused"),
    "attach": ("same", "same", "same"),
    "refuse": ("refused", "refused", "refused"),
    "replace": ("new", "new", "new"),
    "retry": ("refused", "same", "new"),
}


@pytest.mark.long
async def test_each_policy_does_what_it_says(nodes, autojump_clock):
    """The second start has another input. Every earlier run stays readable, also after a move."""
    BROKEN.add("bad")
    async with nodes() as c:
        client, replaced = c.client(1), []
        for policy, outcomes in OUTCOMES.items():
            options = {"if_closed": policy, "if_running": None if policy == "retry" else policy}
            for name, outcome in zip(("open", "good", "bad"), outcomes, strict=True):
                first = await client.start(Line.run, [name], 0, 9999 * (name == "open"))
                await trio.sleep(0.1)
                if outcome == "refused":
                    with pytest.raises(fa.AlreadyExists):
                        await client.start(Line.run, ["x"], id=first.id, **options)
                    continue
                second = await client.start(Line.run, ["x"], id=first.id, **options)
                assert (second.run_id != first.run_id) == (outcome == "new")
                replaced += [(first, second)] * (outcome == "new")
        total = await client.select().count()
        await add_group(c)
        assert await client.select().count() == total == 19
        for first, second in replaced:
            assert (await first.describe()).repair.replaced_by == second.run_id
            assert await client.get_handle(first.id).result() == ["x"]
        with pytest.raises(fa.WorkflowTerminated, match="replaced by run"):
            await replaced[0][0].result()


async def test_a_start_that_is_refused_replaces_nothing(nodes, autojump_clock):
    """Nor is a run of another type ever replaced."""
    async with nodes() as c:
        client = c.client(1)
        run = await client.start(Line.run, ["a"], 5, id="x")
        with pytest.raises(fa.AlreadyExists, match="another type"):
            await client.start(Fan.run, [], id="x", if_running="replace")
        with pytest.raises(fa.UnknownWorkflowType):
            await client.start("Line", [], id="x", version=7, if_running="replace")
        for wrong in ({"if_running": "retry"}, {"if_closed": ""}, {"delay": -1}, {"delay": 1e99}):
            with pytest.raises(fa.InvalidInput):
                await client.start(Line.run, [], id="x", **wrong)
        assert await run.result() == ["a"]


@pytest.mark.long
@pytest.mark.parametrize("policy", ["replace", "refuse"])
async def test_a_repeated_start_finds_its_own_run(nodes, autojump_clock, policy):
    """Even when no session remembers its reply."""
    async with nodes(3) as c:
        arguments, policy = (
            fa.call(Line.run, ["a"], 1).arguments,
            start_policy(policy, policy, None),
        )
        start = StartRun("x", "1" * 32, "Line", 1, arguments, 0, policy=policy)
        replies = [await c.client(number)._sender.change(start) for number in (1, 2, 3)]
        assert [reply.created for reply in replies] == [True, False, False]
        assert await c.client(1).get_handle("x").result() == ["a"]


@pytest.mark.long
async def test_a_node_that_is_behind_does_not_answer_for_the_earlier_run(nodes, autojump_clock):
    """It is cut off while the id gets its second run."""
    async with nodes(3) as c:
        leader = c.leader()
        other = leader % 3 + 1
        await c.client(other).execute(Line.run, ["old"], id="x")
        c.isolate(other)
        await c.client(leader).execute(Line.run, ["new"], id="x", if_closed="replace")
        c.heal()
        assert await c.client(other).get_handle("x").result() == ["new"]


@pytest.mark.long
async def test_fifty_messages_start_one_run_whenever_none_is_open(nodes, autojump_clock):
    """The second round finds a closed run. An update that it has answered starts nothing."""
    async with nodes(3) as c:
        start = fa.call(Line.run, ["a"], 5)

        async def send(number):
            run = c.client(number % 3 + 1).get_handle("x")
            if number % 2:
                await run.signal(Line.note, "n", start=start)
            else:
                await run.update(Line.add, "n", start=start, id=str(number))

        for rounds in (1, 2):
            async with trio.open_nursery() as nursery:
                for number in range(50):
                    nursery.start_soon(send, 100 * rounds + number)
            assert await c.client(1).get_handle("x").result() == ["n"] * 50 + ["a"]
            await send(100 * rounds)
            assert await c.client(1).select().count() == rounds


@pytest.mark.long
async def test_a_delayed_run_begins_on_time_after_a_restart(nodes, autojump_clock):
    """Its time-out begins then, too. Another one is cancelled, and a third is hurried."""
    async with nodes() as c:
        late, cancelled, hurried = [
            await c.client(1).start(Line.run, [name], 1, id=name, delay=30, timeout=5)
            for name in "abc"
        ]
        await late.signal(Line.note, "early")
        view = await late.describe()
        assert view.repair.delayed_until_ns == view.started_ns + 30 * 10**9
        assert not await late.resume()
        assert await cancelled.cancel("no need")
        assert (await cancelled.history())[-1].kind == "cancelled"
        assert await hurried.retry_now()
        assert await hurried.result(2) == ["c"]
        await c.stop(1)
        await c.start(1)
        late = c.client(1).get_handle("a")
        assert await late.result() == ["early", "a"]
        assert 31 <= ((await late.describe()).closed_ns - view.started_ns) / 1e9 < 32
        assert counts("abc") == [1, 0, 1]


@pytest.mark.long
async def test_the_reply_to_a_deletion_survives_a_restart(nodes, autojump_clock):
    """A node that forgot it would apply a repeated request to the next run of the id."""
    async with nodes(3) as c:
        await c.client(1).execute(Line.run, [], id="x")
        await c.client(1).get_handle("x").delete()
        await trio.sleep(1)
        await c.stop(2)
        await c.start(2)
        await c.settle()
        await c.converge()
