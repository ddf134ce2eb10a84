"""The bookkeeping tables, and the relay's queries on them."""

from collections.abc import Sequence
from typing import Final

import attrs
import sqlalchemy as sql

from flowactor.ext import outbox

_PAYLOAD: Final = sql.LargeBinary(2**24)
"""The length matters only to MySQL, whose default is 64 KiB."""


@attrs.frozen
class Tables:
    """The queries of the relay. See ``outbox.Tables``."""

    connection: sql.Connection
    steps: sql.Table
    starts: sql.Table

    def due_starts(self, now: float, limit: int) -> list[outbox.Start]:
        """See ``outbox.Tables``."""
        columns = self.starts.c
        query = sql.select(*(columns[name] for name in attrs.fields_dict(outbox.Start)))
        query = query.where(columns.due <= now).order_by(columns.due, columns.created)
        return [outbox.Start(*row) for row in self.connection.execute(query.limit(limit))]

    def mark_starts(self, keys: Sequence[str], now: float) -> None:
        """See ``outbox.Tables``."""
        columns, update = self.starts.c, self.starts.update().values(attempted=now)
        self.connection.execute(update.where(columns.key.in_(keys), columns.attempted == 0))

    def settle_starts(self, started: Sequence[str], refused: Sequence[outbox.Refusal]) -> None:
        """See ``outbox.Tables``."""
        table = self.starts
        self.connection.execute(table.delete().where(table.c.key.in_(started)))
        for refusal in refused:
            update = table.update().values(
                error=refusal.error, due=refusal.due, attempted=refusal.attempted
            )
            self.connection.execute(update.where(table.c.key == refusal.key))

    def old_steps(self, before: float, limit: int) -> list[outbox.StepRow]:
        """See ``outbox.Tables``."""
        columns = self.steps.c
        query = sql.select(columns.key, columns.workflow_id, columns.run_id, columns.step)
        query = query.where(columns.at < before).order_by(columns.at)
        return [outbox.StepRow(*row) for row in self.connection.execute(query.limit(limit))]

    def settle_steps(self, obsolete: Sequence[str], needed: Sequence[str], now: float) -> None:
        """See ``outbox.Tables``."""
        table = self.steps
        self.connection.execute(table.delete().where(table.c.key.in_(obsolete)))
        self.connection.execute(table.update().where(table.c.key.in_(needed)).values(at=now))


def steps_table(metadata: sql.MetaData) -> sql.Table:
    """Define the table of ``once``."""
    return sql.Table(
        "flowactor_steps",
        metadata,
        sql.Column("key", sql.String(64), primary_key=True),
        sql.Column("workflow_id", sql.Text, nullable=False),
        sql.Column("run_id", sql.Text, nullable=False),
        sql.Column("step", sql.Text, nullable=False),
        sql.Column("result", _PAYLOAD),
        sql.Column("at", sql.Double, nullable=False, index=True),
        keep_existing=True,  # a sync and an async Database may share the metadata
    )


def starts_table(metadata: sql.MetaData) -> sql.Table:
    """Define the outbox of starts."""
    return sql.Table(
        "flowactor_starts",
        metadata,
        sql.Column("key", sql.String(32), primary_key=True),
        sql.Column("id", sql.Text, nullable=False),
        sql.Column("call", _PAYLOAD, nullable=False),
        sql.Column("created", sql.Double, nullable=False),
        sql.Column("not_before", sql.Double, nullable=False),
        sql.Column("attempted", sql.Double, nullable=False, default=0),
        sql.Column("due", sql.Double, nullable=False, default=0),
        sql.Column("error", sql.Text),
        sql.Index("ix_flowactor_starts_due", "due", "created"),
        keep_existing=True,
    )
