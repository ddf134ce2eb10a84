"""Keeps a task without a session in the outbox, if its cluster cannot take it.

A later task must not overtake it in a queue that runs one task, or one for each key, at a time. So
such a task looks into the outbox first, and follows any rows of its line. After a restore, those
rows may still be in the journal, so it also waits in the outbox until the relay has put them back.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import attrs

import flowactor as fa
from flowactor.ext import databases, outbox, system
from flowactor.ext.outbox import direct_starts, journal, keys, reading
from flowactor.ext.outbox.lease import LEASE_SECONDS, Lease
from flowactor.ext.outbox.tables import load
from flowactor.ext.sqlalchemy.engine_source import EngineSource

_LOGGER: Final = logging.getLogger("flowactor")
_TRUST_SECONDS: Final = 60
"""For how long a process relies on what it has read about a queue."""
_QUEUES: Final[dict[tuple[str, str], tuple[float, fa.Queue]]] = {}
"""The limits of each queue and when they were read, by the cluster's addresses and its name."""


def start_or_keep(
    source: EngineSource,
    row: outbox.Start,
    addresses: str,
    connect: Callable[[float], "fa.sync.Client"],
    loop: asyncio.AbstractEventLoop | None,
) -> None:
    """Start the run of a row, or else insert the row in a transaction of its own.

    Args:
        source: the engine.
        row: the start of the task.
        addresses: the cluster.
        connect: returns a client whose requests give up after so many seconds.
        loop: the event loop of ``aenqueue``, which has called this in another thread.

    Raises:
        Unavailable: neither the cluster nor the database has taken the task.
    """

    def send() -> bool:
        try:
            client = connect(direct_starts.PATIENCE_SECONDS)
            if _must_follow(source, row, addresses, client, loop):
                return False
            row.send(client)
        except (fa.NotFound, fa.UnknownWorkflowType):
            return False  # the nodes lack its queue, or all tasks, until they have been deployed
        except fa.WorldError as error:
            _LOGGER.warning("tasks wait in the outbox until %s takes them: %s", addresses, error)
            raise
        return True

    if (unsent := direct_starts.try_directly(row, addresses, send)) is None:
        return
    try:
        source.access().call_on_new_connection(partial(_insert, row=unsent), loop)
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


def _must_follow(
    source: EngineSource,
    row: outbox.Start,
    addresses: str,
    client: "fa.sync.Client",
    loop: asyncio.AbstractEventLoop | None,
) -> bool:
    """True if the order of the row's line matters, and the outbox may have earlier rows of it."""

    def read(tables: outbox.Tables) -> tuple[bool, list[Lease]]:
        if reading.has_rows_in(tables, keys.line_in(row.key)) or journal.is_recovering(tables):
            return True, []
        return False, load(tables, "lease", Lease)

    if _is_serial(row.decoded(), addresses, client):
        with suppress(Exception):  # a direct start needs no working database
            has_rows, leases = source.access().read_without_waiting(read, loop)
            return has_rows or any(_is_restored_from(lease, client) for lease in leases)
    return False


def _is_restored_from(lease: Lease, client: "fa.sync.Client") -> bool:
    """True if the lease's holder is gone, and the client's cluster is about to take its place."""
    if system.now() - lease.renewed < LEASE_SECONDS:
        return False
    view = client.cluster.view()
    return view.origin == lease.origin and view.cluster != lease.cluster


def _is_serial(call: fa.Call, addresses: str, client: "fa.sync.Client") -> bool:
    """True if the queue runs the tasks with this call's key one at a time."""
    assert call.place is not None, "every task has a queue"
    name, has_key = call.place.queue, bool(call.place.key)
    read_at, queue = _QUEUES.get((addresses, name), (0.0, None))
    if queue is None or not 0 <= system.now() - read_at < _TRUST_SECONDS:
        try:
            queue = client.queues.describe(name).queue
        except fa.WorldError:
            raise
        except fa.NotFound:
            return True  # a deploy may add it at any moment, with any limits
        except fa.FlowactorError:  # an account with only some types cannot see queues, for example
            queue = fa.Queue(name, per_key=1)
        _QUEUES[addresses, name] = (system.now(), queue)
    return queue.concurrency == 1 or (has_key and queue.per_key == 1)


def _insert(tables: outbox.Tables, row: outbox.Start) -> None:
    """Like all other rows, this one is ordered by the server's clock."""
    if clock := databases.CLOCKS.get(tables.sessions.server.kind):
        ((now,),) = tables.sessions.query(f"SELECT {clock}")
        row = attrs.evolve(row, created=float(now))
    tables.insert("starts", [attrs.asdict(row, recurse=False)])
