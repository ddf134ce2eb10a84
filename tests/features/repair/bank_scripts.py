"""Purchases that are scripts with several calls of ``fa.run``, and the person who executes them.

The script runs in a thread, with a real journal. Its calls use the test's cluster instead of a node
of their own, so that they are quick and the clock is virtual.
"""

import inspect
import re
from concurrent.futures import Future
from contextlib import nullcontext
from functools import partial
from queue import SimpleQueue
from threading import Event, Thread

import pytest
import trio

import flowactor as fa
from flowactor.script import _ScriptCall
from tests.features.repair.bank_orders import (
    APP,
    BANK,
    charge,
    charge_and_book,
    orders_of,
    payment,
    prepare,
    release,
    ship,
    void,
)
from tests.features.repair.retrying import execute_with_a_node


def unguarded(run, order, pay):
    run(pay, order)
    run(ship.run, order)


def voids_in_except(run, order, pay):
    try:
        run(pay, order)
    except Exception:
        run(void.run, order)
        raise
    run(ship.run, order)


def refunds_in_except(run, order, pay):
    run(pay, order)
    try:
        run(ship.run, order)
    except fa.WorkflowFailed:
        run(void.run, order)
        raise


def refunds_in_finally(run, order, pay):
    is_shipped = False
    try:
        unguarded(run, order, pay)
        is_shipped = True
    finally:
        if not is_shipped:
            run(void.run, order)


def refunds_after_except(run, order, pay):
    run(pay, order)
    try:
        return run(ship.run, order)
    except fa.WorkflowFailed as error:
        failure = error
    run(void.run, order)
    raise failure


def releases_in_finally(run, order, pay):
    try:
        unguarded(run, order, pay)
    finally:
        run(release.run, order)


def tries_twice(run, order, pay):
    try:
        run(pay, order)
    except fa.WorkflowFailed:
        run(pay, order)
    run(ship.run, order)


SCRIPT_GUARDS = {
    "none": unguarded,
    "except": voids_in_except,
    "refund": refunds_in_except,
    "refund in finally": refunds_in_finally,
    "later refund": refunds_after_except,
    "finally": releases_in_finally,
    "twice": tries_twice,
}
SCRIPT_PAYERS = {"step": charge.run, "checkpoint": charge_and_book.run, "workflow": payment}


def script(name, program, run):
    """Handle each order, and raise the first error at the end."""
    errors = []
    run(prepare.run, name)
    for order in orders_of(name, program):
        try:
            SCRIPT_GUARDS[program.guard](run, order, SCRIPT_PAYERS[program.payer])
        except fa.WorkflowFailed as error:
            errors.append(error)
    if errors:
        raise errors[0]


class Blocking:
    """Lets a thread use an async client, and the handles that it returns, like a sync client."""

    def __init__(self, target, requests):
        self._target, self._requests = target, requests

    def __getattr__(self, name):
        value = getattr(self._target, name)
        return partial(self._call, value) if callable(value) else value

    def __iter__(self):
        async def items():
            return [item async for item in self._target]

        return iter(self._call(items))

    def _call(self, method, *args, **keywords):
        result = method(*args, **keywords)
        if inspect.isawaitable(result):
            self._requests.put((result, answer := Future()))
            result = answer.result()
        has_methods = isinstance(result, fa.WorkflowHandle | fa.Selection | fa.ClusterVariable)
        return Blocking(result, self._requests) if has_methods else result


async def execute(client, folder, main, choice):
    """Execute ``main(run)``, and return its error. The event loop is blocked while the thread is
    working, or the virtual clock would run ahead.
    """
    requests, errors = SimpleQueue(), []

    def in_the_thread():
        try:
            errors.append(execute_with_a_node(folder, main, APP, FLOWACTOR_RETRY=choice))
        finally:
            requests.put(None)

    await client.variable("flowactor.run/current", str).set("")  # leave earlier purchases alone
    with pytest.MonkeyPatch.context() as patch:
        node = nullcontext((Blocking(client, requests), Event()))
        patch.setattr(_ScriptCall, "_node", lambda _: node)
        patch.setattr("os.fsync", lambda _: None)
        Thread(target=in_the_thread, daemon=True).start()
        for awaitable, answer in iter(requests.get, None):
            try:
                answer.set_result(await awaitable)
            except fa.FlowactorError as error:
                answer.set_exception(error)
    await trio.sleep(8)  # for requests that are still on their way to the bank
    return errors[0]


def answer_to(question, orders):
    """Look into the ledger. Returns None if neither answer is right."""
    refunded = {BANK.charges[key] for key in BANK.undone}
    is_undone = any(not BANK.paid(order) for order in refunded)
    if "may have undone" in question and len(orders) == 1:
        return "rerun" if is_undone else "reuse"
    if is_undone or "cannot retry" in question:  # starting over would repeat the other orders
        return None
    if "may have undone" in question or "about the end" in question:
        return "reuse"
    about = re.search(r"decision about (?:charge|payment)\w*\('(.*?)'", question)
    return "reuse" if about and BANK.paid(about[1]) else "rerun"
