"""Adds the indexes that find a row's predecessors in a backlog. The outbox also works without them.

The models do not declare them, because MySQL can index only a prefix of a text column, which
Django cannot express.
"""

from collections.abc import Iterator
from typing import Any

from django.db import migrations

_INDEXES = (
    ("flowactor_start_id", "flowactor_start", ["workflow_id"]),
    ("flowactor_start_created", "flowactor_start", ["created", "key"]),
    ("flowactor_message_id", "flowactor_message", ["workflow_id"]),
)


def _indexes(connection: Any, *, existing: bool) -> Iterator[tuple[str, str, list[str]]]:
    """The existing or the missing indexes. An interrupted migration may have created some."""
    if connection.vendor not in ("postgresql", "mysql", "sqlite"):
        return
    for name, table, columns in _INDEXES:
        if table in connection.introspection.table_names():  # a router may have left it out
            with connection.cursor() as cursor:
                found = connection.introspection.get_constraints(cursor, table)
            if (name in found) == existing:
                yield name, table, columns


def _create(_apps: Any, editor: Any) -> None:
    # 191 characters of four bytes fit into 767 bytes, the key limit of InnoDB's older row formats.
    prefixes = {"workflow_id": "(191)"} if editor.connection.vendor == "mysql" else {}
    for name, table, columns in _indexes(editor.connection, existing=False):
        listed = ", ".join(editor.quote_name(each) + prefixes.get(each, "") for each in columns)
        editor.execute(f"CREATE INDEX {name} ON {table} ({listed})")


def _drop(_apps: Any, editor: Any) -> None:
    for name, table, _ in _indexes(editor.connection, existing=True):
        editor.execute(editor.sql_delete_index % {"name": name, "table": table})


class Migration(migrations.Migration):
    atomic = False  # locking both tables at once could deadlock with a running application

    dependencies = (("flowactor", "0003_unicode_on_mysql"),)

    operations = (migrations.RunPython(_create, _drop),)
