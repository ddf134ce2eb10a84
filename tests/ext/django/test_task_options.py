"""The options of single tasks, their system checks, and periodic tasks."""

import functools
import threading
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta, tzinfo

import pytest
from django.apps import apps
from django.core import checks
from django.db import transaction
from django.test import override_settings
from django.utils import timezone

import flowactor as fa
from flowactor.ext.django import conf, make_app, once
from flowactor.ext.django.framework import TaskResultStatus as Status
from flowactor.ext.django.framework import task
from flowactor.ext.django.jobs import TaskExpired, call_of, job_of
from flowactor.ext.django.testing import local_node
from flowactor.observability.events import StepAbandoned
from flowactor.workflow.at_most_once_work import AtMostOnceWork
from flowactor.workflow.steps import definition
from tests.ext.conftest import HOST
from tests.ext.django.shop import tasks
from tests.waiting import until

FLAKY = tasks.flaky.module_path
JITTERED = {"every": 600, "jitter": 60}
TWICE = fa.RetryPolicy(initial_interval=0.01, maximum_attempts=2)
SINGLE = fa.RetryPolicy(maximum_attempts=1)
EVENTS = []
WAKE = threading.Event()


@task
def sleep(seconds):
    EVENTS.append("began")
    WAKE.wait(seconds)
    EVENTS.append("ended")


@task
def stamp(order, *, fails):
    EVENTS.append(list(order))
    order["sent_at"] = timezone.now()
    if fails:
        raise KeyError("address")


def with_tenant(function):
    @functools.wraps(function)
    def wrapper(*args, tenant="", **kwargs):
        return function(tenant.upper(), *args, **kwargs)

    return wrapper


@task
@with_tenant
def greet(schema, name, *, title=""):
    return [schema, title, name]


@task
@with_tenant
def old_greet(schema, name):
    return [schema, name]


@task
def greet_in(name, language, *, title=""):
    return [name, language]


@task
@once
@transaction.atomic
def old_write(case):
    return case


@pytest.fixture
def stack(databases):
    EVENTS.clear()
    WAKE.clear()
    empty_the_outbox()
    with ExitStack() as opened:
        yield opened
    empty_the_outbox()


def empty_the_outbox():
    """Each test has its own cluster, which must not find the lease or the rows of another."""
    for model in apps.get_app_config("flowactor").get_models():
        model.objects.all().delete()


def with_tasks(entries, **options):
    return override_settings(FLOWACTOR={"tasks": entries, "databases": ["default"], **options})


def node_with(stack, entries, **app_options):
    stack.enter_context(with_tasks(entries))
    return stack.enter_context(local_node(make_app(**app_options)))


def real_node_with(stack, tmp_path, entries, **config):
    """Return a node and its app. Unlike ``local_node``, it leaves labels to workers."""
    with with_tasks(entries):
        app = make_app()
    config = fa.NodeConfig(data=tmp_path, listen=f"{HOST}:0", bootstrap=True, **config)
    node = stack.enter_context(fa.sync.Node(app, config))
    stack.enter_context(with_tasks(entries, connect=node.address))
    return node, app


def outcome(result):
    until(lambda: result.refresh() or result.is_finished)
    return result.errors[0].exception_class if result.errors else result.return_value


def test_the_relay_recognizes_at_most_once_tasks():
    """After a restore, it holds back their rows, and the rows that it cannot read."""
    calls = [
        call_of(job_of(each, ["ann"], {}, timezone.now()), each) for each in (greet, old_greet)
    ]
    calls.append(None)
    for entries, expected in (
        ({greet.module_path: {"at_most_once": True}}, [True, False, True]),
        ({greet.module_path: {"retry": SINGLE}}, [True, False, True]),
        ({greet.module_path: {"retry": fa.FAIL_ON_ERROR}}, [False, False, False]),
        ({greet.module_path: {"retry": TWICE}}, [False, False, False]),
        ({}, [False, False, False]),
    ):
        with with_tasks(entries):
            assert list(map(AtMostOnceWork(make_app()).may_include, calls)) == expected


@pytest.mark.parametrize(
    ("target", "options", "is_held"),
    [
        (greet, {"at_most_once": True}, True),
        (greet, {"retry": SINGLE}, True),
        (greet, {"retry": fa.FAIL_ON_ERROR}, False),
        (old_write, {"retry": SINGLE}, False),
    ],
)
def test_the_relay_judges_a_workflow_by_the_tasks_that_it_starts(target, options, is_held):
    """A task with ``once`` is safe to repeat, despite its single attempt."""

    @fa.workflow
    async def welcome() -> None:
        await fa.execute_child(fa.call(target, "ann"))

    calls = [call_of(job_of(target, ["ann"], {}, timezone.now()), target), fa.call(welcome)]
    with with_tasks({target.module_path: options}):
        work = AtMostOnceWork(make_app([welcome]))
        assert list(map(work.may_include, calls)) == [is_held, is_held]


def test_the_most_specific_entry_wins_for_each_option():
    """The order in the settings does not matter, and None restores the default."""
    entries = {"a.b.c": {"on": None}, "a.b.*": {"expires": 2}, "*": {"expires": 1, "on": "x"}}
    with with_tasks(entries):
        found = [conf.load().tasks.of(path, "timed") for path in ("a.b.c", "a.b.d", "z.z")]
    assert [(x.on, x.expires, x.start_to_close) for x in found] == [
        (None, 2, 1),
        ("x", 2, 1),
        ("x", 1, 1),
    ]


@pytest.mark.parametrize(
    ("entries", "problem"),
    [
        ({FLAKY: {}, "tests.ext.django.shop.*": {}, "*.flaky": {}}, None),
        ({f"{FLAKY}y": {}}, "matches no task"),
        ({"tests.ext.django.shop.video*": {}}, "matches no task"),
        ({"nowhere.*": {}}, "matches no task"),
        ({FLAKY: 3}, "invalid entry"),
        ({FLAKY: {"retries": 3}}, "unknown"),
        ({FLAKY: {"expires": True}}, "seconds or a timedelta"),
        ({FLAKY: {"expires": "1M"}}, 'such as "10m"'),
        ({tasks.fail.module_path: {"schedule": [{"every": "10m", "jitter": "1m"}]}}, None),
        ({tasks.fail.module_path: {"schedule": JITTERED, "expires": "1m"}}, "Lower 'jitter'"),
        ({FLAKY: {"retry_on": ["no.Such"]}}, "cannot be imported"),
        ({FLAKY: {"retry_on": [int]}}, "not an exception"),
        ({FLAKY: {"on": ""}}, "label"),
        ({FLAKY: {"queue": "other"}}, "QUEUES"),
        ({"*": {"schedule": {"every": 1}}}, "not a pattern"),
        ({FLAKY: {"schedule": {"each": 1}}}, "these keys"),
        ({FLAKY: {"schedule": {"every": 1}}}, "do not fit"),
        ({tasks.fail.module_path: {"schedule": [{"every": 1}, {"every": 2}]}}, "own 'name'"),
        ({tasks.fail.module_path: {"schedule": JITTERED}}, None),
        ({tasks.fail.module_path: {"schedule": JITTERED, "expires": 61}}, None),
        ({tasks.fail.module_path: {"schedule": JITTERED, "expires": 60}}, "Lower 'jitter'"),
        ({tasks.fail.module_path: {"schedule": JITTERED}, "*": {"expires": 5}}, "Lower 'jitter'"),
    ],
)
def test_the_system_check_finds_mistakes(entries, problem):
    """Each gets one message."""
    with with_tasks(entries):
        messages = checks.run_checks(databases=[])  # Django 6.1 would connect to all of them
    found = [x.msg for x in messages if x.id in ("flowactor.E001", "flowactor.W010")]
    assert [problem in message for message in found] == ([True] if problem else [])


@pytest.mark.parametrize(
    ("name", "expected"),
    [(f"{FLAKY}y", "E001"), ("shopp.tasks.pay", "E001"), ("shopp.*", "W010"), (FLAKY, None)],
)
def test_a_misspelled_task_cannot_lose_at_most_once(name, expected):
    """The real task would be repeated after a crash, so this is an error and not a warning."""
    with with_tasks({name: {"at_most_once": True}}):
        found = [x.id for x in checks.run_checks(databases=[]) if "matches no task" in x.msg]
    assert found == ([f"flowactor.{expected}"] if expected else [])


def test_only_the_listed_errors_are_retried(stack):
    """``RetryAfter`` need not be listed, and there are four attempts by default."""
    node = node_with(stack, {FLAKY: {"retry_on": ["builtins.ValueError"], "queue": "single"}})
    results = [tasks.flaky.enqueue(errors=x) for x in (["bad", "later"], ["group"], ["bad"] * 9)]
    node.run(60)
    assert [(outcome(x), x.attempts) for x in results] == [
        (None, 3),
        (ExceptionGroup, 1),
        (ValueError, 4),
    ]
    assert node.client.search("queue=single").count() == 3


def test_an_expired_task_is_not_called(stack):
    """Nor is it retried. The time of a delayed task counts from its ``run_after``."""
    node = node_with(stack, {sleep.module_path: {"expires": 1e-6, "retry": TWICE}})
    late = sleep.enqueue(0)
    delayed = sleep.using(run_after=timezone.now() + timedelta(hours=1)).enqueue(0)
    node.run(hours=2)
    assert (outcome(late), late.attempts, outcome(delayed)) == (TaskExpired, 1, None)
    assert EVENTS == ["began", "ended"]


def test_a_periodic_task_is_an_ordinary_task(stack):
    """It has retries, a retention and a result, whether the settings or the app schedule it."""
    schedule = {"cron": "0 * * * *", "runs": 1, "kwargs": {"errors": ["bad"]}}
    entries = {FLAKY: {"schedule": schedule, "retry": TWICE, "expires": 600}}
    node = node_with(stack, entries, schedules=[fa.Schedule("own", tasks.fail, every=60, runs=1)])
    node.run(hours=2)
    [run] = node.client.search(f"task={FLAKY}")
    result = tasks.flaky.get_result(run.workflow_id)
    assert (result.status, result.attempts) == (Status.SUCCESSFUL, 2)
    assert result.finished_at - result.enqueued_at < timedelta(hours=1)
    assert node.client.get_handle(result.id).describe().expires_ns
    assert node.client.search("schedule=own status=failed").count() == 1


@pytest.mark.parametrize("change", ["new parameter", "behind a decorator", "renamed", "none"])
def test_an_outdated_call_does_not_block_its_schedule(stack, monkeypatch, change):
    """The cluster still has the old schedule, while the code and the settings are already new."""
    old_schedule = {"name": "hourly", "every": 3600, "args": ["ann"], "kwargs": {"title": "Dr"}}
    new_schedule = {"name": "hourly", "every": 3600, "args": ["bob"]}
    path = greet.module_path
    node = node_with(stack, {path: {"schedule": old_schedule}})
    expected = ["", "bob"]
    if change == "new parameter":
        monkeypatch.setitem(globals(), "greet", greet_in)
        new_schedule["args"] = expected = ["bob", "French"]
    elif change == "behind a decorator":
        monkeypatch.setitem(globals(), "greet", old_greet)
    elif change == "renamed":
        monkeypatch.delitem(globals(), "greet")
        path = old_greet.module_path
    else:
        expected = ["", "Dr", "ann"]
    with with_tasks({path: {"schedule": new_schedule}}):
        node.run(hours=2)
    runs = list(node.client.search("schedule=hourly status=completed"))
    assert [node.client.get_handle(run.workflow_id).result() for run in runs] == [expected] * 2


@pytest.mark.parametrize("run_id", ["hourly@acme", "hourly@2027-01-01T00:00:00Z"])
def test_only_a_scheduled_run_gets_the_call_from_the_settings(stack, monkeypatch, run_id):
    """A run whose id only resembles those of a schedule waits for its code."""
    schedule = {"name": "hourly", "every": 10**9, "args": ["bob"]}
    node = node_with(stack, {old_greet.module_path: {"schedule": schedule}})
    call = fa.call(greet, "ann")
    monkeypatch.delitem(globals(), "greet")
    run = node.client.start(call, id=run_id)
    node.run(5)
    assert "cannot be imported" in run.describe().reason


def test_only_the_node_decides_that_a_call_is_outdated(stack, tmp_path, monkeypatch, caplog):
    """A worker's other code may be the older one, so it waits until the node has that code too."""
    path = greet.module_path
    stored = {"schedule": {"every": 10**9, "args": ["ann"]}, "on": "heavy"}
    edited = {"schedule": {"every": 10**9, "args": ["bob", "French"]}, "on": "heavy"}
    with ExitStack() as before:
        node, app = real_node_with(before, tmp_path, {path: stored})
        until(node.client.schedules.list)
        run = node.client.schedules.trigger(path)
        until(lambda: run.describe().steps)
        monkeypatch.setitem(globals(), "greet", greet_in)
        before.enter_context(with_tasks({path: edited}, connect=node.address))
        before.enter_context(fa.sync.Worker(app, node.address))
        until(lambda: "waiting for code" in repr(run.describe()))
    node, app = real_node_with(stack, tmp_path, {path: edited})
    stack.enter_context(fa.sync.Worker(app, node.address))
    assert node.client.get_handle(run.id).result(timeout=60) == ["bob", "French"]
    assert "taken from its schedule" in caplog.text


def test_a_wrong_call_fails_but_a_newer_call_waits(stack, monkeypatch):
    """This also holds behind decorators, which may add and consume arguments."""
    node = node_with(stack, {"*": {"retry": fa.RetryPolicy(maximum_attempts=1)}})
    wrong = [tasks.write.enqueue(), greet.enqueue("ann", typo=1), greet.enqueue()]
    right = greet.enqueue("ann", tenant="acme")
    parked = tasks.write.enqueue("new", suffix="!")
    retried = greet.enqueue("bob", title="Dr")
    with monkeypatch.context() as old_code:
        old_code.setattr(tasks, "write", old_write)
        old_code.setitem(globals(), "greet", old_greet)
        node.run(5)
    assert "suffix" in node.client.get_handle(parked.id).describe().reason
    node.run(60)
    assert list(map(outcome, wrong)) == [TypeError] * 3
    assert (outcome(right), outcome(retried)) == (["ACME", "ann"], ["", "Dr", "bob"])


def test_a_pattern_does_not_schedule_a_task_with_other_arguments(stack, monkeypatch):
    """The task is parked without an attempt, although the same task has run before."""
    node, write = node_with(stack, {}), tasks.write
    with monkeypatch.context() as old_code:
        old_code.setattr(tasks, "write", old_write)
        write.enqueue("old")
        node.run(5)
        parked = write.enqueue("new", suffix="!")
        node.run(5)
    kinds = [event.kind for event in node.client.get_handle(parked.id).history()]
    assert kinds[-1] == "parked"
    assert "step_scheduled" not in kinds
    parked.refresh()
    assert (parked.status, parked.attempts) == ("READY", 0)
    node.client.get_handle(parked.id).resume()
    node.run(60)
    parked.refresh()
    assert (parked.status, parked.attempts) == ("SUCCESSFUL", 1)


@pytest.mark.parametrize("label", [None, "heavy"])
@pytest.mark.parametrize(("patience", "seconds", "attempts"), [(60, 0.3, 2), (1, 60, 1)])
def test_a_thread_is_not_retried_beside_itself(
    stack, tmp_path, monkeypatch, label, patience, seconds, attempts
):
    """The retry waits for the thread, and is given up if that takes too long."""
    monkeypatch.setattr(definition, "CANCEL_TIMEOUT_SECONDS", patience)
    node, app = real_node_with(
        stack, tmp_path, {"*": {"start_to_close": 0.1, "retry": TWICE, "on": label}}
    )
    if label:
        stack.enter_context(fa.sync.Worker(app, node.address))
    assert outcome(sleep.enqueue(seconds)) is fa.StepTimedOut
    WAKE.set()
    until(lambda: EVENTS[-1] == "ended")
    assert ["began", "ended"] * attempts == EVENTS


def test_an_abandoned_thread_is_logged_with_its_task(stack, tmp_path):
    """The name of its step is the same for all tasks."""
    events = []
    real_node_with(stack, tmp_path, {"*": {"start_to_close": 0.1}}, on_event=events.append)
    sleep.enqueue(60)
    assert until(lambda: [x.task for x in events if isinstance(x, StepAbandoned)]) == [
        sleep.module_path
    ]
    WAKE.set()


def test_a_stored_call_of_a_task_can_be_retried(stack):
    """Its run fills in the time of enqueueing, which must not upset the replay of a fork."""
    node = node_with(stack, {})
    run = node.client.start(fa.call(tasks.fail))
    node.run(60)
    fork = run.fork()
    node.run()
    assert fork.describe().status is fa.RunStatus.FAILED


def test_a_task_may_change_its_arguments(stack):
    """They are no longer JSON afterwards, which must neither repeat the task nor hide its error."""
    node = node_with(stack, {})
    results = [stamp.enqueue({}, fails=False), stamp.enqueue(order={}, fails=True)]
    node.run(10)
    assert EVENTS == [[], []]
    assert list(map(outcome, results)) == [None, KeyError]


def test_the_delay_of_a_stored_call_does_not_make_it_expire(stack):
    """Nor does the quiet period of a debounce."""
    node = node_with(stack, {"*": {"expires": 0.01}})
    node.client.start(fa.call(sleep, 0), delay=3600)
    node.client.debounce(fa.call(sleep, 0), id="debounced", quiet=600)
    WAKE.wait(0.2)  # a task reads the real clock
    node.run(hours=2)
    assert EVENTS.count("ended") == 2


def test_an_infinite_duration_means_no_limit(stack):
    """The settings accept it, so the step must accept it too."""
    node = node_with(stack, {"*": {"expires": float("inf"), "start_to_close": float("inf")}})
    result = sleep.enqueue(0)
    node.run()
    assert outcome(result) is None


def test_a_failing_hook_does_not_repeat_a_finished_task(stack):
    """Without a retry policy, the body of a task runs once."""

    @contextmanager
    def report(call):
        yield
        if call.kind == "step" and call.name == "django_task":
            raise ConnectionError("the monitoring service is down")

    node = node_with(stack, {}, around=[report])
    result = sleep.enqueue(0)
    node.run(10)
    assert EVENTS == ["began", "ended"]
    assert outcome(result) is ConnectionError


@pytest.mark.parametrize(
    ("entries", "is_shared"),
    [
        ({FLAKY: {"on": "heavy", "queue": "default"}}, True),
        ({"*": {"on": "light", "queue": "single"}, FLAKY: {"on": "heavy"}}, True),
        ({"*": {"on": "heavy"}}, False),
        ({"*": {"queue": "default"}, FLAKY: {"on": "heavy", "queue": "single"}}, False),
    ],
)
def test_the_system_check_finds_a_queue_that_a_worker_can_block(entries, is_shared):
    """A queue is safe if all its tasks need the same workers."""
    with with_tasks(entries):
        found = [x.msg for x in checks.run_checks(databases=[]) if x.id == "flowactor.W011"]
    assert [FLAKY in message for message in found] == [True] * is_shared


@task(takes_context=True)
def note_id(context):
    EVENTS.append(context.task_result.id)
    return context.task_result.id


def test_the_result_of_a_periodic_task_has_a_short_id(stack):
    """Schedules keep their names, and an id still works once its schedule has been removed."""
    names = ["n" * length for length in (42, 43, 64)]
    schedules = [{"name": name, "every": 3600} for name in names]
    node = node_with(stack, {note_id.module_path: {"schedule": schedules}})
    node.run(hours=1)
    triggered = node.client.schedules.trigger(names[-1])
    node.run(5)
    assert len(set(EVENTS)) == len(EVENTS) >= 4
    assert max(map(len, EVENTS)) == 63
    assert note_id.get_result(triggered.id).return_value in EVENTS
    assert [note_id.get_result(each).return_value for each in EVENTS] == EVENTS
    with with_tasks({}):
        assert [note_id.get_result(each).return_value for each in EVENTS] == EVENTS


def test_run_after_may_have_any_class_and_zone(stack):
    """Libraries such as dateutil and pendulum have their own."""

    class Zone(tzinfo):
        def utcoffset(self, time):
            return timedelta(hours=2 - time.fold)

    class Time(datetime):
        pass

    node = node_with(stack, {})
    result = note_id.using(run_after=Time(2020, 10, 25, 2, tzinfo=Zone(), fold=1)).enqueue()
    node.run(5)
    assert outcome(result) == result.id
    assert note_id.get_result(result.id).task.run_after == datetime(2020, 10, 25, 1, tzinfo=UTC)


def test_the_outbox_takes_no_more_collections_than_a_node(stack):
    """Such a task or message could never be delivered."""
    rows = [{}] * 340_000
    for send in (greet.enqueue, functools.partial(fa.Message.signal, "order", "add")):
        with pytest.raises(fa.InvalidInput, match="lists, maps and objects"), transaction.atomic():
            send(rows)


@task
def charge_without_answer(cents):
    EVENTS.append(fa.step_info().idempotency_key)
    raise TimeoutError(cents)


def test_a_retried_task_keeps_its_key(stack):
    """It gets a new one only on request."""
    node = node_with(stack, {})
    result = charge_without_answer.enqueue(450)
    node.run(10)
    for options in ({}, {}, {"keys": "new"}):
        node.client.get_handle(result.id).fork(**options)
        node.run(10)
    assert [key == EVENTS[0] for key in EVENTS] == [True, True, True, False]


def test_a_retried_stored_call_keeps_its_key(stack):
    """Its run fills in the current time, which must not count as a changed argument."""
    node = node_with(stack, {})
    run = node.client.start(fa.call(charge_without_answer, 450))
    node.run(10)
    run.fork(keys="keep")
    node.run(10)
    first, second = EVENTS
    assert first == second


def test_durations_in_the_settings_may_have_units():
    """This holds for the project's options, and for those of all tasks or of one queue."""
    given = {"keep": "2d", "timeout": "90s", "expires": "1h", "start_to_close": {"default": "10m"}}
    backend = {"BACKEND": f"{conf.PACKAGE}.Backend", "OPTIONS": given}
    with override_settings(FLOWACTOR={"keep": timedelta(days=2)}, TASKS={"default": backend}):
        config = conf.load()
    options = config.tasks.of(FLAKY, "default")
    durations = (config.keep, config.timeout, options.expires, options.start_to_close)
    assert [each.total_seconds() for each in durations] == [172_800, 90, 3600, 600]
