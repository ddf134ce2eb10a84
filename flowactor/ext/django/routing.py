"""Finds the database whose transaction decides about a row, and its bookkeeping tables.

A transaction *decides* about a row of the outbox if the row is inserted in it, and so is delivered
only if it commits.
"""

from typing import Any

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
        tables_of(using)  # only to raise if it has no tables
        return using if is_in_transaction(using) else None
    databases = conf.load().databases
    # Databases with an outbox come first. The others are searched too, so that ``tables_of`` can
    # report a transaction that the row cannot join.
    for alias in (*databases, *connections):
        if is_in_transaction(alias) and not _is_bystander(alias, databases):
            return alias
    return None


def _is_bystander(alias: str, databases: tuple[str, ...]) -> bool:
    """True if the transaction on this database has no say about a row.

    ``ATOMIC_REQUESTS`` opens a transaction on a replica too, and it may still be open while the
    callbacks of ``on_commit`` run for the database that has decided.
    """
    if not databases or alias == databases[0]:
        return False
    connection = connections[alias]
    if _is_replica(connection):
        return True
    is_request_transaction = (
        connection.settings_dict["ATOMIC_REQUESTS"] and len(connection.atomic_blocks) == 1
    )
    return bool(
        is_request_transaction
        and alias not in databases
        and any(map(_has_just_committed, databases))
    )


def _is_replica(connection: Any) -> bool:
    """True if the database is a test mirror or is known to be read-only."""
    settings = connection.settings_dict
    if settings["TEST"]["MIRROR"]:
        return True
    if connection.vendor == "postgresql" and connection.connection is not None:
        reported = connection.connection.info.parameter_status  # this needs no query
        return "on" in map(reported, ("in_hot_standby", "default_transaction_read_only"))
    return connection.vendor == "sqlite" and "mode=ro" in str(settings["NAME"]).partition("?")[2]


def _has_just_committed(alias: str) -> bool:
    """True while Django calls the callbacks of ``on_commit``. It has no public flag for this."""
    connection = connections[alias]
    is_calling = getattr(connection, "run_commit_hooks_on_set_autocommit_on", False)
    return is_calling and connection.connection is not None


def is_in_transaction(alias: str) -> bool:
    """True inside ``atomic``, or if autocommit is off. This never opens a connection."""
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
            " let your routers migrate it (with django-tenants, list it in SHARED_APPS), and run"
            " 'manage.py migrate'"
        )
    raise ImproperlyConfigured(
        f"flowactor cannot take part in a transaction on the database {alias!r}, because it has"
        f" tables only in: {', '.join(databases)}. Add the database to FLOWACTOR['databases'], and"
        " let your routers migrate the app 'flowactor' there"
    )
