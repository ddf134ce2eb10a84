"""The same tasks for every framework. ``choices.json`` says which one declares them."""

import asyncio
import json
import multiprocessing
import time
from pathlib import Path

from notes import note

import flowactor as fa

CHOICES = json.loads(Path("choices.json").read_text())

if CHOICES["backend"]:
    from flowactor.ext.django.framework import task
else:
    app = fa.App()

    def task(function):
        """Give the task the options that Django's settings would."""
        options = CHOICES["tasks"].get(f"portable.{function.__name__}", {})
        if function.__name__.startswith("retried_"):
            options |= {"retry": fa.RetryPolicy(initial_interval=0.1, maximum_attempts=3)}
        return app.task(**options)(function)


@task
def collect(*args, **kwargs):
    return [list(args), kwargs]


@task
async def sleep():
    await asyncio.sleep(0)
    return "rested"


@task
def fail():
    raise KeyError("customer")


@task
def retried_in_vain():
    raise KeyError("customer")


@task
def ask_for_a_retry():
    if fa.step_info().attempt == 1:
        raise fa.RetryAfter(0.1)


@task
async def time_out():
    await asyncio.sleep(60)


@task
def expire():
    note("too_late 1")


@task
def enqueue_in_process():
    collect.enqueue("from a process")
    return multiprocessing.current_process().name != "MainProcess"


@task
def hold(number):
    note(f"held {number}")
    while not Path("held.go").exists():
        time.sleep(0.05)
