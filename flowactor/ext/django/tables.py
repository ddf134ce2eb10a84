"""The queries on the bookkeeping tables of one database. They bypass the project's routers.

The models are imported on first use, because Django imports this package before it can load models.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, TypeVar
from weakref import WeakSet

from asgiref.sync import sync_to_async
from attrs import frozen
from django.db import connections

from flowactor.ext import outbox

if TYPE_CHECKING:
    from django.db.models import QuerySet

    from flowactor.ext.django import models

R = TypeVar("R")

_MIGRATED: Final[WeakSet[object]] = WeakSet()
"""The connections on which the tables have been seen."""


@frozen
class Tables:
    """Implements ``outbox.Tables``, and the queries of ``start``."""

    alias: str

    @property
    def starts(self) -> "QuerySet[models.Start]":
        """The outbox."""
        from flowactor.ext.django import models

        return models.Start.objects.using(self.alias)

    @property
    def steps(self) -> "QuerySet[models.Step]":
        """The rows of ``once``."""
        from flowactor.ext.django import models

        return models.Step.objects.using(self.alias)

    def exist(self) -> bool:
        """False for a database that is never migrated, such as another system's database."""
        connection = connections[self.alias]
        table = self.starts.model._meta.db_table  # noqa: SLF001  # Django's public API
        if connection not in _MIGRATED and table in connection.introspection.table_names():
            _MIGRATED.add(connection)
        return connection in _MIGRATED

    async def use(self, function: Callable[[outbox.Tables], R], /) -> R:
        """See ``outbox.UseTables``. A round of the relay keeps one thread and one connection."""
        return await sync_to_async(function)(self)

    def add_start(self, row: outbox.Start) -> None:
        """Insert a row into the outbox."""
        self.starts.create(
            key=row.key,
            workflow_id=row.id,
            call=row.call,
            created=row.created,
            not_before=row.not_before,
            attempted=row.attempted,
        )

    def call_of(self, key: str) -> bytes | None:
        """Return the call in the outbox row with this key, if there is such a row."""
        row = self.starts.filter(key=key).first() if self.exist() else None
        return None if row is None else bytes(row.call)

    def due_starts(self, now: float, limit: int) -> list[outbox.Start]:
        """See ``outbox.Tables``."""
        if not self.exist():
            return []
        return [
            outbox.Start(
                row.key,
                row.workflow_id,
                bytes(row.call),
                row.created,
                row.not_before,
                row.attempted,
            )
            for row in self.starts.filter(due__lte=now).order_by("due", "created")[:limit]
        ]

    def mark_starts(self, keys: Sequence[str], now: float) -> None:
        """See ``outbox.Tables``."""
        self.starts.filter(key__in=keys, attempted=0).update(attempted=now)

    def settle_starts(self, started: Sequence[str], refused: Sequence[outbox.Refusal]) -> None:
        """See ``outbox.Tables``."""
        self.starts.filter(key__in=started).delete()
        for refusal in refused:
            self.starts.filter(key=refusal.key).update(
                error=refusal.error, due=refusal.due, attempted=refusal.attempted
            )

    def old_steps(self, before: float, limit: int) -> list[outbox.StepRow]:
        """See ``outbox.Tables``."""
        if not self.exist():
            return []
        old = self.steps.filter(at__lt=before).order_by("at")
        return [
            outbox.StepRow(*row)
            for row in old.values_list("key", "workflow_id", "run_id", "step")[:limit]
        ]

    def settle_steps(self, obsolete: Sequence[str], needed: Sequence[str], now: float) -> None:
        """See ``outbox.Tables``."""
        self.steps.filter(key__in=obsolete).delete()
        self.steps.filter(key__in=needed).update(at=now)
