"""Keeps a new, unrelated cluster from taking over an outbox unasked.

A node that starts with an empty data directory founds a new cluster. After a deploy that is a
mistake, and everything would seem to work although the waiting runs are gone. There are two guards:

- ``check_founding`` makes such a node refuse to start, so that the deploy fails.
- The relay never takes the lease of an unrelated cluster (``lease.may_replace``). That covers the
  cluster that was founded while the database was unreachable, or while the holder was running.

The clusters of tests and of ``flowactor dev`` are *disposable*. They are replaced all the time, so
they need no confirmation to take over, or to be taken over.

Two notes in the journal (see ``journal.add_note``) say that the holder is disposable, and which
cluster an operator has chosen as its successor. Each names the holder, so it expires with it.
"""

import hashlib
import logging
from collections.abc import Callable, Collection
from datetime import UTC, datetime
from typing import Any, Final, Protocol, TypeVar

import anyio
import anyio.to_thread

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.outbox import journal, lease
from flowactor.ext.outbox.lease import Lease, Parties
from flowactor.ext.outbox.tables import Tables, load
from flowactor.extending import HeldOutbox, has_stopped

R = TypeVar("R")

_LOGGER: Final = logging.getLogger("flowactor")
_DISPOSABLE: Final = "disposable"
_SUCCESSOR: Final = "successor"
_POLL_SECONDS: Final = 0.25

HOLDERS: Final[dict[str, fa.Client | None]] = {}
"""The clusters that have held a lease in this process, with a node's client until it stops. Tests
start one cluster after another on the same database, and should not wait for each lease to expire.
"""


class CallTables(Protocol):
    """Calls a function with the tables in one transaction. It blocks, and works outside steps."""

    def __call__(self, function: Callable[[Tables], R], /) -> R: ...


def parties(tables: Tables, held: Lease, cluster: str) -> Parties:
    """Find out what the cluster with this id may assume about the holder of a lease."""
    HOLDERS.update({x: None for x, client in HOLDERS.items() if client and has_stopped(client)})
    return Parties(
        is_confirmed=_note(tables, _SUCCESSOR) == f"{held.holder} {cluster}",
        is_disposable=system.is_disposable(),
        is_holder_disposable=_note(tables, _DISPOSABLE) == held.holder,
        is_holder_gone=held.holder in HOLDERS and HOLDERS[held.holder] is None,
    )


def note_holder(tables: Tables, own: Lease) -> None:
    """Record whether the holder is disposable. Call this in the transaction that writes the lease.

    The same directory may be used for ``flowactor dev`` at first, and for ``node`` later.
    """
    _set_note(tables, _DISPOSABLE, own.holder if system.is_disposable() else "")
    if not _note(tables, _SUCCESSOR).startswith(f"{own.holder} "):
        _set_note(tables, _SUCCESSOR, "")


async def check_founding(
    name: str, call_tables: CallTables, cluster: str, codes: Collection[str]
) -> HeldOutbox | None:
    """Implements ``FoundingCheck``. It waits until the holder has renewed its lease, or until the
    lease has expired, because the holder may have stopped a moment ago.

    Args:
        name: the name of the relay.
        call_tables: the access to the database.
        cluster: the id of the new cluster.
        codes: the operator's confirmations.
    """
    if system.is_disposable():
        return None

    async def use(function: Callable[[Tables], R]) -> R:
        return await anyio.to_thread.run_sync(call_tables, function, abandon_on_cancel=True)

    try:
        held = await use(lambda x: _lease_in_the_way(x, cluster))
        if held is None:
            return None
        if _code_of(held) in codes:
            await use(lambda x: _set_note(x, _SUCCESSOR, f"{held.holder} {cluster}"))
            return None
        if await _is_renewed(name, held, use):
            return None
    except Exception as error:  # noqa: BLE001  # each library has its own errors
        # A node must be able to start before its database. The relay is still a guard.
        _LOGGER.warning("cannot tell which cluster has the outbox %r: %s", name, error)
        return None
    description = (
        f"the outbox {name!r} belongs to the cluster {held.cluster}, which used the database until"
        f" {datetime.fromtimestamp(held.renewed, UTC):%Y-%m-%d %H:%M:%S} UTC"
    )
    return HeldOutbox(description, _code_of(held))


def _lease_in_the_way(tables: Tables, cluster: str) -> Lease | None:
    """The lease, unless there is none or a new cluster may take it without a confirmation."""
    if not (tables.has("lease") and (found := load(tables, "lease", Lease))):
        return None
    held = found[0]
    return None if lease.may_replace(held, None, parties(tables, held, cluster)) else held


async def _is_renewed(name: str, held: Lease, use: Callable[..., Any]) -> bool:
    """Wait until the lease changes or expires. The holder's clock may be ahead of ours."""
    seconds = lease.LEASE_SECONDS - max(0, system.now() - held.renewed)
    if seconds > 0:
        _LOGGER.info(
            "waiting up to %.0f s to see whether the cluster %s still relays the outbox %r",
            seconds,
            held.cluster,
            name,
        )
    deadline = anyio.current_time() + seconds
    while anyio.current_time() < deadline:
        await anyio.sleep(_POLL_SECONDS)
        if await use(lambda x: load(x, "lease", Lease)) != [held]:
            return True
    return False


def _code_of(held: Lease) -> str:
    """The cluster's id would not do, because the same ``--peers`` always give the same id."""
    return hashlib.sha256(held.holder.encode()).hexdigest()[:8]


def _note(tables: Tables, kind: str) -> str:
    found = tables.select("journal", ["data"], ("key", "exact", kind))
    return bytes(found[0][0]).decode() if found else ""


def _set_note(tables: Tables, kind: str, text: str) -> None:
    """Write the only note of this kind, or delete it if ``text`` is empty."""
    if _note(tables, kind) != text:
        tables.delete("journal", [kind])
        if text:
            journal.add_note(tables, kind, kind, system.now(), text=text)
