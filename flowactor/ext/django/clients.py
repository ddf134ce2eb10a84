"""The project's clients of the cluster in its settings.

``enqueue`` returns before its task has reached the cluster, so the handles of ``get_client()`` wait
for a task that is still in the outbox. Under Django's tests, the clients refuse to change the
project's real cluster.
"""

import functools
import re
import warnings
from collections.abc import Callable
from contextlib import suppress
from inspect import currentframe
from itertools import takewhile
from traceback import walk_stack
from types import FrameType
from typing import Final, TypeVar

from attrs import evolve
from django.core.exceptions import ImproperlyConfigured
from django.db import Error, connections

import flowactor as fa
from flowactor.ext import home, outbox, system
from flowactor.ext.django import conf, routing, under_test
from flowactor.ext.django.tables import Tables
from flowactor.ext.outbox.tables import IS_WAITING, NEVER, load
from flowactor.extending import (
    is_sealed,
    on_change,
    reaches_outside,
    shared_client,
    wait_for_starts,
)

R = TypeVar("R")

_TASK_IDS: Final = re.compile(r"fff[ef][0-9a-f]{28}")
"""The id of an enqueued task is the key of its row, which begins like this for every queue."""
_HOLD_SECONDS: Final = 60
"""If a task is taken from the outbox and its cancellation then fails, it runs after this delay."""
_HELD: Final = "A client has begun to cancel this task, so you can delete this row"


def get_client() -> "fa.sync.Client":
    """Return a blocking client for the cluster in the settings. All threads share it, and it
    connects on its first request. Do not close it. A request fails after the option ``timeout``.

    Its requests do not wait for your transaction, so it issues a ``RuntimeWarning`` if it changes
    something inside one. Use ``start`` and ``send`` there. The handle of a task waits until the
    task has left the outbox.

    Inside ``testing.local_node``, it is the client of the test's node. In other tests, it raises
    ``ImproperlyConfigured`` instead of changing the project's real cluster.
    """
    # ``NODES`` holds the node of ``testing.local_node`` while that runs, and is otherwise empty.
    if under_test.NODES and (client := under_test.NODES[-1].client):
        on_change(client, _warn_in_transaction)
        return client
    config = conf.load()
    seconds = outbox.seconds_of("timeout", config.timeout)
    return _project_client(config.connect, config.tls, config.token, seconds)


def client_for_starts(seconds: float) -> "fa.sync.Client":
    """Return the client for direct starts, which gives up after ``seconds``. Raises in a test that
    would reach the real cluster.
    """
    config = conf.load()
    _refuse_in_tests(config.connect)
    return shared_client(config.connect, config.tls, config.token, seconds)


@functools.cache
def _project_client(
    addresses: str, tls: str | None, token: str, seconds: float
) -> "fa.sync.Client":
    def check_change() -> None:
        _refuse_in_tests(addresses)
        _warn_in_transaction()

    client = fa.sync.connect(
        addresses, tls=tls, token=token, connect_timeout=min(seconds, 5), request_timeout=seconds
    )
    on_change(client, check_change)
    wait_for_starts(client, _TASK_IDS, _where_task_waits, functools.partial(_hold_task, client))
    return client


# -- changes ---------------------------------------------------------------------------------------


def _refuse_in_tests(addresses: str) -> None:
    """Keep a test from changing the real cluster, whose nodes use the real database."""
    if under_test.is_testing() and reaches_outside(addresses, conf.real_addresses()):
        raise ImproperlyConfigured(
            f"a test must not change the project's real cluster at {addresses}, whose nodes would"
            " do the test's work on your real database. Nothing was sent. Run this code inside"
            " 'with local_node():' from flowactor.ext.django.testing. If the test starts a node in"
            " another process, give that node another address, and set the option 'connect' with"
            " override_settings"
        )


def _warn_in_transaction() -> None:
    """Warn if a transaction is open, other than the one that wraps a Django ``TestCase``."""
    for connection in connections.all(initialized_only=True):
        blocks = [x for x in connection.atomic_blocks if not getattr(x, "_from_testcase", False)]
        if blocks or not connection.settings_dict["AUTOCOMMIT"]:
            # Skip flowactor's frames, so that the warning points to the user's line.
            callers = takewhile(_is_our_frame, (frame for frame, _ in walk_stack(currentframe())))
            warnings.warn(
                f"get_client() is changing something inside a transaction on {connection.alias!r}."
                " The change takes effect even if the transaction is rolled back, and may arrive"
                " before a run that the transaction starts. Use start(...) or"
                " send(fa.Message.signal(...)) from flowactor.ext.django instead",
                RuntimeWarning,
                stacklevel=len(list(callers)) + 1,
            )
            return


def _is_our_frame(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith("flowactor.")


# -- tasks in the outbox ---------------------------------------------------------------------------


def _where_task_waits(task_id: str) -> str | None:
    """Describe a task's row in the outbox. Returns None if there is no row worth waiting for."""

    def describe(tables: Tables) -> str | None:
        has_key: outbox.Condition = ("key", "exact", task_id)
        for (error,) in tables.select("starts", ["error"], has_key, IS_WAITING):
            detail = error or "'flowactor status' shows whether the outbox is being delivered"
            return f"it is still in the outbox of the database {tables.alias!r}: {detail}"
        return None

    return _search_outboxes(describe)


def _hold_task(client: "fa.sync.Client", task_id: str) -> None:
    """Replace a task's row by a delayed run, unless the relay has begun to deliver the row.

    The row is first marked as given up, which even a relay that has already read it respects. So
    only one side delivers it, and the caller may delete the run afterwards.
    """

    def hold(tables: Tables) -> None:
        has_key: outbox.Condition = ("key", "exact", task_id)
        is_untouched: list[outbox.Condition] = [has_key, IS_WAITING, ("attempted", "exact", 0)]
        rows = load(tables, "starts", outbox.Start, *is_untouched)
        if rows and is_sealed(rows[0].call):  # after a restore; only a node can read it
            return
        if not (rows and tables.update("starts", *is_untouched, due=NEVER, error=_HELD)):
            return
        not_before = max(rows[0].not_before, system.now() + _HOLD_SECONDS)
        try:
            evolve(rows[0], not_before=not_before).send(client)
        except fa.FlowactorError:
            tables.update("starts", has_key, due=0, error="")
            raise
        tables.delete("starts", [task_id])

    _search_outboxes(hold)


def _search_outboxes(function: Callable[[Tables], R | None]) -> R | None:
    """Call a function with the tables of each database, and return its first true result.

    It runs in a temporary thread, so it sees only committed rows, and works for async callers. A
    handle that waited for a row of its caller's transaction would keep that from committing.
    """

    def search() -> R | None:
        try:
            for alias in aliases:
                with suppress(Error, ImproperlyConfigured):  # ``enqueue`` needs no working outbox
                    connections[alias].set_autocommit(True)
                    if found := function(Tables(alias)):
                        return found
            return None
        finally:
            connections.close_all()  # this thread ends

    if under_test.is_testing():  # a test decides when its rows are delivered
        return None
    # On SQLite, nobody else can change the outbox while the caller's transaction holds its lock.
    aliases = [
        alias
        for alias in conf.load().databases
        if not (connections[alias].vendor == "sqlite" and routing.is_in_transaction(alias))
    ]
    return home.without_tenant(search)
