"""The Django site of ``bench_deployment.py``. It also runs on the previous release.

Transactional steps and tasks insert an ``Effect``, and plain ones append to the ledger. No
constraint hides a duplicate, or an effect of an order that was rolled back.

Each deploy raises ``RELEASE``, which edits a schedule. The first deploy also patches ``Trial``,
and adds the tasks of ``billing``.
"""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import django
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import models, transaction
from django.http import HttpResponse
from django.tasks import task
from django.template import Context, Engine
from django.urls import path

import flowactor as fa
from flowactor.limits import LEVEL
from soaks.ledger import in_ledger
from soaks.orders import (
    FIRST_RELEASE,
    MAILS,
    PARCELS,
    PROBES,
    REPORTS,
    RETENTION_SECONDS,
    TIMER_SECONDS,
    Fate,
    Stage,
    fixed_below,
)

RETENTION = fa.Retention(completed=RETENTION_SECONDS)
RECEIPT = "{% for line in lines %}{{ order }}: {{ line|floatformat:2 }}{% endfor %}"
RELEASE = int(os.environ["SOAK_RELEASE"])
TASK_OPTIONS = {
    "*.invoice": {
        "retry": fa.RetryPolicy(maximum_interval=5),
        "retry_on": ["django.db.OperationalError"],
    },
    "*.mail": {"start_to_close": 120, "expires": 3600},
    "*.receipt": {"retry": fa.RetryPolicy(maximum_interval=5), "process": True},
    "*.probe": {"retry": fa.RetryPolicy(maximum_interval=2)},
    "soaks.django_site.report": {
        "schedule": {"every": 45, "args": [RELEASE]},
        "retry": fa.RetryPolicy(maximum_interval=5),
        "process": True,
        "start_to_close": 5,
    },
}
settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": "postgres",
            "USER": "postgres",
            "PASSWORD": "benchmark",
            "HOST": "127.0.0.1",
            "PORT": os.environ["SOAK_POSTGRES"],
            "CONN_MAX_AGE": 60,
        }
    },
    FLOWACTOR={"connect": os.environ["SOAK_NODES"], "app": "soaks.site_app:app"},
    INSTALLED_APPS=["flowactor.ext.django"],
    LOGGING={
        "version": 1,
        "disable_existing_loggers": False,
        "handlers": {"log": {"class": "logging.StreamHandler", "level": "ERROR"}},
        "loggers": {"django.request": {"handlers": ["log"], "propagate": False}},
    },
    ROOT_URLCONF="soaks.django_site",
    SECRET_KEY="benchmark",  # noqa: S106
    TASKS={
        "default": {
            "BACKEND": "flowactor.ext.django.Backend",
            "QUEUES": ["default", "mails", "receipts", "probes"],
            "OPTIONS": {
                "concurrency": {"default": 10, "mails": MAILS},
                "retention": RETENTION,
                "tasks": TASK_OPTIONS,
            },
        }
    },
    TIME_ZONE="UTC",
)
django.setup()

from flowactor.ext.django import once, send, start  # noqa: E402


class Order(models.Model):
    number = models.IntegerField(primary_key=True)
    invoice = models.TextField(default="")
    payments = models.IntegerField(default=0)

    class Meta:
        app_label = "shop"

    def __str__(self):
        return f"order-{self.number}"


class Effect(models.Model):
    number = models.IntegerField(db_index=True)
    what = models.TextField()
    run = models.TextField()
    at = models.FloatField()
    wall_time = models.FloatField()

    class Meta:
        app_label = "shop"

    def __str__(self):
        return f"order-{self.number}: {self.what}"


def create_tables() -> None:
    with django.db.connection.schema_editor() as editor:
        editor.create_model(Order)
        editor.create_model(Effect)


class BugError(fa.NonRetryableError):
    """The run fails until the bug is fixed for its order."""


class DeclinedError(fa.NonRetryableError):
    """The workflow handles this error."""


def meet_bug(number: int, fate: Fate) -> None:
    if Fate.of(number) is fate and number >= fixed_below():
        raise BugError(fate.name)


def write(number: int, what: str) -> None:
    Effect.objects.create(
        number=number,
        what=what,
        run=fa.step_info().run_id,
        at=time.monotonic(),
        wall_time=time.time(),
    )
    time.sleep(0.02)  # so that some faults hit an open transaction


def call_provider(seconds: float) -> None:
    """Wait as for another service, in the pool of the app's lifespan."""
    fa.resources(ThreadPoolExecutor).submit(time.sleep, seconds).result()


def work(number: int, stage: Stage) -> None:
    with in_ledger(stage, f"order-{number}"):
        call_provider(seconds=0.05)
        Order.objects.get(number=number)
        time.sleep(0.05)


# -- tasks and workflows --------------------------------------------------------------------------


@task
@once
def invoice(number: int) -> int:
    write(number, "invoiced")
    meet_bug(number, Fate.BUG_IN_TASK)
    return number


@task(queue_name="mails")
def mail(number: int, stage: int) -> None:
    work(number, Stage(stage))


@task(queue_name="receipts")
def receipt(number: int) -> None:
    """Computes in a child process."""
    with in_ledger(Stage.RECEIPT, f"order-{number}"):
        order = Order.objects.get(number=number)
        Engine().from_string(RECEIPT).render(Context({"order": order, "lines": range(300)}))


@task(queue_name="probes")
@once
def probe(number: int) -> None:
    """Has a queue of its own, so its delay shows whether the cluster makes progress."""
    write(PROBES, str(number))


@task(takes_context=True)
@once
def report(context, release: int) -> None:
    """The first attempt hangs in its transaction, so only its time limit lets it succeed."""
    write(REPORTS, str(release))
    if context.attempt == 1:
        time.sleep(86_400)


@fa.step
def validate(number: int) -> None:
    work(number, Stage.VALIDATE)


@fa.step
@once
def reserve(number: int) -> None:
    write(number, "reserved")


@fa.step
@once
def release(number: int) -> None:
    write(number, "released")


@fa.step
@once
def charge(number: int) -> None:
    write(number, "charged")
    meet_bug(number, Fate.BUG_IN_SAGA)
    if Fate.of(number) is Fate.DECLINED:
        raise DeclinedError("the card has expired")


@fa.step
def ship(number: int) -> None:
    meet_bug(number, Fate.BUG_AFTER_SAGA)
    work(number, Stage.SHIP)


@fa.step
@once
def close(number: int, payments: list[int]) -> None:
    write(number, f"closed after {payments}")
    mail.enqueue(number, Stage.FAREWELL.value)


CHECKOUTS = fa.Queue("checkouts", concurrency=50)
CARRIER = fa.Queue("carrier", concurrency=PARCELS)


@fa.workflow
class Checkout:
    def __init__(self) -> None:
        self.payments: list[int] = []

    async def run(self, number: int) -> None:
        await validate(number)
        with suppress(DeclinedError):
            async with fa.saga() as saga:
                await saga.step(reserve, number, undo=release)
                await fa.wait_condition(lambda: 3 in self.payments)
                await charge(number)
            await fa.sleep(TIMER_SECONDS)
            await ship.options(queue=CARRIER)(number)
        await close(number, self.payments)

    @fa.signal
    def pay(self, part: int) -> None:
        self.payments.append(part)


@fa.workflow
async def visit(number: int) -> int:
    """Its finished runs stand for the past of an old site."""
    return number


@fa.workflow
class Trial:
    """Sleeps for a month, unless the customer subscribes."""

    plan = ""

    async def run(self, number: int) -> str:
        await fa.wait_condition(lambda: bool(self.plan), timeout=30 * 86_400)
        if RELEASE > FIRST_RELEASE and fa.patched("grace period"):
            await fa.sleep(TIMER_SECONDS)
        return f"{number}: {self.plan}"

    @fa.signal
    def subscribe(self, plan: str) -> None:
        self.plan = plan


# -- views, which a client may repeat if it got no answer -----------------------------------------


@transaction.atomic
def place(_, number: int) -> HttpResponse:
    order, is_new = Order.objects.get_or_create(number=number)
    if is_new:
        start(fa.call(Checkout.run, number, queue=CHECKOUTS), id=str(order))
        send(fa.Message.signal(str(order), Checkout.pay, 0))
        mail.enqueue(number, Stage.WELCOME.value)
        receipt.enqueue(number)
        order.invoice = invoice.enqueue(number).id
        order.save()
        with transaction.atomic():
            invoice.enqueue(number)
            transaction.set_rollback(True)
    transaction.set_rollback(Fate.of(number) is Fate.ROLLED_BACK)
    return HttpResponse("done")


@transaction.atomic
def pay(_, number: int, part: int) -> HttpResponse:
    """Parts above 3 are rolled back."""
    if Order.objects.filter(number=number, payments__lt=part).update(payments=part):
        send(fa.Message.signal(f"order-{number}", Checkout.pay, part))
    transaction.set_rollback(part > 3)
    return HttpResponse("done")


@transaction.atomic
def send_probe(_, number: int) -> HttpResponse:
    probe.enqueue(number)
    return HttpResponse("done")


def show_invoice(_, number: int) -> HttpResponse:
    result = invoice.get_result(Order.objects.get(number=number).invoice)
    return HttpResponse(result.return_value if result.status == "SUCCESSFUL" else result.status)


urlpatterns = [
    path("level", lambda _: HttpResponse(LEVEL)),
    path("probes/<int:number>", send_probe),
    path("orders/<int:number>", place),
    path("orders/<int:number>/pay/<int:part>", pay),
    path("orders/<int:number>/invoice", show_invoice),
]
application = get_wsgi_application()
