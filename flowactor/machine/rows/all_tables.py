"""The complete schema of an execution group."""

from typing import Final

from flowactor.machine.rows.schema import all_tables

TABLES: Final = all_tables()
