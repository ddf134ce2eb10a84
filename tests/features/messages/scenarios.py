"""What must hold for children and messages on any cluster. Each scenario needs only a client."""

from functools import partial

import pytest
import trio

import flowactor as fa
from tests.features.messages import family
from tests.features.messages.family import POLICIES, Listens
from tests.features.messages.long_lived import Diary, Foreman, Shift
from tests.waiting import until_async

eventually = partial(until_async, interval=0.05, tolerated=(fa.NotFound,))


async def status_of(client, name):
    return (await client.get_handle(name).wait(60)).status.value


async def outcomes(client):
    assert await client.execute(family.Outcomes.run, id="o") == [
        "9",
        "WorkflowFailed o-bad Broken('no square of -1')",
        "WorkflowTimedOut o-slow None",
        "WorkflowTerminated o-killed None",
        "WorkflowCancelled o-stopped None",
        "UnknownWorkflowType",
        "AlreadyClosed",
        "NotFound",
        "NotFound",
        "WorkflowFailed o-bad Broken('no square of -1')",
    ]


async def policies(client):
    for end in ("completed", "failed", "cancelled", "terminated"):
        parent = await client.start(family.Policies.run, end == "failed", id=end)
        await eventually(lambda parent=parent: parent.variable("started", bool))
        ending = {"cancelled": parent.cancel, "terminated": parent.terminate}.get(end)
        await (ending() if ending else parent.signal(Listens.stop))
        assert await status_of(client, end) == end
        await treated_by_policy(client, end)


async def treated_by_policy(client, parent):
    terminated, abandoned, cancelled = (client.get_handle(f"{parent}-{each}") for each in POLICIES)
    assert await status_of(client, terminated.id) == "terminated"
    assert await status_of(client, cancelled.id) == "cancelled"
    assert await cancelled.variable("cleaned", bool)
    with pytest.raises(fa.NotFound):
        await terminated.variable("cleaned", bool)
    await abandoned.signal(Listens.stop)
    assert await abandoned.result() == []


async def cancelled_wait(client):
    parent = await client.start(family.Waits.run, id="w")
    for policy in POLICIES:
        await eventually(client.get_handle(f"w-{policy}").describe)
    await parent.cancel()
    assert await status_of(client, "w") == "cancelled"
    assert (await parent.describe()).position == 2, "it ends in the activation that cancels it"
    await treated_by_policy(client, "w")


async def conflicts(client):
    for name in ("taken-1", "taken-2", "taken-3"):
        stranger = await client.start(Listens.run, id=name)
        assert await client.execute(family.Claims.run, name, id=f"c-{name}") == "AlreadyExists"
        await trio.sleep(0.2)
        await stranger.signal(Listens.stop)
        assert await stranger.result() == []


def collected(name, count):
    return [f"{name}-{n}" if n % 50 == 7 else n * n for n in range(count)]


async def fan_out(client, count=20):
    assert await client.execute(family.FansOut.run, count, True, id="all") == collected(
        "all", count
    )
    with pytest.raises(fa.WorkflowFailed, match=r"run 'fast-\d*7' failed: .*Broken: no square"):
        await client.execute(family.FansOut.run, count, False, 1000, id="fast")
    rest = {await status_of(client, f"fast-{n}") for n in range(count) if n % 50 != 7}
    assert rest == {"cancelled"}


async def race(client):
    run = await client.start(family.Races.run, id="r")
    assert await run.result() == await run.query(family.Races.won) == 9
    assert [await status_of(client, f"r-{n}") for n in (2, 4)] == ["cancelled"] * 2


async def signals(client, rounds=5, width=3, seconds=0):
    target = await client.start(Listens.run, id="target")
    senders = [
        await client.start(family.Tells.run, "target", rounds, width, seconds, id=name)
        for name in "abcd"
    ]
    for sender in senders:
        await sender.result()
    await target.signal(Listens.stop)
    notes = await target.result()
    for name in "abcd":
        assert [note for note in notes if note[0] == name] == [
            f"{name}-{n}" for n in range(rounds * width)
        ]


async def watching(client):
    target = await client.start(Listens.run, id="watched")
    watcher = await client.start(family.Watches.run, "watched")
    await eventually(lambda: watcher.variable("turns", int))
    await target.signal(Listens.note, "x")
    await target.signal(Listens.stop)
    assert await watcher.result() == ["x"]
    assert [event.kind for event in await watcher.history()].count("message_sent") == 1


async def updates(client):
    for name in ("u1", "u2", "u3"):
        told = await client.execute(family.Asks.run, id=name)
        assert told[:5] == ["1", "1", "2", "True Broken", "True NotFound"]
        assert told[5:] == ["False AlreadyClosed", "True", "AlreadyClosed"]


async def saga(client):
    assert await client.execute("Regret", id="regret") == [[0, 1, 2], [2, 1, 0], []]


async def supervision(client):
    with pytest.raises(fa.WorkflowFailed, match="worn out"):
        await client.execute(Foreman.run, id="foreman")
    ends = [view.status.value async for view in client.select(type=Shift)]
    assert sorted(ends) == ["cancelled"] * 3 + ["failed"] * 3


async def signals_of_clients(client):
    diary, start = client.get_handle("diary"), fa.call(Diary.run, [])
    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(lambda: diary.signal(Diary.note, 0, start=start))
    for number in (*range(20), -1):
        await diary.signal(Diary.note, number)
        await trio.sleep(0.1)
    assert await diary.result() == "notes"
    with pytest.raises(fa.AlreadyClosed):
        await diary.signal(Diary.note, 0)
    with pytest.raises(fa.NotFound, match="it has: noted"):
        await diary.query("nothing")
    assert await diary.query(Diary.noted) == [0] * 5 + [*range(20), -1]
    assert await client.select(type=Diary).count() == 1


ALL = (
    supervision,
    signals_of_clients,
    saga,
    updates,
    outcomes,
    policies,
    cancelled_wait,
    conflicts,
    fan_out,
    race,
    signals,
    watching,
)
