"""Workflow code cannot use the outbox or a client, because each replay would repeat the effect."""

import logging

import pytest
from django.db import connection, transaction

import flowactor as fa
from flowactor.ext.django import asend, astart, get_client, send, start
from flowactor.levels import REFUSED_MISTAKES
from flowactor.workflow.engine.interpreter import RefusedCall
from flowactor.workflow.guards import outside_effects
from tests.ext.django.shop import tasks
from tests.workflow.driver import Driver

CALLS = {
    "enqueue": lambda: tasks.write.enqueue("from a workflow"),
    "start": lambda: start(fa.call(tasks.write, "from a workflow")),
    "send": lambda: send(fa.Message.cancel("order")),
    "client": lambda: get_client().get_handle("order").cancel(),
}
ASYNC_CALLS = {
    "aenqueue": lambda: tasks.write.aenqueue("from a workflow"),
    "astart": lambda: astart(fa.call(tasks.write, "from a workflow")),
    "asend": lambda: asend(fa.Message.cancel("order")),
}


@fa.workflow
async def ignoring_errors(name: str) -> None:
    try:
        if name in ASYNC_CALLS:
            await ASYNC_CALLS[name]()
        else:
            CALLS[name]()
    except Exception:  # noqa: BLE001  # must not hide the mistake
        return


@fa.workflow
async def complaining() -> None:
    fa.logger.error("out of stock")


class EnqueueingHandler(logging.Handler):
    """Like ``AdminEmailHandler`` with an email backend that sends in the background."""

    def emit(self, record):
        tasks.write.enqueue(record.getMessage())


def count_rows():
    with connection.cursor() as cursor:
        cursor.execute("select 1 from flowactor_start union all select 1 from flowactor_message")
        return len(cursor.fetchall())


@pytest.fixture
def new_rows(databases):
    """Counts the rows that the test has added to the outbox. They are rolled back."""
    with transaction.atomic():
        before = count_rows()
        yield lambda: count_rows() - before
        transaction.set_rollback(True)


@pytest.mark.parametrize("name", [*CALLS, *ASYNC_CALLS])
@pytest.mark.filterwarnings("ignore:get_client")
def test_the_run_is_parked_before_the_effect(name, new_rows):
    """The message names the line, and what to write instead."""
    with pytest.raises(RefusedCall, match=r"test_workflow_code.py.*replay.*fa\.start_child"):
        Driver(ignoring_errors, name).run()
    assert new_rows() == 0


def test_an_older_run_continues_as_it_began(new_rows, caplog, monkeypatch):
    """It logs a warning."""
    monkeypatch.setattr(outside_effects, "_REPORTED", set())
    assert Driver(ignoring_errors, "enqueue", level=REFUSED_MISTAKES - 1).run() is None
    assert new_rows() > 0  # the driver's replays repeat the task
    assert sum("fa.start_child" in text for text in caplog.messages) == 1


def test_a_log_handler_may_enqueue(new_rows, monkeypatch):
    """``fa.logger`` is silent during a replay, so that task is not repeated."""
    monkeypatch.setattr(logging.getLogger(), "handlers", [EnqueueingHandler(logging.ERROR)])
    assert Driver(complaining).run() is None
    assert new_rows() == 1
