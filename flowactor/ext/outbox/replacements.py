"""Remembers which clusters have lost the outbox to a new cluster, until an operator confirms it.

A node that is started with an empty data directory founds a new cluster, which takes the outbox
over by itself. That suits development. After a deploy it is a mistake, and everything seems to work
although the waiting runs are gone. So the takeover leaves a note in the journal (see
``journal.add_note``), from which the relay reports a problem.

The note is in the database, so it also outlasts the next empty directory. ``Lease.usurped`` cannot
serve instead, because earlier versions have set it for takeovers that are long forgotten.
"""

import hashlib
import shlex
from datetime import UTC, datetime
from typing import Final

from flowactor.ext.outbox import journal
from flowactor.ext.outbox.lease import Lease
from flowactor.ext.outbox.tables import Condition, Tables, Trouble

_ORIGIN: Final = "replaced"
_IS_NOTE: Final[Condition] = ("origin", "exact", _ORIGIN)


def record(tables: Tables, replaced: Lease) -> None:
    """Note that the holder of this lease is being replaced."""
    key = _key_of(replaced)
    tables.delete("journal", [key])
    journal.add_note(tables, key, _ORIGIN, replaced.renewed, text=replaced.cluster)


def confirm(tables: Tables) -> None:
    """Forget all replaced clusters."""
    if keys := [key for (key,) in tables.select("journal", ["key"], _IS_NOTE)]:
        tables.delete("journal", keys)


def unconfirmed(tables: Tables, own: Lease, relay: str) -> list[Trouble]:
    """Describe the replaced clusters, if any. A cluster that has come back is not one of them."""
    notes = tables.select("journal", ["key", "created", "data"], _IS_NOTE, order=["-created"])
    others = [
        (renewed, bytes(data).decode()) for key, renewed, data in notes if key != _key_of(own)
    ]
    if not others:
        return []
    (renewed, cluster), *earlier = others
    summary = (
        f"this cluster has replaced the cluster {cluster}, which used the database until"
        f" {datetime.fromtimestamp(renewed, UTC):%Y-%m-%d %H:%M:%S} UTC"
        f"{f', and {len(earlier)} more before it' if earlier else ''}, so the runs and tasks that"
        " were waiting there do not run"
    )
    advice = (
        "This happens if a node starts with a new, empty data directory. To get the old runs back,"
        " start a node with the old directory, which takes the outbox back, and stop this cluster"
        " once its own runs have finished. Keep --data in a place that survives deploys. If the"
        f" old runs are not needed, confirm that with `flowactor start {shlex.quote(relay)} true`."
    )
    return [Trouble(summary, advice)]


def _key_of(lease: Lease) -> str:
    """A cluster that was restored from a backup has the same key as its predecessor."""
    return hashlib.sha256(f"{_ORIGIN} {lease.origin}".encode()).hexdigest()[:32]
