import threading

import flowactor as fa
from flowactor.ext.django import once
from flowactor.ext.django.framework import task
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


@task(takes_context=True)
def flaky(context, *, errors):
    """Each attempt fails with the next of ``errors``."""
    for kind in errors[context.attempt - 1 :][:1]:
        GO.wait({"hang": 60, "slow": 1.5}.get(kind, 0))
        raise {
            "later": fa.RetryAfter(0.01),
            "final": fa.NonRetryableError("never"),
            "group": ExceptionGroup("rows", [ValueError("row 1")]),
        }.get(kind, ValueError(kind))


def not_a_task():
    Entry.objects.create(case="called")
