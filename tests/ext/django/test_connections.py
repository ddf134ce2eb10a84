"""Steps handle database connections as requests do."""

import pytest
from django.db import connections, transaction

import flowactor as fa
from tests.ext.django.shop.workflows import OPENED, app, query, query_async
from tests.waiting import until


@pytest.fixture(autouse=True)
def _nothing_opened():
    OPENED.clear()


def all_closed():
    return all(each.connection is None for each in OPENED)


def test_a_plain_step_leaves_no_connection_open(client, alias):
    """Its thread keeps none, although ``CONN_MAX_AGE`` is set."""
    assert [client.execute(query.run, alias) for _ in range(3)] == [False] * 3
    assert all_closed()


def test_each_async_step_has_its_own_connection(client, alias):
    """It is closed when the step returns, and also when the step is cancelled."""
    hanging = client.start(query_async.run, alias, "hang")
    assert client.execute(query_async.run, alias, "return") is False
    assert len(set(OPENED)) == 2
    assert not all_closed()
    hanging.cancel()
    until(all_closed)


def test_the_hook_spares_the_transaction_of_a_test(alias):
    """A step that runs in the thread of a ``TestCase`` shares its connection."""
    with transaction.atomic(alias):
        with app.around[0](fa.Invocation("step", "query")):
            query.function(alias)
        assert query.function(alias)


def test_a_connection_that_a_test_lends_to_a_step_stays_open(databases):
    """Tests of apps without the integration do this to let a step see their transaction."""
    lent = connections["postgres"]

    @fa.step
    def borrow() -> None:
        connections["postgres"] = lent

    @fa.step
    def give_back() -> None:  # otherwise the step of a later test could find it in this thread
        del connections["postgres"]

    lent.inc_thread_sharing()
    with transaction.atomic("postgres"):
        fa.run(borrow.run, app=fa.App([borrow]))
        assert query.function("postgres")
    fa.run(give_back.run, app=fa.App([give_back]))
    lent.dec_thread_sharing()


def test_an_app_without_the_integration_does_not_keep_dead_connections(
    databases, tmp_path, monkeypatch
):
    """Django's own rules apply, so with the default ``CONN_MAX_AGE`` the connection is closed."""
    monkeypatch.setitem(connections.settings["legacy"], "CONN_MAX_AGE", 0)

    @fa.step
    def connect() -> None:
        connections["legacy"].ensure_connection()
        OPENED.append(connections["legacy"])

    fa.run(connect.run, app=fa.App([connect]), data=tmp_path)
    assert OPENED
    assert all_closed()
