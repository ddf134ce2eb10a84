"""Finds the database whose transaction decides about a row, and its bookkeeping tables."""

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from flowactor.ext.django import conf
from flowactor.ext.django.tables import Tables


def deciding_alias(using: str | None) -> str | None:
    """Return the database whose open transaction decides, or None if there is no such transaction.

    Raises:
        ImproperlyConfigured: ``using`` names a database without flowactor's tables.
    """
    if using is not None:
        tables_of(using)
    candidates = (*conf.load().databases, *connections) if using is None else (using,)
    return next(filter(_is_in_transaction, candidates), None)


def _is_in_transaction(alias: str) -> bool:
    connection = connections[alias]
    if connection.connection is None and not connection.in_atomic_block:
        return not connection.settings_dict["AUTOCOMMIT"]
    return connection.in_atomic_block or not connection.autocommit


def tables_of(alias: str) -> Tables:
    """Return flowactor's tables in a database.

    Raises:
        ImproperlyConfigured: the database has no such tables.
    """
    databases = conf.load().databases
    if alias in databases:
        return Tables(alias)
    if not databases:
        raise ImproperlyConfigured(
            f"transactions with flowactor need its tables: add {conf.PACKAGE!r} to INSTALLED_APPS,"
            " and run 'manage.py migrate'"
        )
    raise ImproperlyConfigured(
        f"flowactor cannot take part in a transaction on the database {alias!r}, because it has"
        f" tables only in: {', '.join(databases)}. Add the database to FLOWACTOR['databases'], and"
        " let your routers migrate the app 'flowactor' there"
    )
