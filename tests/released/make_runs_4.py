"""Starts the runs of data format 4 for ``make_data_4.py``. Frozen with the fixtures."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta

import trio

import flowactor as fa
from tests.released.workflows_v4 import (
    HOUR,
    HOURLY,
    LINE,
    ROWS,
    Asking,
    Caller,
    Cart,
    Copying,
    Listener,
    Parcel,
    Parent,
    Report,
    Rounds,
    Shopper,
    Trip,
    book,
)

MIDNIGHT = datetime(2026, 3, 1, tzinfo=UTC)


async def start_families(client: fa.Client) -> None:
    for name in ("parent", "left"):
        await client.start(Parent.run, name, id=name)
    for how in ("signal", "update", "cancel", "terminate"):
        await client.start(Listener.run, id=f"target-{how}")
        await client.start(Caller.run, f"target-{how}", how, id=f"caller-{how}")
    await client.execute(Caller.run, "nobody", "signal", id="caller-lost")
    await trio.sleep(3)
    await client.get_handle("left-last").signal(Listener.say, "end")


async def start_talks(client: fa.Client) -> None:
    for name in ("updated", "updating"):
        run = client.get_handle(name)
        await run.update(Listener.add, "one", id="first", start=fa.call(Listener.run))
        await run.update_json("add", '["one"]', id="first")
        for word in ("", "oops"):
            with suppress(fa.UpdateFailed):
                await run.update(Listener.add, word, id=f"bad-{word}")
        with suppress(fa.DeadlineExceeded):
            await run.update(Listener.count_later, id="later", timeout=1)
    await client.get_handle("updated").signal(Listener.say, "end", start=fa.call(Listener.run))
    for name in ("asking", "rejected"):
        run = await client.start(Asking.run, id=name)
        first, second = await run.query(Asking.tokens)
        await (client.resolve(first, 1) if name == "asking" else client.resolve_json(first, "1"))
    await client.reject(second, ValueError("no answer"))
    await client.start(Copying.run, 5, id="copying")
    run = await client.start(Copying.run, 2, id="copied")
    assert [row async for row in run.stream(ROWS)] == [-1, 0, 1]
    await client.start(Trip.run, ["flight", "hotel", "car"], id="undoing")
    await client.start(Trip.run, ["flight", "car"], id="undone")


async def start_actors(client: fa.Client) -> None:
    for key in ("idle", "busy", "deleted"):
        await client.get_actor(Cart, key).update(Cart.add, "tea", 3, id="tea")
    await client.execute(Shopper.run, "idle", id="shopper")
    idle, busy = client.get_actor(Cart, "idle"), client.get_actor(Cart, "busy")
    with suppress(fa.UpdateFailed):
        await idle.update(Cart.add, "air", 0)
    await idle.signal(Cart.nudge)
    await idle.signal(Cart.listen, "of-cart")
    await idle.query(Cart.content)
    await busy.signal(Cart.think)
    await trio.sleep(1)
    assert await busy.skip("too slow")
    await busy.signal(Cart.think)
    await busy.signal(Cart.nudge)
    await client.get_actor(Cart, "deleted").delete()


async def start_filed(client: fa.Client) -> None:
    attributes = {"tenant": "acme", "weight": 2.5, "fresh": True, "placed": MIDNIGHT}
    await client.start(Rounds.run, HOUR, id="continuing", attributes=attributes)
    await client.execute(Rounds.run, 0, id="continued", attributes=attributes)
    for name, seconds in (("expired", 1), ("expiring", HOUR), ("deleted", HOUR)):
        await client.execute(book.run, name, id=name, retention=fa.Retention(completed=seconds))
    await client.get_handle("deleted").delete()
    assert await client.search("tenant=acme since=2026-03-01T00:00").count() == 2
    await client.versions()


async def start_repaired(client: fa.Client) -> None:
    await client.execute(book.run, "first", id="reused")
    await client.execute(book.run, "second", id="reused", if_closed="replace")
    for _ in range(2):
        await client.start(Listener.run, id="replaced", if_running="replace")
    await client.start(book.run, "late", id="delayed", delay=HOUR, timeout=60)
    await client.execute(book.run, "soon", id="begun", delay=0.1)
    for name in ("paused", "resumed"):
        run = await client.start(Listener.run, id=name)
        await run.pause("ask first")
        await run.signal(Listener.say, "end")
    assert await client.select(id_prefix="resumed").resume() == 1
    broken = await client.start(Parcel.run, True, 0, id="broken")
    await broken.wait()
    await (await broken.fork()).wait()
    origin = await client.start(Parcel.run, False, HOUR, id="origin")
    await trio.sleep(1)
    await origin.fork(id="fork", before="ship")
    for number in range(2):
        await client.start(Listener.run, id=f"many-{number}")
    bulk = await client.select(id_prefix="many-").begin("cancel")
    await client.get_handle(bulk.id).pause()


async def start_queued(client: fa.Client) -> None:
    await client.execute(book.run, "through", id="dequeued", queue=LINE)
    await client.start(Listener.run, id="admitted", queue=LINE, key="a")
    await trio.sleep(1)
    for priority, key in enumerate("ab"):
        await client.start(
            book.run, key, id=f"queued-{key}", queue=LINE, key=key, priority=priority
        )
    await client.queues.change(LINE, per_key=2)
    for text in ("b", "bo"):
        await client.debounce(book.run, text, id="typing", quiet=HOUR)
    await client.schedules.backfill(HOURLY, MIDNIGHT - timedelta(hours=1), MIDNIGHT)
    await client.schedules.put(fa.Schedule("often", fa.call(Report.run), every=600))
    await client.schedules.pause("often", note="not now")


async def start_undelivered(client: fa.Client) -> None:
    await client.start(Listener.run, id="unreached")
    await client.start(Caller.run, "unreached", "signal", id="undelivered")
