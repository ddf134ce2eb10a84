"""Runs ``behaviors`` on flowactor and on django-tasks-db, and prints the outcomes as JSON."""

import json
import logging
import sys
import time
from collections import defaultdict
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction
from django.test import override_settings
from django.utils import timezone

import flowactor as fa

FOLDER = Path(sys.argv[1])
BACKENDS = {"default": "flowactor.ext.django.Backend", "peer": "django_tasks_db.DatabaseBackend"}
SIGNALS = ("task_enqueued", "task_started", "task_finished")


def set_up():
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(FOLDER / "site.db")}
    settings.configure(
        INSTALLED_APPS=["flowactor.ext.django", "django_tasks_db"],
        DATABASES={"default": database | {"OPTIONS": {"timeout": 30}}},
        TASKS={x: {"BACKEND": path, "QUEUES": ["default", "red"]} for x, path in BACKENDS.items()},
        ROOT_URLCONF="behaviors",
        FORCE_SCRIPT_NAME="/shop",
        LANGUAGE_CODE="de",
        TIME_ZONE="Europe/Berlin",
    )
    django.setup()
    logging.disable()
    call_command("migrate", verbosity=0)


def listen(signals):
    """Return the statuses with which each task's signals are sent, by the id of its result."""
    heard = defaultdict(list)

    def note(task_result, **_):
        heard[task_result.id].append(task_result.status)

    for name in SIGNALS:
        getattr(signals, name).connect(note, weak=False)
    return heard


def enqueue(task, args, kwargs):
    try:
        with transaction.atomic():
            return task.enqueue(*args, **kwargs)
    except Exception as error:  # noqa: BLE001  # the refusal is the outcome
        return error


def outcome_of(result, heard):
    if isinstance(result, Exception):
        return {"refused": type(result).__name__}
    is_due = result.task.run_after is None or result.task.run_after < timezone.now()
    deadline = time.monotonic() + 30
    result.refresh()
    while is_due and not result.is_finished and time.monotonic() < deadline:
        time.sleep(0.02)
        result.refresh()
    return {
        "status": result.status,
        "arguments": [result.args, result.kwargs],
        "value": result.return_value if result.status == "SUCCESSFUL" else None,
        "errors": [(x.exception_class_path, x.traceback.splitlines()[-1]) for x in result.errors],
        "attempts": result.attempts,
        "times": [bool(result.started_at), bool(result.finished_at)],
        "signals": heard[result.id],
    }


def main():
    set_up()
    import behaviors
    import django_tasks.signals

    from flowactor.ext.django import framework, make_app

    # On Django 6, these are different signals, and flowactor sends both.
    heard = {"default": listen(django_tasks.signals), "peer": listen(framework.signals)}
    results = {
        (alias, name): enqueue(task.using(backend=alias), args, kwargs)
        for alias in BACKENDS
        for name, task, args, kwargs in behaviors.calls()
    }
    worker = ["--backend=peer", "--queue-name=*", "--batch", "--interval=0", "--no-startup-delay"]
    call_command("db_worker", *worker, verbosity=0)
    config = fa.NodeConfig(data=FOLDER / "node", listen="127.0.0.1:0", bootstrap=True)
    outcomes = defaultdict(dict)
    with (
        fa.sync.Node(make_app(), config) as node,
        override_settings(FLOWACTOR={"connect": node.address}),
    ):
        node.client.execute("django_outbox")
        for (alias, name), result in results.items():
            outcomes[alias][name] = outcome_of(result, heard[alias])
        outcomes["refused rows"] = sum(each.refused for each in node.client.status().outboxes)
    json.dump(outcomes, sys.stdout)


if __name__ == "__main__":
    main()
