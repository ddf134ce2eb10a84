"""What a piece of work can leave behind, and how the next one would notice."""

import asyncio
import decimal
from contextvars import ContextVar
from decimal import Decimal
from pathlib import Path

from django.db import connection

IN_MEMORY = ("variable", "decimal")
IN_THE_SESSION = ("schema", "transaction")
COROUTINE = "coroutine"

tenant = ContextVar("tenant", default="nobody")
RUNNING = Path("a coroutine is running")


def in_memory(trace=""):
    """Return what the caller finds, and then leave a trace."""
    found = {
        "tenant": tenant.get(),
        "tax": str((Decimal("10.50") * Decimal("0.05")).quantize(Decimal("0.01"))),
        "third": str((Decimal(1) / 3).quantize(Decimal("0.01"))),
    }
    if trace == "variable":
        tenant.set("acme")
    elif trace == "decimal":
        decimal.getcontext().rounding = decimal.ROUND_DOWN
    return found


def in_the_session(trace=""):
    """Like ``in_memory``, for the caller's database connection."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_schema(), txid_current_if_assigned() IS NOT NULL")
        schema, is_in_transaction = cursor.fetchone()
        if trace == "schema":
            cursor.execute("SET search_path TO pg_catalog")
        elif trace == "transaction":
            cursor.execute("BEGIN; SELECT txid_current()")
    return {"schema": schema, "in a transaction": is_in_transaction, "beside": RUNNING.exists()}


def mark_running(is_running):
    (RUNNING.touch if is_running else RUNNING.unlink)()


async def run_until_cancelled(cleanup_seconds):
    mark_running(True)
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(cleanup_seconds)
        mark_running(False)


async def in_the_loop(trace):
    """Fail while another coroutine is running, which takes a while to clean up."""

    async def fail():
        raise ConnectionError(COROUTINE)

    if trace == COROUTINE:
        await asyncio.gather(run_until_cancelled(cleanup_seconds=0.1), fail())
