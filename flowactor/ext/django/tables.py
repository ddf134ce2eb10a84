"""The statements on the bookkeeping tables of one database. They bypass the project's routers.

Django imports the package before it can load models, so this module imports them on first use.
"""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakKeyDictionary

from asgiref.sync import sync_to_async
from attrs import frozen
from django.apps import apps
from django.db import Error, connections, transaction
from django.db.models import BinaryField, F, Func
from django.db.models.functions import Length

from flowactor.ext import databases, outbox
from flowactor.ext.django import under_test
from flowactor.ext.django.schemas import at_home, raw_query, table_names
from flowactor.ext.outbox import waking

if TYPE_CHECKING:
    from django.db.models import QuerySet

R = TypeVar("R")

_MODELS: Final[dict[outbox.Table, str]] = {
    "steps": "Step",
    "starts": "Start",
    "messages": "Message",
    "journal": "Journal",
    "lease": "Lease",
}
_SEEN: Final[WeakKeyDictionary[object, list[str]]] = WeakKeyDictionary()
"""The tables that each connection has seen."""
_BYTES: Final = "CAST(CONVERT(%(expressions)s USING utf8mb4) AS BINARY)"


@frozen
class Tables:
    """Implements ``outbox.Tables``.

    Args:
        alias: the database.
        before_write: called before each statement that writes.
    """

    alias: str
    _before_write: Callable[[], None] = lambda: None

    @property
    def steps(self) -> "QuerySet[Any]":
        """The rows of ``once``. Query them inside ``at_home``."""
        return self._rows("steps")

    async def use(self, function: Callable[[outbox.Tables], R], /) -> R:
        """See ``outbox.UseTables``. A round of the relay keeps one thread and one connection."""
        return await sync_to_async(self._call)(function)

    def _call(self, function: Callable[[outbox.Tables], R]) -> R:
        """The transaction begins with the first write, so that polling never locks SQLite."""
        connection = connections[self.alias]
        is_mysql, is_in_test_case = connection.vendor == "mysql", connection.in_atomic_block

        def begin() -> None:
            if not connection.in_atomic_block:
                is_new = is_mysql and connection.get_autocommit()
                stack.enter_context(transaction.atomic(self.alias))
                if is_new:
                    raw_query(connection, databases.READ_COMMITTED)

        with ExitStack() as stack:
            self.check_server()
            if is_mysql:
                stack.enter_context(connection.execute_wrapper(_force_index))
                if not (is_in_test_case or connection.get_autocommit()):
                    connection.commit()
                    raw_query(connection, databases.READ_COMMITTED)
            result = function(Tables(self.alias, begin))
        if not (connection.in_atomic_block or connection.get_autocommit()):
            connection.commit()
        return result

    @asynccontextmanager
    async def listen(self) -> AsyncIterator[waking.Wait]:
        """See ``waking.Listen``. This uses the relay's own connection."""
        async with waking.hearing(await sync_to_async(self._subscribe)()) as wait:
            yield wait

    def _subscribe(self) -> Any:
        connection = connections[self.alias]
        if connection.vendor == "postgresql" and connection.get_autocommit():
            driver = connection.connection
            with suppress(Error), connection.wrap_database_errors, driver.cursor() as cursor:
                return driver if waking.subscribe(cursor, driver.info.backend_pid) else None
        return None

    def add(self, table: outbox.Table, row: Mapping[str, Any]) -> None:
        """Insert a start or a message, and wake the relay once the row is committed."""

        def wake() -> None:
            if vars(connection).pop("flowactor_has_rows", False):  # once for each transaction
                with suppress(Error):  # the relay also polls
                    raw_query(connection, waking.NOTIFY)

        self.insert(table, [row])
        connection = connections[self.alias]
        # Tests may count the callbacks, and without autocommit Django may never call them.
        if connection.vendor == "postgresql" and not under_test.is_testing():
            is_atomic = connection.in_atomic_block
            if connection.commit_on_exit if is_atomic else connection.get_autocommit():
                vars(connection)["flowactor_has_rows"] = True
                connection.on_commit(wake, robust=True)

    def check_server(self) -> None:
        """See ``databases.check_server``."""
        connection = connections[self.alias]
        databases.check_server(connection.vendor, repr(self.alias), partial(raw_query, connection))

    def has(self, table: outbox.Table) -> bool:
        """See ``outbox.Tables``. Some databases, such as another system's, are never migrated."""
        connection = connections[self.alias]
        name = self._rows(table).model._meta.db_table  # noqa: SLF001  # Django's public API
        if name not in _SEEN.get(connection, ()):
            _SEEN[connection] = table_names(self.alias)
        return name in _SEEN[connection]

    def select(
        self,
        table: outbox.Table,
        columns: Sequence[str],
        *where: outbox.Condition,
        order: Sequence[str] = (),
        limit: int | None = None,
    ) -> Sequence[Sequence[Any]]:
        """See ``outbox.Tables``."""
        rows = self._rows(table, where).order_by(*order)
        chosen = (
            Length(outbox.PAYLOADS[table]) if x == outbox.SIZE else _field(x) for x in columns
        )
        with at_home(self.alias):
            return list(rows.values_list(*chosen)[:limit])

    def count(self, table: outbox.Table, *where: outbox.Condition) -> int:
        """See ``outbox.Tables``."""
        with at_home(self.alias):
            return self._rows(table, where).count()

    def insert(self, table: outbox.Table, rows: Sequence[Mapping[str, Any]]) -> None:
        """See ``outbox.Tables``."""
        self._before_write()
        target = self._rows(table)
        fields = [{_field(name): value for name, value in row.items()} for row in rows]
        with at_home(self.alias):
            if len(fields) == 1:  # unlike bulk_create, this needs no transaction of its own
                target.create(**fields[0])
            else:
                target.bulk_create(target.model(**each) for each in fields)

    def update(self, table: outbox.Table, *where: outbox.Condition, **values: Any) -> int:
        """See ``outbox.Tables``."""
        self._before_write()
        with at_home(self.alias):
            return self._rows(table, where).update(**values)

    def delete(self, table: outbox.Table, keys: Sequence[str], *where: outbox.Condition) -> None:
        """See ``outbox.Tables``."""
        self._before_write()
        is_mysql = connections[self.alias].vendor == "mysql"
        with at_home(self.alias):
            for some in [[key] for key in keys] if is_mysql else [keys]:
                self._rows(table, where).filter(key__in=some).delete()

    def commit_durably(self) -> None:
        """See ``outbox.Tables``."""
        self._before_write()
        if (connection := connections[self.alias]).vendor == "postgresql":
            raw_query(connection, databases.COMMIT_DURABLY)

    def _rows(self, table: outbox.Table, where: Sequence[outbox.Condition] = ()) -> "QuerySet[Any]":
        model = apps.get_model("flowactor", _MODELS[table])
        rows: QuerySet[Any] = model.objects.using(self.alias)
        for column, how, given in where:
            value, field = given, _field(column)
            compared: Any = field
            if field == "workflow_id" and connections[self.alias].vendor == "mysql":
                compared = Func(F(field), template=_BYTES, output_field=BinaryField())
                rows, field = rows.alias(exact_id=compared), "exact_id"
                if not isinstance(given, outbox.Subquery):
                    value = (
                        given.encode() if isinstance(given, str) else [x.encode() for x in given]
                    )
            if isinstance(given, outbox.Subquery):
                value = self._rows(given.table, given.where).values_list(compared)
            lookup = {f"{field}__{how.removeprefix('not ')}": value}
            rows = rows.exclude(**lookup) if how == "not in" else rows.filter(**lookup)
        return rows


def _force_index(execute: Callable[..., Any], statement: str, *rest: object) -> Any:
    return execute(databases.with_forced_index(statement, "`key`"), *rest)


def _field(column: str) -> str:
    return "workflow_id" if column == "id" else column
