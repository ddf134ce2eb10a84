"""What ``@app.task`` adds to its app, and the mistakes that it refuses."""

import contextlib
from datetime import UTC, datetime
from typing import TypedDict, Unpack

import pytest

import flowactor as fa
from flowactor.workflow.at_most_once_work import AtMostOnceWork
from tests.tasks import shop


class Flags(TypedDict):
    since: datetime


def plain(count: int = 0) -> int:
    return count


def other() -> None: ...


async def asynchronous() -> None: ...


def generator():
    yield


def limits(app):
    return {queue.name: queue.concurrency for queue in app.queues}


def test_an_app_with_only_workflows_keeps_its_defaults():
    """Only an app without a list is prepared for tasks that have not been imported yet."""
    assert (fa.App([]).registered, fa.App([]).queues, fa.App([]).keep) == ((), (), None)
    assert (fa.App().registered, limits(fa.App())) == ((("django_task", 1),), {"default": 10})


def test_a_queue_runs_ten_tasks_at_once_unless_it_is_defined():
    """The definition may be in the app, or in any one of its tasks."""
    app = fa.App([], queues=[fa.Queue("wide", concurrency=50)])
    app.task(queue="wide")(plain)
    app.task(queue="mails")(other)
    assert limits(app) == {"wide": 50, "mails": 10}
    app.task(queue=fa.Queue("mails", concurrency=2))(asynchronous)
    assert (limits(app), len(app.declarations)) == ({"wide": 50, "mails": 2}, 2)
    with pytest.raises(fa.ConfigurationError, match="queue wide with other limits"):
        app.task(queue=fa.Queue("wide", concurrency=1))(plain)


def test_times_become_ordinary_schedules():
    """Reloading a task's module replaces them."""
    app = fa.App()
    more = [{"every": "10m", "name": "often", "args": [1]}]
    task = app.task(cron="0 3 * * *", timezone="Europe/Paris", schedule=more)(plain)
    assert [(x.name, x.cron, x.timezone, x.every, x.call.task) for x in app.schedules] == [
        (task.name, ("0 3 * * *",), "Europe/Paris", None, task.name),
        ("often", (), "UTC", 600, task.name),
    ]
    assert len(app.declarations) == 3
    app.task(plain)
    assert (app.schedules, len(app.declarations)) == ((), 1)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"retries": 3}, "the option 'retries' is unknown. The options are: retry, "),
        ({"retry": 3}, "'retry' must be a fa.RetryPolicy"),
        ({"retry_on": ["no.Such"]}, "cannot be imported"),
        ({"expires": 0}, "'expires' must be more than 0"),
        ({"start_to_close": "soon"}, "'start_to_close' must be seconds"),
        ({"on": "a b"}, "'on' must be the label of a worker"),
        ({"queue": "a b"}, "not a valid name for a queue"),
        ({"queue": ""}, "not a valid name for a queue"),
        ({"priority": "high"}, "priority"),
        ({"retention": 7}, "write fa.Retention"),
        ({"cron": "daily"}, "cron"),
        ({"timezone": "UTC"}, "give either cron"),
        ({"schedule": {"every": 5, "args": ["one"]}}, "arguments of task"),
        ({"schedule": {"every": 60, "jitter": 9}, "expires": 5}, "must be less than"),
        ({"every": 5, "schedule": {"every": 6}}, "two schedules are called"),
    ],
)
def test_an_invalid_option_is_refused_and_changes_nothing(options, message):
    """The error names the task."""
    app = fa.App([])
    with pytest.raises(fa.ConfigurationError, match=message) as raised:
        app.task(**options)(plain)
    assert str(raised.value).startswith("task tests.tasks.test_declaring.plain: ")
    assert (app.tasks, app.declarations, app.registered) == ({}, (), ())


@pytest.mark.parametrize("function", ["name", lambda: None, generator, fa.step(other), shop.note])
def test_only_an_ordinary_function_can_be_a_task(function):
    """Anything else could not be named or called."""
    with pytest.raises(fa.ConfigurationError, match=r"needs a function|cannot be a task"):
        fa.App().task(function)


def test_a_task_inside_a_function_needs_a_name_of_its_own():
    """Otherwise one task of a factory would run in place of another."""
    app = fa.App()

    def local() -> None: ...

    with pytest.raises(fa.ConfigurationError, match="top of its module"):
        app.task(process=True)(local)
    assert app.task(local).name.endswith("needs_a_name_of_its_own:local")
    with pytest.raises(fa.ConfigurationError, match="already has this task"):
        app.task(local)


def test_an_async_task_is_refused_in_an_app_for_trio():
    """It could not use the app's resources."""
    for app in (fa.App(loop="trio"), fa.App(lifespan=contextlib.AsyncExitStack().aclose)):
        with pytest.raises(fa.ConfigurationError, match='loop="asyncio"'):
            app.task(asynchronous)


def test_wrong_calls_are_refused_before_anything_is_sent():
    """There is no node in this test."""
    for wrong in (
        lambda: shop.note.enqueue(),  # noqa: PLW0108
        lambda: shop.note.enqueue(1),
        lambda: shop.note.enqueue("a", colour="red"),
        lambda: shop.note.using(queue="unknown"),
        lambda: shop.note.using(delay=-1),
        lambda: shop.note.using(priority="high"),
        lambda: fa.call(shop.note.using(delay=1), "a"),
    ):
        with pytest.raises(fa.InvalidInput):
            wrong()


def test_unpacked_keywords_have_their_own_types():
    """``**flags: Unpack[Flags]`` describes the whole dict, and not each value."""

    def search(**flags: Unpack[Flags]) -> None: ...

    arguments = fa.App().task(search).arguments
    flags = {"since": datetime(2030, 1, 1, tzinfo=UTC)}
    assert arguments.decode(arguments.encode((), flags)) == ((), flags)


def test_a_restore_holds_back_at_most_once_tasks_and_their_workflows():
    """The relay asks this about each row that was delivered after the backup."""

    @fa.workflow
    async def order() -> None:
        await pay()

    app = fa.App([order])
    pay, mail = app.task(at_most_once=True)(other), app.task(plain)
    calls = [fa.call(pay), fa.call(order), None, fa.call(mail)]
    assert list(map(AtMostOnceWork(app).may_include, calls)) == [True, True, True, False]


def test_the_input_of_a_task_keeps_the_name_that_older_nodes_know():
    """With another name in its description, a node of version 0.9.0 does not start the task."""
    assert b"flowactor.ext.django.jobs.Job" in fa.call(shop.note, "a").arguments


def test_a_stored_argument_is_dropped_only_if_that_is_declared():
    """It may be from newer code, for which the task must wait."""

    def before(to: str, note: str) -> None: ...

    def after(to: str) -> None: ...

    stored = fa.App().task(before).arguments.encode(("ann", "hello"), {})
    with pytest.raises(fa.InvalidInput, match=r"fa\.changed"):
        fa.App().task(after).arguments.decode(stored)
    declared = fa.changed(removed=["note"])(fa.App().task(after))
    assert declared.arguments.decode(stored) == (("ann",), {})
