import asyncio
import functools
import threading
from dataclasses import dataclass
from decimal import Decimal

from asgiref.sync import sync_to_async
from django.db import connections, transaction

import flowactor as fa
from flowactor.ext.django import make_app, once, start
from tests.ext.django.shop.models import Entry

QUICKLY = fa.RetryPolicy(initial_interval=0.01, maximum_attempts=4)
OPENED = []
"""The connections of Django that steps have used, with their drivers' connections."""
BOTH = threading.Barrier(2, timeout=30)


@dataclass
class Receipt:
    entry: int
    amount: Decimal


def book(alias: str, case: str) -> Receipt:
    """The first attempt fails before its commit, and the second one after it."""
    entry = Entry.objects.using(alias).create(case=case)
    start(fa.call(echo.run, case), id=f"after-{case}-{fa.step_info().attempt}")
    if fa.step_info().attempt == 1:
        raise ConnectionError("before the commit")
    return Receipt(entry.id, Decimal("4.50"))


def give_up(alias: str, case: str) -> None:
    Entry.objects.using(alias).create(case=case)
    transaction.set_rollback(True, using=alias)


def failing_after_the_commit(function):
    @functools.wraps(function)
    def step(*args):
        result = function(*args)
        if fa.step_info().attempt == 2:
            raise ConnectionError("after the commit")
        return result

    return step


def per_database(function):
    return {
        alias: fa.step(name=f"{function.__name__}_{alias}", retry=QUICKLY)(
            failing_after_the_commit(once(using=alias)(function))
        )
        for alias in ("default", "mysql", "postgres")
    }


BOOK, GIVE_UP = per_database(book), per_database(give_up)


@fa.step
def echo(text: str) -> list[str]:
    return [text, *fa.current_context().values()]


@fa.step(retry=QUICKLY)
def query(alias: str) -> bool:
    """Returns whether the step has inherited a connection."""
    was_open = connections[alias].connection is not None
    Entry.objects.using(alias).count()
    OPENED.append(connections[alias])
    return was_open


@fa.step(retry=QUICKLY)
async def query_async(alias: str, ending: str) -> bool:
    """Two of these must run at once. They meet while each occupies its thread for the ORM."""
    was_open = await sync_to_async(query.function)(alias)
    await Entry.objects.using(alias).acount()
    await sync_to_async(BOTH.wait)()
    if ending == "hang":
        await asyncio.Event().wait()
    return was_open


app = make_app([*BOOK.values(), *GIVE_UP.values(), echo, query, query_async])
