"""``local_node`` runs workflows and tasks inside a Django ``TestCase``."""

import socket

import django
import pytest
from django.test import TestCase, override_settings
from django.test.utils import setup_test_environment, teardown_test_environment

import flowactor as fa
from flowactor.ext.django import get_client, make_app, models, once, start
from flowactor.ext.django.testing import local_node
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
