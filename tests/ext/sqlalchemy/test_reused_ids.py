"""The outbox neither drops nor repeats a row whose workflow id has had another run."""

from contextlib import contextmanager

import pytest
import sqlalchemy as sql

import flowactor as fa
from flowactor.ext.outbox import delivery
from tests.ext.sqlalchemy.shop import Shop
from tests.waiting import until

pytestmark = pytest.mark.processes
CANCEL = fa.Message.cancel("ann")


@fa.workflow
class Subscription:
    """Its clean-up lasts until it is released."""

    def __init__(self):
        self.is_released = False

    async def run(self, plan: str, cleans_up: bool = False) -> None:
        try:
            await fa.sleep(0 if plan == "trial" else 3600)
        finally:
            with fa.CancelScope(shield=True):
                await fa.wait_condition(lambda: self.is_released or not cleans_up)

    @fa.signal
    def release(self) -> None:
        self.is_released = True


class Customer:
    def __init__(self, shop):
        self.shop, self.client = shop, shop.client(Subscription)
        self.run, self.tables = self.client.get_handle("ann"), (shop.db.starts, shop.db.messages)

    def subscribe(self, *arguments, **policies):
        with self.shop.engine.begin() as connection:
            call = fa.call(Subscription.run, *arguments)
            self.shop.db.start(connection, call, id="ann", **policies)

    def cancel(self):
        with self.shop.engine.begin() as connection:
            self.shop.db.send(connection, CANCEL)

    def relay(self):
        """Returns the errors of the rows that are left."""
        self.client.execute(self.shop.db.relay.run)
        return [error for table in self.tables for error in self.shop.column(table.c.error)]

    @contextmanager
    def failing_over(self):
        """After the block, the outbox is as it was before, and the journal is empty."""
        with self.shop.engine.connect() as connection:
            saved = [connection.execute(sql.select(x)).mappings().all() for x in self.tables]
        yield
        with self.shop.engine.begin() as connection:
            connection.execute(self.tables[0].metadata.tables["flowactor_journal"].delete())
            for table, rows in zip(self.tables, saved, strict=True):
                connection.execute(table.delete())
                for row in rows:
                    connection.execute(table.insert(), dict(row))

    def statuses(self):
        return [run.status.value for run in self.client.list(type="Subscription").runs]


@pytest.fixture
def ann(url, tmp_path):
    with Shop(tmp_path, url, is_async=False) as shop:
        yield Customer(shop)


def test_a_start_after_a_cancellation_stays_visible(ann):
    """It runs once the cancelled run is deleted. A duplicate of an open run is not an error."""
    ann.subscribe("pro")
    ann.subscribe("pro")
    ann.cancel()
    assert ann.relay() == []
    ann.run.wait()
    ann.subscribe("pro")
    (error,) = ann.relay()
    assert "belongs to a run that was cancelled" in error
    assert 'if_closed="replace"' in error
    ann.run.delete()
    until(lambda: not ann.relay())
    assert ann.statuses() == ["running"]


def test_a_start_waits_for_the_end_of_a_cancellation(ann):
    """While the first run cleans up, the same input would attach to it."""
    ann.subscribe("pro", True)
    ann.cancel()
    ann.subscribe("pro", True, if_closed="replace")
    assert ann.relay() == ["AlreadyExists: the earlier run of 'ann' is still being cancelled"]
    ann.run.signal(Subscription.release)
    until(lambda: not ann.relay())
    assert ann.statuses() == ["running", "cancelled"]


@pytest.mark.parametrize("first", ["running", "completed", "none"])
def test_a_repeated_cancellation_spares_a_later_run(ann, first):
    """Whatever its first delivery has found."""
    if first != "none":
        ann.client.start(Subscription.run, "trial" if first == "completed" else "pro", id="ann")
    if first == "completed":
        ann.run.wait()
    ann.cancel()
    with ann.failing_over():
        ann.relay()
        if first != "none":
            ann.run.wait()
        ann.client.start(Subscription.run, "basic", id="ann", if_closed="replace")
    assert len(ann.relay()) == (first == "none")
    view = ann.run.describe()
    assert (view.status, view.cancel_requested) == (fa.RunStatus.RUNNING, False)


@pytest.mark.parametrize("policies", [{}, {"if_running": "replace", "if_closed": "replace"}])
def test_a_repeated_start_spares_a_later_run(ann, policies):
    """It is not an error either."""
    ann.subscribe("pro", **policies)
    with ann.failing_over():
        ann.relay()
        ann.client.start(Subscription.run, "basic", id="ann", if_running="replace")
    assert ann.relay() == []
    assert ann.statuses() == ["running", "terminated"]


def test_a_start_that_has_attached_does_not_replace_the_run_later(ann):
    """It has no run of its own by which the cluster could recognize it."""
    ann.client.start(Subscription.run, "pro", id="ann")
    ann.subscribe("pro", if_closed="replace")
    with ann.failing_over():
        ann.relay()
        ann.run.terminate()
    assert ann.relay() == []
    assert ann.statuses() == ["terminated"]


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
def test_a_replacement_does_not_wait_for_an_endless_cleanup(ann, monkeypatch):
    """The start before it is given up, and never replaces it."""
    ann.client.start(Subscription.run, "pro", True, id="ann")
    ann.cancel()
    ann.subscribe("basic", if_closed="replace")
    ann.subscribe("gold", if_running="replace", if_closed="replace")
    monkeypatch.setattr(delivery, "CLEANUP_SECONDS", 600)
    assert len(ann.relay()) == 2
    monkeypatch.setattr(delivery, "CLEANUP_SECONDS", 0)
    until(lambda: len(ann.relay()) == 1)
    ann.run.terminate()
    assert ann.relay()[0].startswith("Given up for a later start")
    assert ann.statuses() == ["terminated", "terminated"]


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
def test_a_cancellation_frees_the_id_for_a_refused_start(ann):
    """It reaches the run that had the id when it was written."""
    ann.subscribe("pro")
    ann.subscribe("basic", if_closed="replace")
    ann.cancel()
    until(lambda: not ann.relay())
    assert ann.statuses() == ["running", "cancelled"]


def test_an_invalid_policy_is_refused_before_the_commit(ann):
    """The error lists the choices."""
    with pytest.raises(fa.InvalidInput, match="if_running is 'retry', but it must be one of"):
        ann.subscribe("pro", if_running="retry")
    assert ann.relay() == []
