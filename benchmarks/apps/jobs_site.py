"""The Django site of bench_jobs.py. A view enqueues one job in its
transaction, and the job inserts one row. The job "report" first renders templates, and the job
"mail" waits.
"""

import os
import time

import django
from django.conf import settings
from django.db import models, transaction
from django.template import Context, Engine

CONTENDER = os.environ["CONTENDER"]
POSTGRES, BROKER = os.environ["PORTS"].split()
NODE = f"127.0.0.1:{BROKER}"
APPS = {
    "app": [],
    "app-outbox": [],
    "celery": [],
    "procrastinate": ["procrastinate.contrib.django"],
    "django-vtasks": ["django_vtasks"],
    "django-tasks-db": ["django_tasks_db"],
}
JOB = os.environ["JOB"]
OPTIONS = {
    "task-40": {"concurrency": 40},
    "task-process": {"process": True},
    "task-process-4": {"process": True},
    "task-workers": {"tasks": {"apps.jobs_site.receipt": {"on": "jobs"}}},
}.get(CONTENDER, {})
if os.environ["KILL"]:
    import flowactor as fa

    OPTIONS["retry"] = fa.RetryPolicy(maximum_attempts=5)
BACKEND = {
    "django-vtasks": {
        "BACKEND": "django_vtasks.backends.valkey.ValkeyTaskBackend",
        "OPTIONS": {"BROKER_URL": f"redis://127.0.0.1:{BROKER}"},
    },
    "django-tasks-db": {"BACKEND": "django_tasks_db.DatabaseBackend"},
}.get(CONTENDER, {"BACKEND": "flowactor.ext.django.Backend", "OPTIONS": OPTIONS})
settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": "postgres",
            "USER": "postgres",
            "PASSWORD": "benchmark",
            "HOST": "127.0.0.1",
            "PORT": POSTGRES,
            "CONN_MAX_AGE": 60,
        }
    },
    INSTALLED_APPS=APPS.get(CONTENDER, ["flowactor.ext.django"]),
    FLOWACTOR={"connect": NODE, "app": "apps.jobs_site:app"},
    USE_TZ=True,
    **({"TASKS": {"default": BACKEND}} if "task" in CONTENDER else {}),
)
django.setup()


class Order(models.Model):
    email = models.TextField()
    placed = models.FloatField()

    class Meta:
        app_label = "shop"

    def __str__(self):
        return self.email


class Receipt(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    sent = models.FloatField()

    class Meta:
        app_label = "shop"

    def __str__(self):
        return f"receipt for {self.order}"


REPORT = Engine().from_string("{% for price in prices %}{{ price|floatformat:2 }}{% endfor %}")


def receipt(order: int) -> None:
    if JOB == "report":
        REPORT.render(Context({"prices": range(400)}))
    elif JOB == "mail":
        time.sleep(0.5)
    Receipt.objects.create(order_id=order, sent=time.time())


if CONTENDER == "celery":
    from celery import Celery

    # With this setting, Celery manages Django's connections.
    os.environ["DJANGO_SETTINGS_MODULE"] = "apps.jobs_site"
    app = Celery(broker=f"redis://127.0.0.1:{BROKER}")
    app.conf.update(CELERY_ACKS_LATE=True, CELERY_IGNORE_RESULT=True, CELERY_DB_REUSE_MAX=100_000)
    task = app.task(receipt, name="receipt")

    def enqueue(order):
        transaction.on_commit(lambda: task.delay(order))

elif CONTENDER == "procrastinate":
    from procrastinate.contrib.django import app

    task = app.task(name="receipt")(receipt)

    def enqueue(order):
        task.defer(order=order)

elif CONTENDER == "django-vtasks":
    from django_vtasks import task

    receipt = task(receipt)

    def enqueue(order):
        transaction.on_commit(lambda: receipt.enqueue(order))

elif CONTENDER == "django-tasks-db":
    from django.tasks import task

    receipt = task(receipt)
    enqueue = receipt.enqueue

elif CONTENDER == "app":
    import flowactor as fa

    os.environ["FLOWACTOR_CONNECT"] = NODE
    app = fa.App()
    receipt = app.task(receipt)

    def enqueue(order):
        transaction.on_commit(lambda: receipt.enqueue(order))

elif CONTENDER == "app-outbox":
    import sqlalchemy as sql
    from sqlalchemy.orm import Session

    import flowactor as fa
    from flowactor.ext.sqlalchemy import Database

    engine = sql.create_engine(f"postgresql+psycopg://postgres:benchmark@127.0.0.1:{POSTGRES}/")
    metadata = sql.MetaData()
    app = fa.App(databases=[Database(engine, metadata)])
    metadata.create_all(engine)
    receipt = app.task(receipt)
    INSERT = sql.text("INSERT INTO shop_order (email, placed) VALUES (:email, :now) RETURNING id")

elif CONTENDER.startswith("task"):
    from django.tasks import task

    from flowactor.ext.django import make_app

    receipt = task(receipt)
    enqueue = receipt.enqueue
    app = make_app()

else:
    import flowactor as fa
    from flowactor.ext.django import make_app, start

    task, mails = fa.step(receipt), fa.Queue("mails", concurrency=16)
    app = make_app([task], queues=[mails])

    def enqueue(order):
        call = fa.call(task.run, order, queue=mails if CONTENDER == "queued" else None)
        start(call, id=f"receipt-{order}")


def view_with_session() -> int:
    with Session(engine) as session, session.begin():
        order = session.scalar(INSERT, {"email": "ann@example.com", "now": time.time()})
        receipt.using(session=session).enqueue(order)
    return order


def view() -> int:
    if CONTENDER == "app-outbox":
        return view_with_session()
    with transaction.atomic():
        order = Order.objects.create(email="ann@example.com", placed=time.time())
        enqueue(order.pk)
    return order.pk
