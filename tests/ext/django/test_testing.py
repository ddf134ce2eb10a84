"""``local_node`` runs workflows and tasks inside a Django ``TestCase``."""

import socket
import subprocess
import sys

import django
import pytest
from django.test import TestCase, override_settings
from django.test.utils import setup_test_environment, teardown_test_environment

import flowactor as fa
from flowactor.ext.django import conf, get_client, make_app, models, once, start
from flowactor.ext.django.testing import local_node
from flowactor.extending import reaches_outside
from tests.ext.conftest import HOST
from tests.ext.django.shop.models import Entry

ENTRIES = Entry.objects.using("postgres").filter(case="in a test")


@fa.step
@once(using="postgres")
def add() -> None:
    ENTRIES.create(case="in a test")
    start(fa.call(count.run), id=f"count-{ENTRIES.count()}")


@fa.step(on="gpu")
async def count() -> int:
    return await ENTRIES.acount()


@fa.workflow
async def tomorrow() -> None:
    await fa.sleep(86400)
    await fa.gather(add(), add())


APP = make_app([tomorrow, count])


@pytest.mark.usefixtures("databases")
class TestLocalNode(TestCase):
    databases = "__all__"

    def test_steps_share_the_transaction_of_the_test(self):
        """Time is skipped, and the runs that steps start are executed too."""
        ENTRIES.create(case="in a test")
        with local_node(APP) as node:
            start(fa.call(tomorrow), id="tomorrow")
            node.run(hours=23)
            assert ENTRIES.count() == 1
            node.run(hours=2)
            assert get_client().get_handle("count-3").result(0) == 3
        assert ENTRIES.count() == 3

    def test_a_refused_start_is_an_error(self):
        """Otherwise the row would stay in the outbox unnoticed."""
        with local_node(make_app([count])) as node:
            start(fa.call(tomorrow), id="unknown")
            with pytest.raises(fa.CallerError, match="tomorrow"):
                node.run()

    if django.VERSION >= (6,):

        def test_a_task_runs_when_the_test_asks_for_it(self):
            """Its result can be refreshed afterwards."""
            from tests.ext.django.shop import tasks

            with local_node(APP) as node:
                result = tasks.write.enqueue("task in a test")
                assert result.status == "READY"
                node.run()
                result.refresh()
            assert result.status == "SUCCESSFUL"


def test_a_start_in_a_test_stays_in_the_test_database(databases):
    """The cluster in the settings would run it on the developer's real database."""
    with socket.create_server((HOST, 0)) as cluster:
        setup_test_environment()
        try:
            with override_settings(FLOWACTOR={"connect": f"{HOST}:{cluster.getsockname()[1]}"}):
                start(fa.call(tomorrow), id="stays")
        finally:
            teardown_test_environment()
        assert models.Start.objects.filter(workflow_id="stays").delete()[0] == 1
        cluster.setblocking(False)
        with pytest.raises(BlockingIOError):
            cluster.accept()


REAL_CLUSTER = """
import sys

import django
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings
from django.test.utils import setup_test_environment

import flowactor as fa

address = sys.argv[1]
backend = {"BACKEND": "flowactor.ext.django.Backend", "OPTIONS": {"connect": address}}
settings.configure(TASKS={"default": backend}, TIME_ZONE="UTC")
django.setup()
setup_test_environment()

from flowactor.ext.django import get_client, start
from flowactor.ext.django.framework import task
from flowactor.ext.django.testing import local_node


@task
def index():
    return "indexed"


def enqueue_with_other_settings():
    options = {"connect": address.replace("127.0.0.1", "localhost"), "timeout": 20}
    with override_settings(TASKS={"default": {**backend, "OPTIONS": options}}):
        index.enqueue()


call = fa.call(index)
assert get_client().get_handle("real").result(60) == "hi"
for change in (
    index.enqueue,
    enqueue_with_other_settings,
    lambda: start(call),
    lambda: get_client().start(call),
    lambda: get_client().debounce(call, id="page", quiet=0),
    lambda: get_client().get_handle("real").delete(),
    lambda: get_client().get_handle("ffff" + "0" * 28).cancel(),
    lambda: get_client().variable("flag", int).set(1),
):
    try:
        change()
    except ImproperlyConfigured as error:
        assert "local_node" in str(error)
    else:
        sys.exit("a change was not refused")
with local_node() as node:
    assert get_client().get_handle(index.enqueue().id).result(60) == "indexed"
"""


@fa.step
def greet() -> str:
    return "hi"


@pytest.mark.long
def test_a_test_can_read_the_real_cluster_but_not_change_it(tmp_path):
    """Not even in a project without an outbox. ``local_node``, which the error names, helps."""
    config = fa.NodeConfig(data=tmp_path / "data", listen=f"{HOST}:0", bootstrap=True)
    with fa.sync.Node(fa.App([greet]), config) as node:
        node.client.execute(greet.run, id="real")
        subprocess.run([sys.executable, "-c", REAL_CLUSTER, node.address], check=True)
        assert [run.workflow_id for run in node.client.select()] == ["real"]


def test_a_test_may_change_a_cluster_of_its_own(tmp_path):
    """That is a node in its process, or one at another address than the project's settings have."""
    config = fa.NodeConfig(data=tmp_path / "data", listen=f"{HOST}:0", bootstrap=True)
    setup_test_environment()
    try:
        with fa.sync.Node(fa.App([greet]), config) as node:
            with override_settings(FLOWACTOR={"connect": node.address}):
                assert get_client().execute(greet.run) == "hi"
            assert not reaches_outside(node.address, node.address)
            address = node.address
        assert reaches_outside(address, address)
        assert not reaches_outside(address, conf.real_addresses())
    finally:
        teardown_test_environment()
