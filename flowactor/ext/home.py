"""Finds the home of flowactor's tables among the schemas of a PostgreSQL database.

An application with tenants changes the ``search_path`` of its connections, and each tenant's schema
may have a copy of the tables that no relay reads. So every query names the home explicitly. It is
the schema in which a new connection finds the tables, before anybody has selected a tenant.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from typing import Final, TypeVar

R = TypeVar("R")

ALL_SCHEMAS: Final = """
    SELECT DISTINCT n.nspname FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE c.relname = '{table}'
"""
"""The schemas that have a table of this name."""
VISIBLE_SCHEMA: Final = f"{ALL_SCHEMAS} AND pg_catalog.pg_table_is_visible(c.oid)"
"""The schema in which this connection finds the table, if there is one."""


def without_tenant(function: Callable[[], R]) -> R:
    """Call a function where no thread-local or context variable names a tenant, and wait for it."""
    with ThreadPoolExecutor(1, "flowactor-home") as pool:
        return pool.submit(Context().run, function).result()
