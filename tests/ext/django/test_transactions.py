"""``once`` and ``start`` commit together with the project's rows, on SQLite and PostgreSQL."""

import asyncio
from decimal import Decimal

import pytest
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation
from django.db import transaction

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.django import astart, conf, models, once, start
from flowactor.ext.outbox import delivery, ordering, searches
from tests.ext.django.conftest import exists, result_of
from tests.ext.django.shop.models import Entry
from tests.ext.django.shop.workflows import BOOK, GIVE_UP, Receipt, echo
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("relays")


def test_the_writes_of_a_step_take_effect_once(client, alias):
    """A failed attempt leaves nothing, and the attempt after the commit gets the stored result."""
    case = f"once-{alias}"
    receipt = client.execute(BOOK[alias].run, alias, case)
    assert receipt == Receipt(Entry.objects.using(alias).get(case=case).id, Decimal("4.50"))
    assert result_of(client, f"after-{case}-2") == [case]
    assert not exists(client, f"after-{case}-1")
    assert not exists(client, f"after-{case}-3")


def test_a_step_does_not_succeed_if_its_transaction_is_rolled_back(client, alias):
    """Otherwise the workflow would continue as if the writes existed."""
    with pytest.raises(fa.WorkflowFailed, match="marked for rollback"):
        client.execute(GIVE_UP[alias].run, alias, "given up")
    assert not Entry.objects.using(alias).filter(case="given up")


def test_outside_a_step_once_is_a_plain_transaction(databases):
    """Unit tests and Django's immediate backend call such functions directly."""

    @once
    def write(case):
        Entry.objects.create(case=case)
        return 1 / len(case)

    assert [write("x"), write("x")] == [1, 1]
    with pytest.raises(ZeroDivisionError):
        write("")
    assert [Entry.objects.filter(case=case).count() for case in ("x", "")] == [2, 0]


def test_once_refuses_what_it_cannot_protect():
    """The errors say how to write the decorator."""

    async def fetch():
        pass

    with pytest.raises(fa.ConfigurationError, match="no async transactions"):
        once(fetch)
    for misplaced in (echo, "postgres"):
        with pytest.raises(fa.ConfigurationError, match="directly above the function"):
            once(misplaced)


@pytest.mark.usefixtures("no_cluster")
def test_a_run_starts_only_if_its_transaction_commits(client, alias):
    """The caller needs no cluster. A savepoint counts too, and the run gets the context."""
    with transaction.atomic(alias):
        start(fa.call(echo.run, "no"), id=f"dropped-{alias}")
        transaction.set_rollback(True, alias)
    with transaction.atomic(alias), fa.context(tenant="acme"):
        with transaction.atomic(alias):
            start(fa.call(echo.run, "no"), id=f"inner-{alias}")
            transaction.set_rollback(True, alias)
        start(fa.call(echo.run, "yes"), id=f"kept-{alias}")
    assert result_of(client, f"kept-{alias}") == ["yes", "acme"]
    until(lambda: not models.Start.objects.using(alias).filter(workflow_id=f"kept-{alias}"))
    assert not exists(client, f"dropped-{alias}")
    assert not exists(client, f"inner-{alias}")


def test_using_chooses_among_open_transactions(client):
    """Without it, the default database decides."""
    with transaction.atomic(), transaction.atomic("postgres"):
        start(fa.call(echo.run, "no"), id="with postgres", using="postgres")
        start(fa.call(echo.run, "yes"), id="with default")
        transaction.set_rollback(True, "postgres")
    assert result_of(client, "with default") == ["yes"]
    assert not exists(client, "with postgres")


def test_a_manual_transaction_counts(client):
    """With autocommit switched off, there is a transaction without an atomic block."""
    transaction.set_autocommit(False, "postgres")
    try:
        start(fa.call(echo.run, "no"), id="manual")
    finally:
        transaction.rollback("postgres")
        transaction.set_autocommit(True, "postgres")
    assert not exists(client, "manual")


def test_a_transaction_without_an_outbox_is_refused(client):
    """Starting the run anyway would ignore a rollback."""
    with pytest.raises(ImproperlyConfigured, match="'archive'"), transaction.atomic("archive"):
        start(fa.call(echo.run, "no"), id="archived")
    assert not exists(client, "archived")


def test_outside_a_transaction_a_run_starts_directly(client):
    """The caller then gets refusals at once. Async code has a function of its own."""

    async def view():
        with pytest.raises(SynchronousOnlyOperation, match="astart"):
            start(fa.call(echo.run, "a"), id="direct")
        await astart(fa.call(echo.run, "a"), id="direct")

    asyncio.run(view())
    assert result_of(client, "direct") == ["a"]
    with pytest.raises(fa.InvalidInput, match=r"pass fa\.call"):
        start(echo.run, id="direct")


@pytest.mark.usefixtures("no_cluster")
def test_a_start_survives_an_outage_of_the_cluster(client):
    """Outside a transaction, it falls back to the outbox."""
    for name in ("outage-1", "outage-2"):
        start(fa.call(echo.run, name), id=name)
    assert [result_of(client, name) for name in ("outage-1", "outage-2")] == [
        ["outage-1"],
        ["outage-2"],
    ]


def test_a_refused_row_stays_and_blocks_no_other(client, alias):
    """The row shows the reason."""
    with transaction.atomic(alias):
        start(fa.call("Missing"), id="refused")
        start(fa.call(echo.run, "next"), id=f"next-{alias}")
    assert result_of(client, f"next-{alias}") == ["next"]
    rows = models.Start.objects.using(alias).filter(workflow_id="refused")
    until(rows.filter(error__contains="UnknownWorkflowType").exists)
    rows.delete()


def test_old_rows_of_steps_are_pruned(client, alias):
    """A row stays while it is recent, or while its run can be forked."""
    failed = client.start(GIVE_UP[alias].run, alias, "pruning")
    failed.wait()
    steps = models.Step.objects.using(alias)
    steps.create(key="recent", workflow_id="gone", step="a", at=4e9)
    steps.create(key="needed", workflow_id=failed.id, step="a", at=1)
    steps.create(key="obsolete", workflow_id="gone", step="a", at=2)
    client.start("django_outbox" if alias == "default" else f"django_outbox_{alias}")
    until(lambda: not steps.filter(key="obsolete"))
    assert steps.filter(key__in=["recent", "needed"]).count() == 2


def test_a_database_without_the_tables_has_an_empty_outbox(client):
    """Many projects have a database of another system, which they never migrate."""
    assert client.execute("django_outbox_legacy") is None


def test_a_row_does_not_get_the_context_of_the_relay(client):
    """Someone may start the relay on behalf of a tenant, or a hook may give it a context."""
    row = outbox.Start.of(fa.call(echo.run, "no tenant"), "no-tenant")
    pending = searches.Pending(
        "starts", row.key, row.id, (0, 0, ""), 0, 0, "", "", row, unread=set()
    )
    batch = ordering.plan([pending], {}, ())

    async def relay():
        async with fa.connect(conf.load().connect) as other:
            with fa.context(tenant="acme"):
                await delivery.send(other, batch)

    asyncio.run(relay())
    assert result_of(client, "no-tenant") == ["no tenant"]
