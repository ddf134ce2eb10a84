"""Jobs that do not use flowactor: Celery tasks, Django tasks and a named function."""

import inspect
import itertools
from unittest import mock

import celery
import django
import jobs
import pytest
from django.conf import settings

settings.configure(
    EMAIL_BACKEND="django.core.mail.backends.locmem.EmailBackend",
    TASKS={"default": {"BACKEND": "django_tasks.backends.immediate.ImmediateBackend"}},
)
django.setup()

from django.core import mail  # noqa: E402
from django.core.cache import cache  # noqa: E402
from django_tasks import task  # noqa: E402

app = celery.Celery(broker="memory://")
app.conf.task_always_eager = app.conf.task_acks_late = True
EXECUTIONS = itertools.count()


@pytest.fixture(autouse=True)
def _gateway(_empty_folder):
    jobs.sql("create table paid (id)")
    with mock.patch("jobs.gateway"):
        yield


@app.task(bind=True, acks_late=True, autoretry_for=(OSError,))
def charge(self, bug):
    jobs.gateway.charge(5, idempotency_key=None if bug else self.request.id or "direct")


@app.task
def charge_later(bug):
    store.delay(bug)


@app.task
def store(bug):
    if bug or not jobs.sql("select * from paid"):
        jobs.sql("insert into paid values (1)")
        return 1
    return 0


@app.task
def store_alone(bug):
    if not bug or cache.add("lock", 1):
        try:
            jobs.sql("delete from paid")
            jobs.sql("insert into paid values (1)")
        finally:
            cache.delete("lock")


@task
def refund(bug):
    jobs.gateway.refund(5, idempotency_key=jobs.key(bug))


@app.task
def welcome():
    mail.send_mail("Welcome", "Hello", "shop@example.com", ["ann@example.com"])


@app.task
def pass_on():
    app.send_task("elsewhere")


CALLS = {
    "call": charge,
    "run": lambda bug: charge.run(bug),  # noqa: PLW0108
    "delay": lambda bug: charge.delay(bug).get(),
    "enqueue": refund.enqueue,
    "func": refund.func,
    "function": jobs.bill,
}


@pytest.mark.parametrize("way", CALLS)
def test_task(bug, way):
    """Each way to run a job in a test."""
    CALLS[way](bug)
    assert len(jobs.gateway.mock_calls) == 1


@pytest.mark.crash_test(may_repeat=["an email"])
def test_harmless_email():
    """The marker also keeps the repetition out of the outbox."""
    mail.outbox = []
    welcome()
    assert len(mail.outbox) == 1


@pytest.mark.parametrize("kind", ["bug"])
@pytest.mark.filterwarnings("ignore::celery.exceptions.AlwaysEagerIgnored")
def test_broker_in_memory(kind):
    """The message is sent twice."""
    pass_on()


def test_nested(bug):
    """The bug is in the task that the first one enqueues."""
    charge_later.delay(bug)


def test_lock(bug):
    """The bug leaves a lock behind, which must not affect the next test."""
    assert cache.get("lock") is None
    store_alone(bug)


def test_result():
    """It passes with a note, because the retry finds nothing to do."""
    assert store(False) == 1


def test_unrepeatable():
    """It passes with a note."""
    store(False)
    assert next(EXECUTIONS) == 0


def test_without_a_task():
    """It is counted. Base classes of tasks inspect their signatures like this."""
    assert inspect.getfullargspec(store.run).args == ["bug"]
