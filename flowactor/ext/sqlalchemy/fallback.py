"""Keeps a task without a session in the outbox, if its cluster cannot take it."""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

import attrs

import flowactor as fa
from flowactor.ext import databases, outbox
from flowactor.ext.outbox import direct_starts
from flowactor.ext.sqlalchemy.engine_source import EngineSource

_LOGGER: Final = logging.getLogger("flowactor")


def start_or_keep(
    source: EngineSource,
    row: outbox.Start,
    addresses: str,
    connect: Callable[[float], "fa.sync.Client"],
) -> None:
    """Start the run of a row, or else insert the row in a transaction of its own.

    Args:
        source: the engine.
        row: the start of the task.
        addresses: the cluster.
        connect: returns a client whose requests give up after so many seconds.

    Raises:
        Unavailable: neither the cluster nor the database has taken the task.
    """

    def send() -> bool:
        try:
            row.send(connect(direct_starts.PATIENCE_SECONDS))
        except (fa.NotFound, fa.UnknownWorkflowType):
            return False  # the nodes lack its queue, or all tasks, until they have been deployed
        except fa.WorldError as error:
            _LOGGER.warning("tasks wait in the outbox until %s takes them: %s", addresses, error)
            raise
        return True

    if (unsent := direct_starts.try_directly(row, addresses, send)) is None:
        return
    try:
        source.access().call_on_new_connection(partial(_insert, row=unsent))
    except fa.ConfigurationError:
        raise
    except Exception as cause:  # SQLAlchemy does not wrap the errors of asyncpg or of a creator
        error = fa.Unavailable(
            f"neither a node at {addresses} nor the outbox could take the task"
            f" {row.decoded().task}. Start a node with 'flowactor dev' or 'flowactor node', and"
            " check that your migrations have created flowactor's tables. Inside a transaction,"
            " enqueue with using(session=...)"
        )
        error.outcome_unknown = bool(unsent.attempted)
        raise error from cause


def _insert(tables: outbox.Tables, row: outbox.Start) -> None:
    """Like all other rows, this one is ordered by the server's clock."""
    if clock := databases.CLOCKS.get(tables.sessions.server.kind):
        ((now,),) = tables.sessions.query(f"SELECT {clock}")
        row = attrs.evolve(row, created=float(now))
    tables.insert("starts", [attrs.asdict(row, recurse=False)])
