"""Encrypts the rows that a relay leaves in the database, with the keys of its node.

The application writes plain rows, because it has no keys. A row is encrypted when it moves to the
journal, and when the cluster refuses it. After a restore, it returns to the outbox encrypted, so
the relay opens each row that it reads.

The exception is a refused Django task that is still being retried. Its id is the key of its row, by
which a web server reads it to show the task's status.
"""

from collections.abc import Collection
from contextlib import suppress
from typing import Final, TypeVar

from attrs import Factory, evolve, frozen

import flowactor as fa
from flowactor.errors import MalformedDataError
from flowactor.ext.outbox.rows import Message, Row, Start
from flowactor.ext.outbox.tables import NEVER, PAYLOADS, Condition, Tables
from flowactor.extending import SEALED_BYTES_MAX, Sealer, is_sealed, node_sealer

R = TypeVar("R", Start, Message)

_MAY_QUOTE: Final = ("InvalidInput: ", "MalformedDataError: ")
"""These errors may quote the arguments of their row."""


@frozen
class Encryption:
    """The keys of a relay's node. The default has none.

    Attributes:
        is_allowed: all nodes can read encrypted rows.
    """

    sealer: Sealer = Factory(Sealer)
    is_allowed: bool = False

    @staticmethod
    def of_step() -> "Encryption":
        """Return the keys of the node that runs the calling step."""
        return Encryption(*node_sealer())

    @property
    def is_on(self) -> bool:
        """True if new rows are encrypted."""
        return self.is_allowed and self.sealer.encrypts

    def seal(self, data: bytes) -> bytes:
        """Return the stored form of a payload. The sealer could not open an oversized one again."""
        is_sealable = len(data) <= SEALED_BYTES_MAX and not is_sealed(data)
        return self.sealer.seal(data) if is_sealable and self.is_on else data

    def opened(self, row: R) -> R:
        """Return a row with its plain payload. If that fails, it stays as it is."""
        if is_sealed(row.payload):
            with suppress(fa.UnsealError):
                changes = {PAYLOADS[row.table]: self.sealer.open(row.payload)}
                return evolve(row, **changes)  # type: ignore[arg-type]  # the payload's field
        return row

    def obstacle(self, row: Row) -> fa.FlowactorError:
        """The reason why ``opened`` has left a row encrypted. If the key is missing, the row is
        retried as in an outage, and its successors wait.
        """
        try:
            self.sealer.open(row.payload)
        except fa.KeyMissing as error:
            return error
        except fa.UnsealError as error:
            return MalformedDataError(str(error))
        return fa.Unavailable("the row's key has only just been added")

    def seal_refused(self, tables: Tables, workflow_ids: Collection[str]) -> None:
        """Encrypt the rows of these ids that have an error, because they may stay for long."""
        if not (workflow_ids and self.is_on):
            return
        where: list[Condition] = [("id", "in", sorted(workflow_ids)), ("error", "gt", "")]
        for table in filter(tables.has, (Message.table, Start.table)):
            column = PAYLOADS[table]
            rows = tables.select(table, ["key", "id", "due", column, "error"], *where)
            for key, workflow_id, due, data, error in rows:
                is_waiting_task = key == workflow_id and due < NEVER
                values = {column: self.seal(bytes(data)), "error": _without_values(error)}
                if not is_waiting_task and values != {column: bytes(data), "error": error}:
                    tables.update(table, ("key", "exact", key), **values)


def _without_values(error: str) -> str:
    for kind in _MAY_QUOTE:
        if kind in error:
            return f"{error.partition(kind)[0]}{kind}the details are in the node's log"
    return error
