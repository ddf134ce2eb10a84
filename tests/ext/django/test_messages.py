"""``send`` follows Django's transactions, and ``get_client`` warns because it does not."""

import asyncio
import time

import pytest
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation
from django.db import transaction
from django.test import TestCase, override_settings

import flowactor as fa
from flowactor.ext.django import asend, conf, get_client, make_app, models, send, start
from flowactor.ext.django.testing import local_node
from tests.ext.django.conftest import exists
from tests.ext.django.order_notes import Order, note
from tests.ext.django.shop.workflows import echo
from tests.waiting import until

APP = make_app([Order])


def test_messages_follow_the_transaction(alias):
    """Also a savepoint. Outside a transaction they still go through the outbox, in order."""
    with local_node(APP) as node:
        with transaction.atomic(alias):
            start(fa.call(Order.run), id="order")
            send(note("committed"))
            with transaction.atomic(alias):
                send(note("rolled back"))
                transaction.set_rollback(True, alias)
        send(note("end"), using=alias)
        node.run()
        assert node.client.get_handle("order").result() == ["committed", "end"]
        send(note("late"), using=alias)
        with pytest.raises(fa.Refused, match="could not be delivered: AlreadyClosed"):
            node.run()


def test_a_start_in_a_transaction_after_a_cancellation_needs_a_policy(alias):
    """Without a policy, the relay reports the row instead of dropping it."""
    with local_node(APP) as node:

        def commit(write, *arguments, **options):
            with transaction.atomic(alias):
                write(*arguments, **options)
            node.run()

        run = node.client.get_handle("order")
        commit(start, fa.call(Order.run), id="order")
        commit(send, fa.Message.cancel("order"))
        assert run.wait().status is fa.RunStatus.CANCELLED
        with pytest.raises(fa.AlreadyExists, match="belongs to a run that was cancelled"):
            commit(start, fa.call(Order.run), id="order")
        commit(start, fa.call(Order.run), id="order", if_closed="replace")
        commit(send, note("end"))
        assert run.result() == ["end"]


@pytest.mark.usefixtures("databases")
def test_async_code_needs_asend():
    """Like Django's own queries, ``send`` refuses to block an event loop."""

    async def view():
        with pytest.raises(SynchronousOnlyOperation, match="await asend"):
            send(note("no"))
        await asend(note("yes", "async"))

    asyncio.run(view())
    assert models.Message.objects.filter(workflow_id="async").delete()[0] == 1


@pytest.mark.usefixtures("databases")
class TestClient(TestCase):
    databases = "__all__"

    def test_a_change_inside_a_transaction_warns(self):
        """At the caller's line. Reading does not, and the test's own transaction does not count."""
        with local_node(APP):
            run = get_client().start(Order.run, id="order")
            with transaction.atomic():
                run.describe()
                with pytest.warns(RuntimeWarning, match="even if the transaction is") as caught:
                    run.signal(Order.note, "end")
            assert [each.filename for each in caught] == [__file__]
            assert run.result() == ["end"]


@pytest.mark.usefixtures("no_cluster")
def test_the_timeout_of_the_client_is_a_setting():
    """A view does not hang until its worker is killed."""
    assert conf.load().timeout == 10
    with override_settings(FLOWACTOR={"connect": conf.load().connect, "timeout": 0.2}):
        began = time.monotonic()
        with pytest.raises(fa.Unavailable):
            get_client().get_handle("order").signal("note", "lost")
        assert time.monotonic() - began < 4
    with override_settings(FLOWACTOR={"timeout": 0}), pytest.raises(ImproperlyConfigured):
        conf.load()


def test_a_direct_start_does_not_overtake_a_cancellation(client):
    """Outside a transaction, the cancellation would otherwise reach the new run."""
    send(fa.Message.cancel("reused"))
    start(fa.call(echo.run, "a"), id="reused", delay=3600)
    client.execute("django_outbox")
    left = models.Message.objects.filter(workflow_id="reused")
    until(lambda: exists(client, "reused") and not left.filter(error=""))
    assert left.delete()[0] == 1
    assert client.get_handle("reused").describe().status.is_open


def test_a_direct_start_after_a_cancellation_runs_or_stays_visible(client):
    """Outside a transaction, the same rule holds as in the relay."""
    call, run = fa.call(echo.run, "a"), client.get_handle("again")
    start(call, id="again", delay=3600)
    run.cancel()
    start(call, id="again")
    assert models.Start.objects.filter(workflow_id="again").delete()[0] == 1
    start(call, id="again", if_closed="replace")
    assert run.wait().status is fa.RunStatus.COMPLETED
