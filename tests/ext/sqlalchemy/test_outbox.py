"""``Database.start`` and the relay: a run starts if and only if its transaction commits."""

import asyncio
import threading

import pytest
import sqlalchemy as sql
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.outbox import delivery, pruning
from flowactor.testing import check_every_crash, skipping_time
from tests.ext.sqlalchemy.shop import ONE_ATTEMPT, Base, async_url, write
from tests.waiting import until

pytestmark = pytest.mark.processes


@fa.workflow
async def ship(order: int) -> str:
    return f"{order} for {fa.current_context().get('tenant')}"


def start(shop, call, workflow_id, *, commit=True, **options):
    async def in_async_session():
        url = async_url(shop.url)
        async with AsyncSession(create_async_engine(url, poolclass=sql.NullPool)) as session:
            await shop.db.start(session, call, id=workflow_id, **options)
            await (session.commit() if commit else session.rollback())

    if shop.is_async:
        return asyncio.run(in_async_session())
    with Session(shop.engine) as session:
        shop.db.start(session, call, id=workflow_id, **options)
        return session.commit() if commit else session.rollback()


def relay(client, shop):
    """Run the relay now, and return the ids that are left in the outbox."""
    client.execute(shop.db.relay.run)
    return shop.column(shop.db.starts.c.id)


def test_only_committed_starts_run(shop):
    """Rows that were written while no node ran start one run each, with context and options."""
    call = fa.call(ship, 1, attributes={"express": True})
    with fa.context(tenant="acme"):
        start(shop, call, "committed")
        start(shop, call, "committed")
    start(shop, fa.call(ship, 2), "rolled-back", commit=False)
    client = shop.client(ship)
    assert relay(client, shop) == []
    run = client.get_handle("committed")
    assert (run.result(), run.describe().attributes) == ("1 for acme", {"express": True})
    start(shop, call, "committed")  # as if the relay had died before it deleted the row
    assert relay(client, shop) == []
    assert client.select(type=ship).count() == 1


def test_each_start_without_an_id_gets_its_own_run(small_shop):
    """Even if the calls are equal."""
    with small_shop.engine.begin() as connection:
        for _ in range(2):
            small_shop.db.start(connection, fa.call(ship, 1))
    ids, client = set(small_shop.column(small_shop.db.starts.c.id)), small_shop.client(ship)
    assert relay(client, small_shop) == []
    assert [client.get_handle(each).result() for each in ids] == ["1 for None"] * 2


def test_a_round_that_is_slow_to_begin_still_delivers(small_shop, monkeypatch):
    """Taking the lease can use up all of its time if the database is slow."""
    monkeypatch.setattr("flowactor.ext.outbox.relay.ROUND_SECONDS", 0)
    start(small_shop, fa.call(ship, 1), "late")
    assert relay(small_shop.client(ship), small_shop) == []


def test_refused_starts_stay_and_block_nothing(small_shop, monkeypatch):
    """Each keeps its error, also beyond a full batch, and starts once its cause is gone."""
    shop, starts = small_shop, small_shop.db.starts
    monkeypatch.setattr(delivery, "BATCH_ROWS", 2)
    client = shop.client(ship)
    client.execute(ship, 1, id="taken")
    for name, call in (("unknown", fa.call("Missing")), ("broken", fa.call(ship, 3))):
        start(shop, call, name)
    start(shop, fa.call(ship, 2), "taken")
    start(shop, fa.call(ship, 4), "good")
    with shop.engine.begin() as connection:
        connection.execute(starts.update().where(starts.c.id == "broken").values(call=b"\xff"))
    assert relay(client, shop) == ["broken", "taken", "unknown"]
    errors = [error.partition(":")[0] for error in shop.column(starts.c.error)]
    assert errors == ["AlreadyExists", "MalformedDataError", "UnknownWorkflowType"]
    client.get_handle("taken").delete()
    until(lambda: "taken" not in relay(client, shop))
    assert client.get_handle("taken").result() == "2 for None"


def test_an_interrupted_start_never_runs_twice(shop, monkeypatch):
    """A relay dies before it deletes the rows. An hour later, two runs are missing. The one that
    cannot have expired is started, and the other waits for an operator.
    """
    client, starts = shop.client(ship, retention=fa.Retention(completed=600)), shop.db.starts
    start(shop, fa.call(ship, 1), "expired")
    start(shop, fa.call(ship, 2), "retained")
    start(shop, fa.call(ship, 3, retention=fa.Retention(completed=86_400)), "lost")
    with monkeypatch.context() as patch:
        patch.setattr(delivery, "settle", None)
        assert client.start(shop.db.relay.run).wait().status is fa.RunStatus.FAILED
    for name in ("expired", "lost"):
        client.get_handle(name).result()
        client.get_handle(name).delete()
    with shop.engine.begin() as connection:
        connection.execute(starts.update().values(attempted=starts.c.attempted - 3600))
    assert relay(client, shop) == ["expired"]
    assert "its retention is 600 s" in shop.column(starts.c.error)[0]
    assert client.select(type=ship).count() == 2
    with shop.engine.begin() as connection:
        connection.execute(starts.update().values(attempted=0, due=0))
    assert relay(client, shop) == []
    assert client.get_handle("expired").result() == "1 for None"


def test_an_interrupted_start_with_its_own_retention_needs_no_probe(small_shop, monkeypatch):
    """A crash leaves hundreds of rows marked as attempted, and a probe costs three commits for
    each. The call's own retention tells just as well which rows are safe to repeat.
    """
    shop = small_shop
    client, starts = shop.client(ship), shop.db.starts
    start(shop, fa.call(ship, 1, retention=fa.Retention(completed=600)), "doubtful")
    start(shop, fa.call(ship, 2, retention=fa.Retention(completed=86_400)), "safe")
    with shop.engine.begin() as connection:
        connection.execute(starts.update().values(attempted=starts.c.created - 3600))
    started_ids = []
    start_run = fa.Client.start

    async def noting_start(self, *args, **options):
        started_ids.append(options.get("id"))
        return await start_run(self, *args, **options)

    monkeypatch.setattr(fa.Client, "start", noting_start)
    assert relay(client, shop) == ["doubtful"]
    assert "its retention is 600 s" in shop.column(starts.c.error)[0]
    assert client.get_handle("safe").result() == "2 for None"
    assert list(filter(None, started_ids)) == ["safe"]


def test_a_delay_reaches_the_run(small_shop):
    """The run exists at once, and begins only when its delay is ended."""
    start(small_shop, fa.call(ship, 1), "later", delay=3600)
    client = small_shop.client(ship)
    assert relay(client, small_shop) == []
    run = client.get_handle("later")
    assert run.retry_now()
    assert run.result() == "1 for None"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"id": 7}, "id is 7"),
        ({"id": ""}, "1 to 1024 bytes"),
        ({"id": "é" * 600}, "1 to 1024 bytes"),
        ({"id": "a", "delay": "1h"}, "delay is '1h'"),
    ],
    ids=["number", "empty", "long", "delay"],
)
def test_an_impossible_start_is_refused_before_the_commit(small_shop, options, message):
    """The caller gets the error, while it can still roll back."""
    with Session(small_shop.engine) as session, pytest.raises(fa.InvalidInput, match=message):
        small_shop.db.start(session, fa.call(ship, 1), **options)


def test_old_rows_are_pruned_unless_their_step_may_run_again(shop, monkeypatch):
    """Young rows stay, and so do old rows of a failed run and of a step that awaits its retry."""
    monkeypatch.setattr(pruning, "BATCH_ROWS", 2)
    sleeping = threading.Event()

    def fail(receipt):
        raise ConnectionError

    book = fa.step(name="book")(shop.once(write))
    failing = shop.then(fail, shop.once(write))
    failed = fa.step(name="failed", retry=ONE_ATTEMPT)(failing)
    retried = fa.step(name="retried", retry=fa.RetryPolicy(initial_interval=60))(failing)

    @fa.step
    def announce() -> None:
        sleeping.set()

    @fa.workflow
    async def still_open() -> None:
        await book("a")
        await announce()
        await fa.sleep_forever()

    client, steps = shop.client(book, failed, retried, still_open), shop.db.steps
    for name in ("completed", "deleted", "young"):
        client.execute(book.run, "a", id=name)
    client.get_handle("deleted").delete()
    client.start(failed.run, "a", id="failed").wait()
    client.start(retried.run, "a", id="retried")
    client.start(still_open, id="open")
    until(lambda: sleeping.is_set() and len(shop.entries()) == 6)
    with shop.engine.begin() as connection:
        connection.execute(steps.update().where(steps.c.workflow_id != "young").values(at=0))
    while 0 in shop.column(steps.c.at):  # a busy machine needs more than one round
        relay(client, shop)
    assert shop.column(steps.c.workflow_id) == ["failed", "retried", "young"]


def test_the_scheduled_relay_keeps_polling(small_shop):
    """A round that has found the outbox empty still starts a row that is committed later."""
    shop = small_shop
    client = shop.client(ship, schedules=[shop.db.schedule])
    until(client.schedules.list)
    client.schedules.trigger(shop.db.schedule)
    for order in range(3):
        start(shop, fa.call(ship, order), f"order-{order}")
        until(lambda: not shop.column(shop.db.starts.c.id))
    assert client.select(type=ship).count() == 3


def test_time_skipping_relays_once_for_each_skip(small_shop):
    """Three days pass without a round of the relay for every five seconds."""
    shop = small_shop
    start(shop, fa.call(ship, 1), "later", delay=2 * 86_400)
    with skipping_time() as clock:
        client = shop.client(ship, schedules=[shop.db.schedule])
        clock.skip_blocking(days=3)
        assert client.get_handle("later").describe().status is fa.RunStatus.COMPLETED


def test_an_app_with_a_relay_can_be_crash_tested(small_shop):
    """The simulator leaves the relay out, and the step writes once at every crash point."""
    shop = small_shop
    book = fa.step(shop.once(write))

    def reset():
        with shop.engine.begin() as connection:
            for table in Base.metadata.sorted_tables:
                connection.execute(table.delete())

    app = fa.App([book, ship, shop.db.relay], schedules=[shop.db.schedule])
    declared = app.declarations
    assert check_every_crash(app, ship, (1,)) > 0
    options = {"real_steps": True, "setup": reset, "state": shop.entries}
    assert check_every_crash(app, book.run, ("a",), **options) > 0
    assert app.declarations == declared


def test_the_relay_can_be_crash_tested(small_shop):
    """Run as the simulated workflow, it empties the outbox at every crash point."""
    shop = small_shop
    app = fa.App([ship, shop.db.relay], schedules=[shop.db.schedule])
    options = {
        "setup": lambda: start(shop, fa.call(ship, 1), "order-1"),
        "state": lambda: shop.column(shop.db.starts.c.id),
    }
    assert check_every_crash(app, shop.db.relay.run, (), real_steps=True, **options) > 0
    assert shop.column(shop.db.starts.c.id) == []
