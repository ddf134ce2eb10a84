"""The backend for ``django.tasks``."""

import asyncio
from datetime import timedelta

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.test import override_settings
from django.utils import timezone
from django.utils.safestring import SafeString

import flowactor as fa
from flowactor.ext.django import Backend, make_app, start
from flowactor.ext.django.framework import InvalidTask, TaskResultDoesNotExist, signals, task
from flowactor.ext.django.framework import TaskResultStatus as Status
from flowactor.ext.django.jobs import Job, run_task
from tests.ext.django.shop import tasks
from tests.ext.django.shop.models import Entry
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("relays")


class OwnBackend(Backend):
    pass


class Caption(str):
    __slots__ = ()


def finished(result):
    until(lambda: result.refresh() or result.is_finished)
    return result


def test_a_task_has_a_result(client):
    """Any process can read its arguments, times and value, and operators find its run."""
    done = finished(tasks.write.enqueue("a", suffix="b"))
    assert done.return_value == {"entry": Entry.objects.get(case="ab").id, "pair": [1, 2]}
    again = tasks.write.get_result(done.id)
    assert (again.args, again.kwargs, again.attempts) == (["a"], {"suffix": "b"}, 1)
    assert again.enqueued_at <= again.started_at <= again.finished_at
    view = client.get_handle(done.id).describe()
    assert view.attributes["task"] == tasks.write.module_path
    assert view.expires_ns


def test_a_task_follows_its_transaction(alias):
    """Its result exists from the start, and it sees the rows of that transaction."""
    with transaction.atomic(alias):
        dropped = tasks.write.enqueue("rolled back")
        transaction.set_rollback(True, alias)
    with transaction.atomic(alias), fa.context(tenant="acme"):
        kept = tasks.count.enqueue(alias, "order")
        Entry.objects.using(alias).create(case="order")
        assert tasks.count.get_result(kept.id).status == Status.READY
    assert finished(kept).return_value == 1
    with pytest.raises(TaskResultDoesNotExist):
        dropped.refresh()


def test_a_failed_task_is_a_failed_run(client):
    """It is not retried, its error has a traceback, and a fork runs it again."""
    failed = finished(tasks.fail.enqueue())
    [error] = failed.errors
    assert (failed.status, failed.attempts, error.exception_class) == (Status.FAILED, 1, ValueError)
    assert "KeyError" in error.traceback
    assert 'raise ValueError("no such customer")' in error.traceback
    client.get_handle(failed.id).fork().wait()
    assert tasks.fail.get_result(failed.id).finished_at > failed.finished_at


def test_the_signal_agrees_with_the_result(client):
    """Also if the value cannot be stored, or if the task was terminated while it ran."""
    heard = {}

    def listen(task_result, **_):
        heard[task_result.id] = task_result.status

    signals.task_finished.connect(listen)
    tasks.GO.clear()
    blocker = tasks.block.enqueue()
    until(lambda: blocker.refresh() or blocker.status == Status.RUNNING)
    client.get_handle(blocker.id).terminate("by hand")
    results = [finished(tasks.export.enqueue("small"))]
    tasks.GO.set()
    results += [finished(tasks.export.enqueue(kind)) for kind in ("large", "name", "group")]
    tasks.GO.clear()
    assert heard == {each.id: each.status for each in results}
    assert [each.status for each in results] == [Status.SUCCESSFUL, *[Status.FAILED] * 3]
    assert "| ValueError: row 1" in results[-1].errors[0].traceback
    assert "| | KeyError: 2" in results[-1].errors[0].traceback


def test_a_queue_keeps_its_limit_and_its_priorities(client):
    """A task that an operator terminates has failed."""
    blocker = tasks.block.enqueue()
    until(lambda: blocker.refresh() or blocker.status == Status.RUNNING)
    *waiting, stopped = [
        tasks.write.using(queue_name="single", priority=rank).enqueue(f"rank {rank}")
        for rank in (-100, 0, 100, 1)
    ]
    until(lambda: client.queues.describe("single").waiting == 4)
    assert {tasks.write.get_result(each.id).status for each in waiting} == {Status.READY}
    client.get_handle(stopped.id).terminate("by hand")
    tasks.GO.set()
    entries = [finished(each).return_value["entry"] for each in waiting]
    assert entries == sorted(entries, reverse=True)
    assert finished(stopped).errors[0].exception_class is fa.WorkflowTerminated


@pytest.mark.parametrize("use_tz", [True, False])
def test_a_deferred_task_waits(client, use_tz):
    """Its times are naive if the project's are."""
    with override_settings(USE_TZ=use_tz):
        due = timezone.now() + timedelta(hours=1)
        later = tasks.write.using(run_after=due).enqueue("later")
        overdue = finished(tasks.write.using(run_after=due - timedelta(days=1)).enqueue("overdue"))
        found = tasks.write.get_result(later.id)
    assert (found.status, found.task.run_after) == (Status.READY, due)
    assert overdue.enqueued_at <= overdue.finished_at < due
    until(lambda: client.list(type="django_task").total)
    delayed_until = client.get_handle(later.id).describe().repair.delayed_until_ns / 1e9
    assert delayed_until == pytest.approx(due.timestamp(), abs=60)


def test_async_callers_contexts_and_signals():
    """The task gets Django's context and the caller's, and all three signals are sent."""
    heard = []

    def listen(sender, task_result, **_):
        heard.append((sender, task_result.status))

    async def view():
        with fa.context(tenant="acme"):
            result = await tasks.introspect.aenqueue()
        return await tasks.introspect.aget_result(result.id)

    for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
        signal.connect(listen)
    done = finished(asyncio.run(view()))
    assert done.return_value == [1, done.id, {"tenant": "acme"}]
    expected = (Status.READY, Status.RUNNING, Status.SUCCESSFUL)
    assert sorted(heard) == [(Backend, status) for status in expected]


def test_unknown_ids_have_no_result(client):
    """Neither does the id of another workflow."""
    other = client.start("echo", "hi")
    for result_id in ("", "x" * 5000, "0" * 32, other.id):
        with pytest.raises(TaskResultDoesNotExist):
            tasks.write.get_result(result_id)


def test_only_tasks_are_called(client):
    """A function that is not a task under its own name is refused on both sides."""
    with pytest.raises(InvalidTask, match="not_a_task is not a task"):
        task(tasks.not_a_task).enqueue()
    path = f"{tasks.__name__}.not_a_task"
    job = Job(path, [], {}, "default", "default", 0, None, timezone.now())
    run = client.start(run_task.run, job)
    until(lambda: "is not a task" in run.describe().reason)  # a deploy may still make it one
    run.terminate()
    assert not Entry.objects.filter(case="called")


def test_the_app_declares_the_queues_of_all_backends():
    """This includes subclasses of the backend. The app's own declaration takes precedence."""
    backends = {
        "default": {"BACKEND": "flowactor.ext.django.Backend", "OPTIONS": {"concurrency": 3}},
        "own": {"BACKEND": f"{__name__}.OwnBackend", "QUEUES": ["mails", "reports"]},
        "other": {"BACKEND": "django.tasks.backends.dummy.DummyBackend", "QUEUES": ["ignored"]},
    }
    with override_settings(TASKS=backends):
        app = make_app(queues=[fa.Queue("mails", concurrency=1)])
    limits = {queue.name: queue.concurrency for queue in app.queues}
    assert limits == {"default": 3, "mails": 1, "reports": 3}


def test_an_empty_list_allows_any_queue(client):
    """Queues that have no ``concurrency`` of their own share the queue ``default``."""
    backend = {
        "BACKEND": "flowactor.ext.django.Backend",
        "QUEUES": [],
        "OPTIONS": {"concurrency": {"single": 1}},
    }
    with override_settings(TASKS={"default": backend}):
        assert [queue.name for queue in make_app().queues] == ["default", "single"]
        for name, used in (("reports", "default"), ("single", "single")):
            done = finished(tasks.write.using(queue_name=name).enqueue(f"in {name}"))
            assert (done.status, done.task.queue_name) == (Status.SUCCESSFUL, name)
            assert client.get_handle(done.id).describe().attributes["queue"] == used


@pytest.mark.parametrize(
    ("queue", "errors", "attempts", "last"),
    [
        ("default", ["later", "later"], 3, None),
        ("default", ["later", "broken"], 2, ValueError),
        ("default", ["group"], 1, ExceptionGroup),
        ("retried", ["broken", "later"], 3, None),
        ("retried", ["later"] * 3, 3, fa.RetryAfter),
        ("retried", ["final"], 1, fa.NonRetryableError),
        ("retried", ["slow"], 2, None),
        ("timed", ["hang"], 1, fa.StepTimedOut),
    ],
)
def test_retries_and_timeouts_follow_the_queue(queue, errors, attempts, last):
    """Without a policy, only ``RetryAfter`` is retried. Only the last attempt sends a signal."""
    heard = []

    def listen(task_result, **_):
        heard.append((task_result.id, task_result.status))

    signals.task_finished.connect(listen)
    tasks.GO.clear()
    done = finished(tasks.flaky.using(queue_name=queue).enqueue(errors=errors))
    assert done.attempts == attempts
    assert [each.exception_class for each in done.errors] == ([last] if last else [])
    statuses = [status for result_id, status in heard if result_id == done.id]
    assert statuses == ([] if last is fa.StepTimedOut else [done.status])
    tasks.GO.set()  # ends an attempt that hangs


@pytest.mark.parametrize(
    "options",
    [{"retry": 3}, {"retry": {"default": 3}}, {"start_to_close": 0}, {"start_to_close": {"x": 1}}],
)
def test_invalid_options_of_queues_are_refused(options):
    """The error names the option."""
    backend = {"BACKEND": "flowactor.ext.django.Backend", "OPTIONS": options}
    [name] = options
    with (
        override_settings(TASKS={"default": backend}),
        pytest.raises(ImproperlyConfigured, match=name),
    ):
        make_app()


def test_starts_without_an_id_are_separate_runs(client):
    """Both in and outside a transaction."""
    before = client.list(type="echo").total
    with transaction.atomic():
        for _ in range(2):
            start(fa.call("echo", "hi"))
    start(fa.call("echo", "hi"))
    until(lambda: client.list(type="echo").total == before + 3)


def test_a_debounced_task_is_unique_while_it_waits(client):
    """It runs once with the last arguments, and its result shows them."""
    write = tasks.write.using(queue_name="single")
    client.queues.pause("single")
    runs = [client.debounce(fa.call(write, f"edit {n}"), id="page", quiet=0) for n in range(3)]
    client.queues.resume("single")
    assert finished(write.get_result(runs[0].id)).args == ["edit 2"]
    assert [each.case for each in Entry.objects.filter(case__startswith="edit ")] == ["edit 2"]


def test_two_tasks_do_not_share_a_debounce(client):
    """Each of them is still merged with its own calls."""
    calls = [fa.call(tasks.write, "page"), fa.call(tasks.fail), fa.call(tasks.write, "again")]
    runs = [client.debounce(call, id="shared", quiet=600) for call in calls]
    assert runs[0].id == runs[2].id != runs[1].id
    for run in runs[:2]:
        run.terminate()


def test_a_subclass_of_str_keeps_its_class():
    """It does not matter whether ``django.setup()`` has imported the class."""
    stored = finished(tasks.write.enqueue(Caption("a"), suffix=SafeString("<b>")))
    assert (type(stored.args[0]), type(stored.kwargs["suffix"])) == (Caption, SafeString)
