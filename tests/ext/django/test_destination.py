"""Outside a transaction, ``enqueue`` uses only an outbox that the project's cluster reads."""

import itertools
import shutil
import socket
from contextlib import ExitStack

import pytest
from django.core.management import call_command
from django.db import connections, transaction
from django.test import override_settings

import flowactor as fa
from flowactor.ext import outbox, system
from flowactor.ext.django import clients, destination, make_app, models, once, start
from flowactor.ext.django.tables import Tables
from flowactor.ext.outbox import direct_starts
from tests.ext.conftest import HOST, create_mysql_database, free_port
from tests.ext.django.conftest import exists, result_of
from tests.ext.django.shop import tasks
from tests.waiting import until

NUMBERS = itertools.count()


@fa.step
@once(using="mysql")
def select_tenant(database: str) -> str:
    connections["mysql"].cursor().execute(f"USE {database}")
    return database


def settings_for(address, alias="default"):
    return override_settings(FLOWACTOR={"connect": address, "databases": [alias]})


@pytest.fixture
def run_node(configure, tmp_path):
    """``run_node()`` starts a cluster on a new database, and points the project at it."""

    def run_node(alias="default"):
        address = f"{HOST}:{free_port()}"
        stack.enter_context(settings_for(address, alias))
        config = fa.NodeConfig(data=tmp_path / str(next(NUMBERS)), listen=address, bootstrap=True)
        app = make_app([select_tenant])
        node = stack.enter_context(fa.sync.Node(app, config))
        until(lambda: len(node.client.queues.list()) == len(app.queues))
        # The relays of this process would all see the settings of the moment.
        name = destination.relay_name(alias)
        node.client.schedules.put(fa.Schedule(name, outbox.relay_call(name), cron="0 0 29 2 *"))
        return node

    configure("default", {"NAME": str(tmp_path / "home.db")})
    call_command("migrate", "flowactor", verbosity=0)
    with ExitStack() as stack:
        yield run_node


@pytest.fixture
def silent_address(monkeypatch):
    """An address at which no cluster answers."""
    monkeypatch.setattr(direct_starts, "PATIENCE_SECONDS", 0.1)
    with socket.socket() as reserved:
        reserved.bind((HOST, 0))
        yield f"{HOST}:{reserved.getsockname()[1]}"


def forget():
    """Make this process know as little as a new one."""
    destination._KNOWN.clear()


def is_in_outbox(result):
    return models.Start.objects.filter(key=result.id).exists()


def test_the_second_site_on_a_database_sends_its_tasks_to_its_own_cluster(run_node):
    """The first site keeps the outbox."""
    first = run_node()
    first.client.execute("django_outbox")
    second = run_node()
    result = tasks.export.enqueue("small")
    assert not is_in_outbox(result)
    assert result_of(second.client, result.id) == "x"
    with settings_for(first.address):
        assert is_in_outbox(tasks.export.enqueue("small"))


def test_the_second_site_gets_an_error_while_its_cluster_is_down(run_node, silent_address):
    """Its row would be delivered to the first site's cluster."""
    run_node().client.execute("django_outbox")
    options = {"connect": silent_address, "databases": ["default"], "timeout": 0.1}
    with override_settings(FLOWACTOR=options), pytest.raises(fa.Unavailable, match="own database"):
        tasks.export.enqueue("small")
    assert not models.Start.objects.exists()


def test_another_address_of_the_cluster_is_checked_only_once(run_node, monkeypatch):
    """Later processes find the answer in the database, so they never wait for the node."""
    node = run_node()
    node.client.execute("django_outbox")
    with settings_for(node.address.replace(HOST, "localhost")):
        assert is_in_outbox(tasks.export.enqueue("small"))
        forget()
        monkeypatch.setattr(clients, "client_for_starts", pytest.fail)
        assert is_in_outbox(tasks.export.enqueue("small"))


def test_the_check_of_an_address_does_not_run_a_paused_relay(run_node):
    """An operator may have paused it in order to delete the waiting rows."""
    node = run_node()
    node.client.schedules.pause("django_outbox")
    with transaction.atomic():
        waiting = tasks.export.enqueue("small")
    with settings_for(node.address.replace(HOST, "localhost")):
        assert exists(node.client, tasks.export.enqueue("small").id)
    assert is_in_outbox(waiting)


def test_the_first_task_of_a_new_site_uses_the_outbox(run_node, silent_address):
    """That holds before the cluster exists, and before the first round of its relay."""
    with settings_for(silent_address):
        early = tasks.export.enqueue("small")
    assert is_in_outbox(early)
    node = run_node()
    result = tasks.export.enqueue("small")
    assert is_in_outbox(result) or models.Journal.objects.filter(key=result.id).exists()
    assert result_of(node.client, early.id) == "x"


@pytest.mark.parametrize("is_clone", [False, True], ids=["migrated", "copied with the lease"])
def test_no_task_is_left_in_a_tenants_own_database(run_node, tmp_path, is_clone):
    """The application switches the connection. Not even a recent outage sends a start there."""
    node = run_node()
    node.client.execute("django_outbox")
    home = dict(connections.settings["default"])
    if is_clone:
        shutil.copy(home["NAME"], tmp_path / "acme.db")
    connections["default"].close()
    tenant = type(connections["default"])(home | {"NAME": str(tmp_path / "acme.db")}, "default")
    own, connections["default"] = connections["default"], tenant
    try:
        call_command("migrate", "flowactor", verbosity=0)
        result = tasks.export.enqueue("small")
        assert exists(node.client, result.id)
        with pytest.MonkeyPatch.context() as patch:
            patch.setitem(direct_starts.LAST_OUTAGE, node.address, system.now())
            start(fa.call(tasks.export, "small"), id="after an outage")
        assert exists(node.client, "after an outage")
        assert not models.Start.objects.exists()
    finally:
        tenant.close()
        connections["default"] = own


def test_on_mysql_all_tenants_use_the_home_database(run_node, configure, mysql_port):
    """That holds for ``once``, and for tasks in a transaction and outside one."""
    home, tenant = (f"destination_{next(NUMBERS)}" for _ in range(2))
    for name in (tenant, home):
        create_mysql_database(mysql_port, name)
        configure("mysql", {"NAME": name})
        call_command("migrate", "flowactor", database="mysql", verbosity=0)
    node = run_node("mysql")
    assert node.client.execute(select_tenant.run, tenant) == tenant
    connections["mysql"].cursor().execute(f"USE {tenant}")
    results = [tasks.export.enqueue("small")]
    with transaction.atomic("mysql"):
        results.append(tasks.export.enqueue("small"))
    assert not models.Start.objects.using("mysql").exists()  # the ORM sees the tenant's copy
    assert Tables("mysql").count("steps") == 1
    node.client.execute("django_outbox_mysql")
    assert [result_of(node.client, each.id) for each in results] == ["x", "x"]
