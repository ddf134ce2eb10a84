"""Reads all tables of a PostgreSQL database, so that the crash test can compare their contents.

The queries return text, so that they work with every driver. Serial keys, and the foreign keys that
refer to them, are masked: a rolled-back insert still uses up a sequence value, so these ids can
differ after a crash even if the code is correct.
"""

import json
import re
from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final

from flowactor.testing.crashes.hosts import is_local
from flowactor.testing.crashes.observers import sql

# For each table: its name, its schema, its quoted full name, its masked columns as JSON, and
# whether this user can read all of its rows.
_TABLES: Final = """
    WITH serial AS (
        SELECT attrelid, attnum FROM pg_attribute
        LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
        WHERE attidentity <> '' OR starts_with(pg_get_expr(adbin, adrelid), 'nextval(')
    ), masked AS (
        SELECT * FROM serial
        UNION SELECT conrelid, conkey[1] FROM pg_constraint
        JOIN serial ON attrelid = confrelid AND attnum = confkey[1]
    )
    SELECT relname::text, nspname::text, quote_ident(nspname) || '.' || quote_ident(relname), (
        SELECT coalesce(json_agg(attname), '[]')::text
        FROM masked JOIN pg_attribute USING (attrelid, attnum) WHERE attrelid = class.oid
    ), (has_table_privilege(class.oid, 'SELECT') AND NOT row_security_active(class.oid))::text
    FROM pg_class class JOIN pg_namespace namespace ON namespace.oid = relnamespace
    WHERE relkind = 'r' AND nspname !~ '^(pg_|information_schema)'
        AND has_schema_privilege(namespace.oid, 'USAGE')
        AND has_table_privilege(class.oid, 'SELECT, INSERT, UPDATE, DELETE')
"""
_SEQUENCES: Final = """
    SELECT sequencename::text, start_value::text, last_value::text FROM pg_sequences
    WHERE last_value IS NOT NULL
"""
_GENERATED: Final = re.compile(r"(?=[a-f]*\d)[0-9a-f]{8}[0-9a-f_-]*")
"""Some tests create a schema with a random name."""


def identity(host: str, port: int | str, database: str) -> Hashable:
    """Equal for all drivers and addresses that reach the same local database."""
    return "" if is_local(host) else host, int(port), database


def read_tables(query: Callable[[str], Sequence[Sequence[str]]]) -> dict[str, Any]:
    """Return the rows of each table, or None for a table that cannot be read completely.

    The result also has an entry for each used sequence, with the range of its values so far.
    """
    # Each table is (0: name, 1: schema, 2: quoted name, 3: masked columns, 4: is readable).
    # One query reads all readable tables, and tags each row with its index in ``readable``.
    user_tables = [each for each in query(_TABLES) if not each[0].startswith(sql.OWN_TABLES)]
    readable = [each for each in user_tables if each[4] == "true"]
    selects = [
        f"SELECT {index}, row_to_json(t.*)::text FROM {quoted} t"  # noqa: S608
        for index, (_, _, quoted, *_) in enumerate(readable)
    ]
    names = [_name_of(*each) for each in readable]
    tables: dict[str, Any] = {_name_of(*each): None for each in user_tables} | {
        x: [] for x in names
    }
    masked_columns = [json.loads(each[3]) for each in readable]
    for index, text in query(" UNION ALL ".join(selects)) if selects else ():
        row = json.loads(text)
        masks = {name: sql.SERIAL for name in masked_columns[int(index)] if row[name] is not None}
        tables[names[int(index)]].append(row | masks)
    return tables | {x: range(int(first), int(last) + 1) for x, first, last in query(_SEQUENCES)}


def _name_of(table: str, schema: str, *_: str) -> str:
    return table if schema == "public" else f"{_GENERATED.sub('*', schema)}.{table}"
