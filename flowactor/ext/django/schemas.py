"""Leads queries to flowactor's own tables, whichever tenant is selected. See ``ext.home``.

With django-tenants, each tenant has a PostgreSQL schema, and a request selects one through the
``search_path``. On MySQL, a request selects a tenant's database with ``USE``. Nodes look for
flowactor's tables in the home schema or database, so every query must use it too.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from flowactor.ext import home

_HOMES: Final[dict[tuple[str, ...], str]] = {}
"""The schemas that have been found, by the alias and the address of the database."""
_TABLES: Final = {
    "postgresql": "SELECT tablename FROM pg_catalog.pg_tables WHERE schemaname = %s",
    "mysql": "SELECT table_name FROM information_schema.tables WHERE table_schema = %s",
}
_TABLE_NAME: Final = re.compile(r'\b(FROM|INTO|UPDATE) (?=["`]flowactor_\w+["`])')
_SELECTED_DATABASE: Final = "SELECT DATABASE()"


@contextmanager
def at_home(alias: str) -> Iterator[None]:
    """Add the schema to flowactor's tables in the queries of this block. A model cannot name a
    schema, and django-tenants would undo a change of the ``search_path`` before each query.

    Raises:
        ImproperlyConfigured: only the schemas of tenants have the tables.
    """
    connection = connections[alias]
    if not (prefix := home_prefix(connection)):
        yield
        return

    def qualify(execute: Callable[..., Any], sql: str, *rest: object) -> Any:
        return execute(_TABLE_NAME.sub(lambda found: found[0] + prefix, sql), *rest)

    with connection.execute_wrapper(qualify):
        yield


def home_prefix(connection: Any) -> str:
    """Return ``"schema".`` to put before a table's name, or "". Raises like ``at_home``."""
    schema = _home_of(connection)
    if schema is None:
        return ""
    # A single "%" would be taken for a parameter's placeholder.
    quote = "`" if connection.vendor == "mysql" else '"'
    escaped = schema.replace(quote, 2 * quote).replace("%", "%%")
    return f"{quote}{escaped}{quote}."


def table_names(alias: str) -> list[str]:
    """Return the tables in the schema that holds flowactor's tables. Raises like ``at_home``."""
    connection = connections[alias]
    if connection.vendor not in _TABLES:
        return connection.introspection.table_names()
    schema = _home_of(connection)
    return [] if schema is None else _query(connection, _TABLES[connection.vendor], [schema])


def _home_of(connection: Any) -> str | None:
    """The schema of flowactor's tables. None if there are none, or the server has no schemas."""
    if connection.vendor not in _TABLES:
        return None
    table = "flowactor_start"
    settings = connection.settings_dict
    key = (connection.alias, *(str(settings[name]) for name in ("HOST", "PORT", "NAME")))
    if key not in _HOMES and connection.vendor == "mysql":
        _HOMES[key] = _first_database(connection)
    if key not in _HOMES:
        schemas = _query(connection, home.ALL_SCHEMAS.format(table=table))
        if not schemas:
            return None
        _HOMES[key] = "public" if schemas == ["public"] else _visible_schema(connection, table)
    return _HOMES[key]


def _first_database(connection: Any) -> str:
    """Return the database that a new connection to MySQL selects when there is no tenant. An option
    file or ``init_command`` may choose another one than ``NAME``.
    """

    def ask() -> list[str]:
        with outside_the_pool(connection) as fresh:
            return _query(fresh, _SELECTED_DATABASE)

    name: str = connection.settings_dict["NAME"]
    if _query(connection, _SELECTED_DATABASE) == [name]:
        return name
    return home.without_tenant(ask)[0]


def _visible_schema(connection: Any, table: str) -> str:
    """Return the schema in which a new connection finds the table when no tenant is selected.

    The connection bypasses Django's pool, which may be exhausted. ``without_tenant`` runs ``ask``
    in another thread, so the caller's connection is not replaced.
    """

    def ask() -> list[str]:
        # Opening a cursor is when django-tenants sets the search path.
        with outside_the_pool(connection) as fresh, fresh.cursor():
            return _query(fresh, home.VISIBLE_SCHEMA.format(table=table))

    if found := home.without_tenant(ask):
        return found[0]
    raise ImproperlyConfigured(
        f"a new connection to the database {connection.alias!r} does not find the table {table},"
        " because only other schemas have it, so nodes would not find it either. Migrate the app"
        " 'flowactor' in the default schema. With django-tenants, list it in SHARED_APPS"
    )


@contextmanager
def outside_the_pool(connection: Any) -> Iterator[Any]:
    """Give this thread a new connection to the same database, and close it after the block."""
    options = dict(connection.settings_dict["OPTIONS"])
    options.pop("pool", None)
    settings = {**connection.settings_dict, "OPTIONS": options}
    fresh = connections[connection.alias] = type(connection)(settings, connection.alias)
    try:
        yield fresh
    finally:
        fresh.close()


def _query(connection: Any, sql: str, parameters: list[str] | None = None) -> list[str]:
    return [name for (name,) in raw_query(connection, sql, parameters)]


def raw_query(connection: Any, sql: str, parameters: list[str] | None = None) -> list[Any]:
    """Execute a statement and return its rows. This bypasses django-tenants, and Django's log of
    queries, where it would upset ``assertNumQueries``.
    """
    connection.ensure_connection()
    with connection.wrap_database_errors, connection.connection.cursor() as cursor:
        cursor.execute(sql, parameters)
        return list(cursor.fetchall()) if cursor.description else []
