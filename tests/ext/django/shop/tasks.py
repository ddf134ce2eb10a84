import threading

from django.tasks import task

import flowactor as fa
from flowactor.ext.django import once
from tests.ext.django.shop.models import Entry

GO = threading.Event()


@task
def write(case, *, suffix=""):
    return {"entry": Entry.objects.create(case=case + suffix).id, "pair": (1, 2)}


@task
async def count(alias, case):
    return await Entry.objects.using(alias).filter(case=case).acount()


@task
def fail():
    try:
        {}["ann"]
    except KeyError as error:
        raise ValueError("no such customer") from error


@task
def export(kind):
    if kind == "group":
        raise ExceptionGroup("rows", [ValueError("row 1"), ExceptionGroup("more", [KeyError(2)])])
    return {"small": "x", "large": "x" * 5_000_000, "name": "caf\udce9.txt"}[kind]


@task(queue_name="single")
def block():
    GO.wait(60)


@task(takes_context=True)
@once
def introspect(context):
    return [context.attempt, context.task_result.id, fa.current_context()]


def not_a_task():
    Entry.objects.create(case="called")
