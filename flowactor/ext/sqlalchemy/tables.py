"""Declares the bookkeeping tables for SQLAlchemy, and reads and writes them for the relay."""

import operator
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import attrs
import sqlalchemy as sql
from sqlalchemy.dialects import mysql

import flowactor as fa
from flowactor.ext import databases, outbox
from flowactor.ext.outbox.keys import LINE_LENGTH
from flowactor.ext.outbox.tables import LINE, SMALL_BYTES, SMALL_PAYLOAD, TEXT_COLUMNS, UNINDEXED
from flowactor.ext.server_sessions import NO_SESSIONS, Sessions

_PAYLOAD: Final = sql.LargeBinary(2**24)
"""The length matters only to MySQL, whose default is 64 KiB."""
_COMPARISONS: Final[dict[str, Callable[[Any, Any], Any]]] = {
    "exact": operator.eq,
    "gt": operator.gt,
    "lt": operator.lt,
    "lte": operator.le,
    "like": lambda column, pattern: column.like(pattern),
    "in": lambda column, values: column.in_(values),
    "not in": lambda column, values: column.not_in(values),
}


@attrs.frozen
class Tables:
    """Implements ``outbox.Tables``."""

    _connection: sql.Connection
    _tables: Mapping[outbox.Table, sql.Table]
    sessions: Sessions = NO_SESSIONS

    @property
    def can_write_after_reading(self) -> bool:
        """See ``outbox.Tables``."""
        return self._connection.dialect.name != "sqlite"

    def begin_searching(self) -> None:
        """The transaction has begun already."""

    def has(self, table: outbox.Table) -> bool:
        """True if the table exists.

        Raises:
            ConfigurationError: it is "starts", without which the relay has nothing to deliver.
        """
        definition = self._tables[table]
        connection = self._connection
        schema = connection.schema_for_object(definition)
        exists = sql.inspect(connection).has_table(definition.name, schema)
        if table == "starts" and not exists:
            raise fa.ConfigurationError(
                f"the database has no table {definition.name}: create flowactor's tables with a"
                " migration. Alembic's --autogenerate finds them only if its env.py imports the"
                " module that calls Database(engine, Base.metadata)"
            )
        return exists

    def select(
        self,
        table: outbox.Table,
        columns: Sequence[str],
        *where: outbox.Condition,
        order: Sequence[str] = (),
        limit: int | None = None,
    ) -> Sequence[Sequence[Any]]:
        """Return these columns of the matching rows. A leading "-" in ``order`` descends."""
        sort_keys = [
            self._column(table, name[1:]).desc() if name[0] == "-" else self._column(table, name)
            for name in order
        ]
        chosen = (self._column(table, name) for name in columns)
        query = sql.select(*chosen).where(*self._where(table, where))
        return self._connection.execute(query.order_by(*sort_keys).limit(limit)).all()

    def count(self, table: outbox.Table, *where: outbox.Condition) -> int:
        """Count the rows that meet all conditions."""
        query = sql.select(sql.func.count()).select_from(self._tables[table])
        return self._connection.execute(query.where(*self._where(table, where))).scalar_one()

    def insert(self, table: outbox.Table, rows: Sequence[Mapping[str, Any]]) -> None:
        """Insert one or more rows."""
        self._connection.execute(self._tables[table].insert(), rows)

    def copy(
        self,
        source: outbox.Table,
        target: outbox.Table,
        columns: Mapping[str, str],
        *where: outbox.Condition,
        **values: Any,
    ) -> int:
        """Insert the matching rows of ``source`` into ``target``, and return their number."""
        definition = self._tables[target]
        copied = [self._column(source, name) for name in columns.values()]
        given = [sql.literal(value, definition.c[name].type) for name, value in values.items()]
        query = sql.select(*copied, *given).where(*self._where(source, where))
        statement = definition.insert().from_select([*columns, *values], query)
        # By default, SQLAlchemy keeps the number of rows only for UPDATE and DELETE.
        counted = statement.execution_options(preserve_rowcount=True)
        return self._connection.execute(counted).rowcount

    def update(self, table: outbox.Table, *where: outbox.Condition, **values: Any) -> int:
        """Set columns, and return the number of matching rows."""
        if "error" in values and self._connection.dialect.name in databases.MYSQL:
            # A table of version 0.4.0 may have a character set that would refuse the whole batch.
            values["error"] = values["error"].encode("ascii", "backslashreplace").decode()
        statement = self._tables[table].update().where(*self._where(table, where))
        return self._connection.execute(statement.values(values)).rowcount

    def delete(self, table: outbox.Table, keys: Sequence[str], *where: outbox.Condition) -> None:
        """Delete the rows that have these keys and meet all conditions."""
        definition = self._tables[table]
        statement = definition.delete().where(*self._where(table, where))
        if self._connection.dialect.name not in databases.MYSQL:
            self._connection.execute(statement.where(definition.c.key.in_(keys)))
        elif keys:
            # With several keys, MySQL may scan the table and wait for other transactions' rows.
            one = statement.where(definition.c.key == sql.bindparam("one"))
            self._connection.execute(one, [{"one": key} for key in keys])

    def _column(self, table: outbox.Table, name: str) -> Any:
        """The expression for a column, which may be a computed one."""
        by_name = self._tables[table].c
        if name == LINE:
            return sql.func.substr(by_name.key, 1, LINE_LENGTH, type_=sql.String)
        if name in (outbox.SIZE, SMALL_PAYLOAD):
            payload = by_name[outbox.PAYLOADS[table]]
            size = sql.func.length(payload)
            return size if name == outbox.SIZE else sql.case((size <= SMALL_BYTES, payload))
        if (plain := name.removeprefix(UNINDEXED)) == name:
            return by_name[name]
        if plain in TEXT_COLUMNS:
            return sql.func.substr(by_name[plain], 1, type_=sql.String)
        return by_name[plain] + 0

    def _where(self, table: outbox.Table, where: Sequence[outbox.Condition]) -> list[Any]:
        # MySQL's collations can equate different ids, so ids are compared as bytes. That bypasses
        # their index, so the plain comparison is added where it is safe.
        indexed = [
            _COMPARISONS[how](self._column(table, name), value)
            for name, how, value in where
            if self._is_binary(name) and databases.can_use_id_index(how, value)
        ]
        return indexed + [
            _COMPARISONS[how](self._compared(table, name), self._value(name, how, value))
            for name, how, value in where
        ]

    def _is_binary(self, name: str) -> bool:
        """True if this column must be compared as bytes."""
        is_id = name.removeprefix(UNINDEXED) in ("id", "workflow_id")
        return is_id and self._connection.dialect.name in databases.MYSQL

    def _compared(self, table: outbox.Table, name: str) -> Any:
        """The left side of a condition on the column ``name``."""
        column = self._column(table, name)
        if not self._is_binary(name):
            return column
        return sql.cast(sql.cast(column, mysql.CHAR(charset="utf8mb4")), sql.LargeBinary)

    def _value(self, name: str, how: str, value: Any) -> Any:
        """The right side of a condition, in the form that matches ``_compared``."""
        if isinstance(value, outbox.Subquery):
            query = sql.select(self._compared(value.table, value.column))
            if hint := databases.subquery_hint(self._connection.dialect.name, how):
                query = query.prefix_with(hint)
            return query.where(*self._where(value.table, value.where)).correlate(None)
        if not self._is_binary(name):
            return value
        return value.encode() if isinstance(value, str) else [each.encode() for each in value]


def force_index(_connection: object, _cursor: object, statement: str, values: Any, *_: Any) -> Any:
    """A listener for ``before_cursor_execute`` that makes MySQL's UPDATE use the index on ``key``.
    A scan would wait for the rows of other transactions.
    """
    return databases.with_forced_index(statement, "ix_flowactor_messages_key"), values


def define_tables(metadata: sql.MetaData) -> dict[outbox.Table, sql.Table]:
    """Add the tables to the metadata. ``outbox.tables`` describes their columns."""

    def table(name: str, *parts: Any, **options: Any) -> sql.Table:
        for dialect in databases.MYSQL:
            options |= {f"{dialect}_engine": "InnoDB", f"{dialect}_charset": "utf8mb4"}
        # A sync and an async Database may share the metadata.
        return sql.Table(f"flowactor_{name}", metadata, *parts, keep_existing=True, **options)

    def required(kind: Any, *names: str, **options: Any) -> list[sql.Column[Any]]:
        return [sql.Column(name, kind, nullable=False, **options) for name in names]

    def id_index(name: str) -> sql.Index:
        # MySQL indexes only a prefix of a text column. This length fits every row format.
        return sql.Index(f"ix_flowactor_{name}_id", "id", mysql_length=191, mariadb_length=191)

    number = sql.BigInteger().with_variant(sql.Integer, "sqlite")  # for SQLite's AUTOINCREMENT
    return {
        "steps": table(
            "steps",
            sql.Column("key", sql.String(64), primary_key=True),
            *required(sql.Text, "workflow_id", "run_id", "step"),
            sql.Column("result", _PAYLOAD),
            *required(sql.Double, "at", index=True),
        ),
        "starts": table(
            "starts",
            sql.Column("key", sql.String(32), primary_key=True),
            *required(sql.Text, "id"),
            *required(_PAYLOAD, "call"),
            *required(sql.Double, "created", "not_before"),
            *required(sql.Double, "attempted", "due", default=0),
            sql.Column("error", sql.Text),
            sql.Index("ix_flowactor_starts_due", "due", "created"),
            sql.Index("ix_flowactor_starts_created", "created", "key"),
            id_index("starts"),
        ),
        "messages": table(
            "messages",
            sql.Column("number", number, primary_key=True),
            *required(sql.String(32), "key"),
            *required(sql.Text, "id"),
            *required(_PAYLOAD, "message"),
            *required(sql.Double, "created"),
            *required(sql.Double, "attempted", "refused", "patience", "due", default=0),
            sql.Column("error", sql.Text),
            sql.Index("ix_flowactor_messages_key", "key", unique=True),
            sql.Index("ix_flowactor_messages_due", "due"),
            id_index("messages"),
            sqlite_autoincrement=True,  # otherwise the numbers of deleted rows are reused
        ),
        "journal": table(
            "journal",
            sql.Column("key", sql.String(32), primary_key=True),
            *required(sql.Text, "id"),
            *required(_PAYLOAD, "data"),
            *required(sql.String(64), "origin"),
            *required(sql.BigInteger, "number", "first", "last"),
            *required(sql.Double, "created", "not_before", "attempted", "at"),
            sql.Index("ix_flowactor_journal_last", "origin", "last"),
            sql.Index("ix_flowactor_journal_at", "at"),
        ),
        "lease": table(
            "lease",
            sql.Column("key", sql.Integer, primary_key=True, autoincrement=False),
            *required(sql.Text, "origin", "cluster", "usurped"),
            *required(sql.Double, "renewed"),
            *required(sql.BigInteger, "pruned"),
        ),
    }
