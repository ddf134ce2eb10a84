"""The tasks of ``@app.task`` run with the rules and the defaults of Django's tasks."""

import os
import sys
import threading
from datetime import date
from decimal import Decimal

import pytest

import flowactor as fa
from flowactor.client.views.json_shapes import payload
from tests.tasks import pictures, shop
from tests.tasks.conftest import running
from tests.tasks.shop import EVENTS, Line
from tests.waiting import until

TEA = Line("tea", Decimal("1.10"))
DAY = date(2030, 1, 2)


def error_of(handle):
    return handle.wait().failure.error_type.rpartition(".")[2]


def test_arguments_and_results_are_typed_values(node):
    """This includes the values in ``*args`` and ``**kwargs``."""
    handle = shop.reprice.enqueue(TEA, DAY, Decimal(3), self=DAY)
    assert handle.result() == Line("tea", Decimal("2.20"))
    assert [(TEA, DAY, (Decimal(3),), {"self": DAY})] == EVENTS


def test_a_task_is_shown_by_its_name_with_its_arguments(node):
    """It has the type and the attribute by which the dashboard counts tasks."""
    handle = shop.reprice.enqueue(TEA, day=DAY)
    view = handle.describe()
    assert (view.workflow_type, view.task) == ("django_task", "tests.tasks.shop.reprice")
    (given,) = (event.payload for event in handle.history() if event.kind == "input")
    assert payload(given)[0]["args"] == [{"name": "tea", "price": "1.10"}, "2030-01-02"]


def test_errors_are_retried_only_as_the_options_say(node):
    """By default an error is final, and so is a result that does not fit its type."""
    for task, args, error, attempts in (
        (shop.fail, (), "ValueError", 1),
        (shop.flaky, (True,), "ConnectionError", 3),
        (shop.flaky, (False,), "KeyError", 1),
        (shop.wrong_result, (), "InvalidInput", 1),
    ):
        EVENTS.clear()
        assert (error_of(task.enqueue(*args)), len(EVENTS)) == (error, attempts)


def test_async_tasks_share_one_asyncio_loop_and_are_cancelled_at_their_limit(node):
    """So they can share a client at module level."""
    assert shop.loop_of_task.enqueue().result() == shop.loop_of_task.enqueue().result()
    assert error_of(shop.hang.enqueue()) == "StepTimedOut"
    until(lambda: EVENTS == ["cancelled"])


def test_ten_tasks_run_at_once_and_the_wait_counts_towards_expiry(node):
    """The eleventh task waits in its queue, where it expires."""
    waiting = [shop.wait_at_gate.enqueue() for _ in range(10)]
    late = shop.perishable.enqueue()
    until(lambda: len(EVENTS) == 10)
    assert late.describe().status.is_open
    shop.GATE.set()
    assert [each.result() for each in waiting] == [None] * 10
    assert (error_of(late), set(EVENTS)) == ("TaskExpired", {"waiting"})


def test_a_workflow_can_await_a_task_and_enqueue_one(node):
    """A task that it has only enqueued outlives it."""
    assert node.client.execute(shop.checkout, "tea") == [True, "TEA"]
    task_id = node.client.execute(shop.leave_behind)
    assert node.client.get_handle(task_id).result() == "LATER"


def test_a_task_can_be_started_as_a_call(node):
    """That is how a schedule or a debounce starts it."""
    assert node.client.execute(fa.call(shop.note, text="a")) == "A"


def test_a_worker_runs_the_tasks_with_its_label(node):
    """It finds them in the app, which lists no steps."""
    with fa.sync.Worker(shop.app, node.address):
        assert shop.on_worker.enqueue(TEA).result() == TEA


@pytest.mark.long
def test_a_child_process_finds_a_task_under_another_name(node):
    """The task's path names the plain function."""
    assert shop.resize_later.enqueue(8).result(100) == 4


@pytest.mark.long
def test_a_child_process_imports_the_module_that_declares_its_task(node):
    """The module of the function knows nothing about the app."""
    assert shop.crop_later.enqueue(8).result(30) == 7


@pytest.mark.long
def test_a_task_fails_if_no_import_declares_it_in_its_process(tmp_path):
    """It would otherwise wait for code that never comes."""
    app = fa.App()
    flip = app.task(process=True)(pictures.flip)
    with running(app, tmp_path), pytest.raises(fa.WorkflowFailed, match="top level of a module"):
        flip.enqueue().result(30)


def test_a_child_process_imports_its_task(node):
    """The process has no app to look it up in."""
    process_id, line = shop.process_id.enqueue(TEA).result()
    assert (process_id != os.getpid(), line) == (True, TEA)


def test_a_module_that_the_app_does_not_import_is_imported_when_its_task_is_due(
    tmp_path, monkeypatch
):
    """Its schedule could not run then, so that module is refused, and its task is parked."""
    app = fa.App()
    monkeypatch.setattr(shop, "bare_app", app, raising=False)
    monkeypatch.syspath_prepend(tmp_path)
    calls = []
    for module, options in (("late_mails", ""), ("late_reports", "every=5")):
        code = f"from tests.tasks import shop\n@shop.bare_app.task({options})\ndef run(): return 7"
        (tmp_path / f"{module}.py").write_text(code)

        def run(): ...

        run.__module__, run.__qualname__ = module, "run"
        calls.append(fa.call(fa.App().task(run)))
    with running(app, tmp_path / "data") as node:
        assert node.client.execute(calls[0]) == 7
        handle = node.client.start(calls[1])
        until(lambda: handle.describe().status is fa.RunStatus.PARKED)
        assert "Import this module at startup" in handle.describe().reason
    del sys.modules["late_mails"]


def test_a_workflow_cannot_block_in_enqueue_or_forget_to_await_a_task(node):
    """Either mistake would lose the task, or enqueue it again in each replay."""
    for mistake, advice in (("enqueue", r"await note\.aenqueue"), ("call", "without await")):
        with pytest.raises(fa.WorkflowFailed, match=advice):
            node.client.execute(shop.careless, mistake)
    assert EVENTS == []


def test_each_async_task_has_its_own_thread_for_sync_to_async(tmp_path):
    """Otherwise one slow call of Django's ORM would hold up all other async tasks."""
    sync_to_async = pytest.importorskip("asgiref.sync").sync_to_async
    app, barrier = fa.App(), threading.Barrier(2)

    @app.task
    async def meet() -> int:
        return await sync_to_async(barrier.wait)(30)

    with running(app, tmp_path):
        handles = [meet.enqueue(), meet.enqueue()]
        assert {each.result() for each in handles} == {0, 1}
