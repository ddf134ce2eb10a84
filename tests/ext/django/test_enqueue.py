"""``enqueue`` does not wait for a node, and the handle of its task waits for the outbox."""

import asyncio
import socket
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from attrs import asdict
from django import db
from django.core.management import call_command
from django.db import connections, migrations, transaction
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.state import ProjectState
from django.test import override_settings

import flowactor as fa
from flowactor.ext import outbox, system
from flowactor.ext.django import destination, get_client, make_app, models, send, start
from flowactor.ext.django.tables import Tables
from flowactor.ext.outbox import readers
from flowactor.ext.outbox.lease import Lease
from flowactor.ext.outbox.tables import load
from tests.ext.django.conftest import HOST, exists
from tests.ext.django.shop import tasks
from tests.waiting import until


@pytest.fixture(scope="module")
def node(databases, tmp_path_factory):
    """It runs tasks, but has no relay, so that each test decides when its rows are delivered."""
    with override_settings(FLOWACTOR={"databases": []}):
        app = make_app()
    config = fa.NodeConfig(data=tmp_path_factory.mktemp("node"), listen=f"{HOST}:0", bootstrap=True)
    with fa.sync.Node(app, config) as node:
        until(lambda: len(node.client.queues.list()) == len(app.queues))
        yield node


@pytest.fixture
def use(node):
    """``use(alias)`` points the project at the node, and at the outbox of that database. The
    tables then look as if the node's relay had been there.
    """

    def use(alias, **options):
        options = {"connect": node.address, "databases": [alias], **options}
        stack.enter_context(override_settings(FLOWACTOR=options))
        models.Start.objects.using(alias).delete()
        stack.callback(models.Start.objects.using(alias).delete)
        if not Tables(alias).count("lease"):
            Tables(alias).insert("lease", [{"key": 1, **asdict(Lease("origin", "cluster", 0))}])
            stack.callback(models.Lease.objects.using(alias).delete)
        [lease] = load(Tables(alias), "lease", Lease)
        models.Journal.objects.using(alias).filter(origin="route").delete()
        readers.note(Tables(alias), destination.route_to(alias), lease.holder, system.now())

    with ExitStack() as stack:
        yield use


def rows_of(alias):
    return load(Tables(alias), "starts", outbox.Start, order=["created"])


def deliver(node, alias):
    """Do the first half of the relay's work, which leaves the rows in the outbox."""
    Tables(alias).update("starts", attempted=system.now())
    for row in rows_of(alias):
        row.send(node.client)


def test_enqueue_does_not_contact_the_cluster(alias, use):
    """So a node that is slow to answer cannot delay it."""
    with socket.create_server((HOST, 0)) as cluster:
        use(alias, connect=f"{HOST}:{cluster.getsockname()[1]}")
        results = [tasks.write.enqueue(f"row {number}") for number in range(3)]
        assert [row.id for row in rows_of(alias)] == [result.id for result in results]
        assert tasks.write.get_result(results[0].id).status == "READY"
        cluster.setblocking(False)
        with pytest.raises(BlockingIOError):
            cluster.accept()


REQUESTS = {
    "result": lambda handle: handle.result(),
    "describe": lambda handle: handle.describe(),
    "history": lambda handle: handle.history(),
    "events": lambda handle: next(handle.events()),
    "export": lambda handle: handle.export(),
    "pause": lambda handle: handle.pause(),
}


@pytest.mark.parametrize("name", REQUESTS)
def test_a_handle_waits_until_its_task_is_delivered(node, use, name):
    """The task is delivered only after the handle has had time to miss it."""
    use("default", timeout=60)
    if name == "pause":  # a task that has finished would refuse it
        node.client.queues.pause("default")
    handle = get_client().get_handle(tasks.export.enqueue("small").id)
    with ThreadPoolExecutor() as threads:
        answer = threads.submit(REQUESTS[name], handle)
        with pytest.raises(TimeoutError):
            answer.result(0.3)
        deliver(node, "default")
        assert answer.result(60)
    node.client.queues.resume("default")


@pytest.mark.parametrize("method", ["cancel", "terminate"])
def test_a_task_in_the_outbox_is_stopped_before_it_begins(alias, use, method):
    """That needs no relay, and leaves no row from which the task could start again."""
    use(alias)
    result = tasks.export.enqueue("small")
    assert getattr(get_client().get_handle(result.id), method)("not needed")
    assert not rows_of(alias)
    result.refresh()
    assert (result.status, result.attempts) == ("FAILED", 0)
    assert "not needed" in result.errors[0].traceback


def test_a_cancellation_waits_for_a_delivery_that_has_begun(node, use):
    """Otherwise the relay could start the task again after its run has been deleted."""
    use("default", timeout=0.2)
    result = tasks.export.enqueue("small")
    Tables("default").update("starts", attempted=system.now())
    with pytest.raises((fa.DeadlineExceeded, fa.Unavailable)):
        get_client().get_handle(result.id).cancel()
    assert [row.id for row in rows_of("default")] == [result.id]
    assert not exists(node.client, result.id)


def test_a_cancellation_that_fails_leaves_the_task_in_the_outbox(use):
    """Its error says that nothing has happened."""
    with socket.socket() as reserved:
        reserved.bind((HOST, 0))
        use("default", connect=f"{HOST}:{reserved.getsockname()[1]}", timeout=0.2)
        result = tasks.export.enqueue("small")
        with pytest.raises(fa.Unavailable):
            get_client().get_handle(result.id).cancel()
    assert Tables("default").select("starts", ["key", "due", "error"]) == [(result.id, 0, "")]


def test_a_handle_waits_no_longer_than_its_timeout(alias, use):
    """Its error says where the task is. It works in async code too, where the ORM does not."""
    use(alias)
    handle = get_client().get_handle(tasks.export.enqueue("small").id)

    async def view():
        handle.result(0)

    with pytest.raises(fa.DeadlineExceeded, match=f"outbox of the database '{alias}'") as caught:
        asyncio.run(view())
    assert not caught.value.outcome_unknown
    Tables(alias).update("starts", error="NotFound: no such queue")
    with pytest.raises(fa.DeadlineExceeded, match=r"within 0\.1 s.*no such queue"):
        handle.result(0.1)
    models.Start.objects.using(alias).delete()
    with pytest.raises(fa.NotFound):
        handle.result()


def test_a_handle_does_not_wait_for_its_callers_transaction(alias, use):
    """It would wait forever. So it would on SQLite for any row, since the relay needs the lock."""
    use(alias)
    committed = get_client().get_handle(tasks.export.enqueue("small").id)
    with transaction.atomic(alias):
        with pytest.raises(fa.NotFound):
            get_client().get_handle(tasks.export.enqueue("small").id).result(60)
        with pytest.raises(fa.NotFound if alias == "default" else fa.DeadlineExceeded):
            committed.result(0)


def test_the_result_agrees_with_the_handle_while_the_row_remains(node, alias, use):
    """A short task finishes before the relay has removed its row."""
    use(alias)
    result = tasks.export.enqueue("small")
    Tables(alias).update("starts", attempted=system.now())
    result.refresh()
    assert result.status == "READY"
    deliver(node, alias)
    assert get_client().get_handle(result.id).result(60) == "x"
    result.refresh()
    assert result.return_value == "x"


READ_ONLY = {"OPTIONS": {"options": "-c default_transaction_read_only=on"}}


@pytest.mark.parametrize(
    ("name", "changes"),
    [("legacy", {}), ("postgres", READ_ONLY), ("postgres", {"NAME": "missing"})],
    ids=["not migrated", "read-only", "unreachable"],
)
def test_a_task_starts_directly_if_the_outbox_cannot_take_it(node, configure, name, changes):
    """The run exists as soon as ``enqueue`` has returned."""
    options = {"connect": node.address, "databases": [configure(name, changes)]}
    with override_settings(FLOWACTOR=options):
        result = tasks.export.enqueue("small")
    assert node.client.get_handle(result.id).result(60) == "x"


def test_enqueue_does_not_wait_for_a_task_that_holds_the_lock_of_sqlite(node, use):
    """The connection keeps its own timeout for later statements."""
    use("default")
    with closing(sqlite3.connect(connections["default"].settings_dict["NAME"])) as other:
        other.execute("BEGIN IMMEDIATE")
        result = tasks.export.enqueue("small")
    assert node.client.get_handle(result.id).result(60) == "x"
    assert list(connections["default"].connection.execute("PRAGMA busy_timeout")) == [(30_000,)]


WRITES = {
    "enqueue": lambda: tasks.export.enqueue("small"),
    "start": lambda: start(fa.call("echo")),
    "send": lambda: send(fa.Message.signal("order", "approve")),
}


@pytest.mark.parametrize("name", WRITES)
def test_a_migration_before_flowactors_own_is_told_what_to_depend_on(alias, use, name):
    """The error is not replaced by another one when the migration's transaction ends."""
    use(alias)
    migration = migrations.Migration("0001_reindex", "shop")
    migration.operations = [migrations.RunPython(lambda *_: WRITES[name](), atomic=True)]
    call_command("migrate", "flowactor", "zero", database=alias, verbosity=0)
    try:
        with (
            pytest.raises(db.Error, match="to that migration's dependencies") as caught,
            connections[alias].schema_editor() as editor,
        ):
            migration.apply(ProjectState(), editor)
    finally:
        call_command("migrate", "flowactor", database=alias, verbosity=0)
    [latest] = MigrationLoader(None).graph.leaf_nodes("flowactor")
    assert repr(latest) in str(caught.value)


def test_a_task_of_a_serial_queue_does_not_need_sqlites_write_lock(use, node):
    """A loop over ``QuerySet.iterator`` could not get that lock, and must keep the tasks' order."""
    use("default")
    result = tasks.fail.using(queue_name="single").enqueue()
    assert not models.Start.objects.exists()
    assert exists(node.client, result.id)
