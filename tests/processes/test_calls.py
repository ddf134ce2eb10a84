"""Updates, promises, streams and heartbeats on three processes, with kill -9."""

import signal

import pytest
import trio

import flowactor as fa
from tests.features.calls.reading_streams import COUNTED
from tests.features.calls.together import together
from tests.features.calls.workflows import Account, Count, Decision, Purchase, words

pytestmark = [pytest.mark.processes, pytest.mark.long]


async def idle(client, workflow):
    """Start a run and wait until it has nothing to do, so that the next one gets the same owner."""
    run = await client.start(workflow.run)
    with trio.fail_after(30):
        while (view := await run.describe()).steps or not view.position:  # noqa: ASYNC110
            await trio.sleep(0.05)
    return run


async def test_callers_get_their_answers_when_the_owner_is_killed(new_cluster):
    """Updates, promises and streams survive when the leader, which owns their runs, is killed."""
    cluster = new_cluster
    cluster.start(app="tests.features.calls.workflows:app")
    await cluster.settle()
    leader = await cluster.leader()
    async with cluster.client(leader, *sorted({1, 2, 3} - {leader})) as client:
        account, slow, purchase = [await idle(client, x) for x in (Account, Account, Purchase)]
        count = await client.start(Count.run)
        token, reader = await purchase.query(Purchase.token), count.stream(words)
        assert (await slow.describe()).owner == leader
        seen = [await anext(reader) for _ in range(7)]
        in_step = trio.Event()

        async def deposit(number):
            await in_step.wait()
            return await account.update(Account.deposit, 5, id=str(number))

        async def kill():
            async for event in slow.events():
                if event.kind == "step_scheduled":
                    break
            in_step.set()
            await deposit(0)
            cluster.end(signal.SIGKILL, leader)

        with cluster.awaiting("all answers"):
            _, cheque, *totals = await together(
                kill(), slow.update(Account.cheque, 8, 2), *map(deposit, range(100))
            )
            assert (cheque, sorted(totals)) == (8, list(range(5, 505, 5)))
            assert await together(*map(deposit, range(100))) == totals
            assert seen + [word async for word in reader] == COUNTED
            assert await count.result() == 6
            assert await client.resolve(token, Decision(True, "Ada"))
            assert await purchase.result() == "approved by Ada"
            history = await account.history()
            with pytest.raises(fa.UpdateFailed, match="too much"):
                await account.update(Account.deposit, 5000)
            assert await account.history() == history
            with pytest.raises(fa.DeadlineExceeded):
                await account.update(Account.long_poll, id="unfinished", timeout=0.5)
            await account.signal(Account.close)
            assert await account.result() == 500

    cluster.start(leader)
    async with cluster.client(leader) as client:
        with pytest.raises(fa.UpdateFailed, match="has ended before"):
            await client.get_handle(account.id).update_result("unfinished", int, 30)
