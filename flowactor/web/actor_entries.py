"""Reads the entries of an actor's ``Map`` and ``Log`` attributes, for the page of the actor."""

from typing import Final

from attrs import frozen

from flowactor.client.connection.request_sender import expect
from flowactor.errors import InvalidInput
from flowactor.machine.actors.map_keys import unpack_key
from flowactor.machine.actors.rows import ENTRY, HEAD, PAST_ALL
from flowactor.protocol.calls import ActorRowsPage, ReadActorRows
from flowactor.protocol.run_views import RunView
from flowactor.web.visit import Visit

_ENTRIES_SHOWN: Final = 20
_COLLECTIONS_SHOWN: Final = 20


@frozen
class Entries:
    """One page of a collection.

    Attributes:
        items: the key of each entry as Python writes it, and the payload of its value.
        is_first: no entry comes before this page.
        next_key: the key with which the next page begins, in hexadecimal; empty on the last page.
    """

    name: str
    items: list[tuple[str, bytes]]
    is_first: bool
    next_key: str


async def read_entries(visit: Visit, actor: RunView) -> list[Entries]:
    """The first page of each collection that is not empty. The parameters ``collection`` and
    ``entry`` in the address select a later page of one of them.
    """
    pages = []
    for name, _ in await _rows(visit, actor, HEAD, b"", _COLLECTIONS_SHOWN):
        prefix = ENTRY + name + b"\x00"
        first = _first_key(visit) if visit.asked("collection") == name.decode() else b""
        rows = await _rows(visit, actor, prefix, first, _ENTRIES_SHOWN + 1)
        items = [(repr(unpack_key(key)), value) for key, value in rows[:_ENTRIES_SHOWN]]
        next_key = rows[-1][0].hex() if len(rows) > _ENTRIES_SHOWN else ""
        if items or first:
            pages.append(Entries(name.decode(), items, not first, next_key))
    return pages


def _first_key(visit: Visit) -> bytes:
    try:
        return bytes.fromhex(visit.asked("entry"))
    except ValueError:
        raise InvalidInput("entry in the address must be a key in hexadecimal") from None


async def _rows(
    visit: Visit, actor: RunView, prefix: bytes, first: bytes, limit: int
) -> list[tuple[bytes, bytes]]:
    """Up to ``limit`` rows with this prefix, from ``first`` on. The keys lack the prefix."""
    sender = visit.client._sender  # noqa: SLF001  # hidden only from users
    rows: list[tuple[bytes, bytes]] = []
    start, stop = prefix + first, prefix + PAST_ALL
    while start < stop and len(rows) < limit:
        body = ReadActorRows(actor.workflow_id, actor.run_id, start)
        page = expect(await sender.read(body), ActorRowsPage)
        rows += [(key.removeprefix(prefix), value) for key, value in page.rows if key < stop]
        start = page.end
    return rows[:limit]
