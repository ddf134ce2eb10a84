"""Lets the tables hold any workflow id on MySQL and MariaDB, whatever the database's default is."""

from typing import Any

from django.db import migrations

_NARROW = """
    SELECT DISTINCT table_name FROM information_schema.columns WHERE table_schema = DATABASE()
    AND character_set_name <> 'utf8mb4' AND table_name IN (
        'flowactor_step', 'flowactor_start', 'flowactor_message', 'flowactor_journal'
    )
"""


def _convert(_apps: Any, editor: Any) -> None:
    if editor.connection.vendor == "mysql":
        with editor.connection.cursor() as cursor:
            cursor.execute(_NARROW)
            for (table,) in cursor.fetchall():
                cursor.execute(f"ALTER TABLE {table} CONVERT TO CHARACTER SET utf8mb4")


class Migration(migrations.Migration):
    dependencies = (("flowactor", "0002_messages_journal_lease"),)

    operations = (migrations.RunPython(_convert, migrations.RunPython.noop, atomic=False),)
