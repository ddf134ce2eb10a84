"""Runs the tasks of lazily imported modules, and then one whose module was imported early."""

from importlib import import_module

from flowactor.ext.django import get_client


def result_of(module, name, *arguments):
    enqueued = getattr(import_module(module), name).enqueue(*arguments)
    return get_client().get_handle(enqueued.id).result()


def thirds():
    """Yield the amounts that the tasks compute in each place."""
    for place in ("here", "in_a_process", "on_a_worker"):
        late = [result_of(name, f"share_{place}") for name in ("invoices", "invoices", "refunds")]
        yield [*late, result_of("work", f"task_plain_{place}", "")["third"]]
