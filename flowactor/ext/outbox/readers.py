"""Tells a process whether the cluster that its settings name is the one that reads an outbox.

A database can have an outbox that this cluster does not read: two sites may share the database,
or it may be a tenant's copy. The lease names the cluster that reads the outbox, but a web server
knows only an address, and must not wait for a busy node to learn the id behind it.

So the journal has a note (see ``journal.add_note``) for each *route*, which is the address of a
cluster together with the name of the database, as some settings spell them. The note says which
cluster the route leads to. Each relay notes the route of its own settings. A process with other
settings asks the cluster once, and notes the answer for all later processes.

**Why not compare the addresses.** One cluster has many of them, such as a load balancer's.
"""

import hashlib
from collections.abc import Mapping
from typing import Final

from attrs import frozen

from flowactor.ext.outbox import journal
from flowactor.ext.outbox.lease import LEASE_SECONDS, Lease
from flowactor.ext.outbox.tables import Tables, load

ELSEWHERE: Final = "elsewhere"
"""Stands for a cluster that was found not to read this outbox."""

_ORIGIN: Final = "route"


@frozen
class Evidence:
    """What a database shows about one route.

    Attributes:
        lease: None if no cluster has ever read this outbox.
        clusters: the clusters to which the route has led, each with the time of its note.
        is_holder_noted: some route leads to the holder. Relays of 0.9.0 do not note theirs.
        now: the time of reading.
    """

    lease: Lease | None
    clusters: Mapping[str, float]
    is_holder_noted: bool
    now: float

    @property
    def is_read(self) -> bool:
        """True if the route leads to the holder, and no other cluster is running with it."""
        if self.lease is None or self.lease.holder not in self.clusters:
            return False
        others = (noted for name, noted in self.clusters.items() if name != self.lease.holder)
        return all(self.now - noted >= LEASE_SECONDS for noted in others)

    @property
    def is_unread(self) -> bool:
        """True if the route is known, and does not lead to the holder."""
        return bool(self.clusters) and not (self.lease and self.lease.holder in self.clusters)

    @property
    def is_held(self) -> bool:
        """True if some cluster is reading the outbox now."""
        return self.lease is not None and self.now - self.lease.renewed < LEASE_SECONDS

    @property
    def fits_an_outage(self) -> bool:
        """True if a row can wait here for a cluster that does not answer. That is doubtful if a
        cluster with other settings is at work here meanwhile.
        """
        return not self.is_unread and not (self.is_held and self.is_holder_noted)


def route_of(addresses: str, database: str) -> str:
    """Identify a route. The order of the addresses does not matter."""
    return _digest((sorted(map(str.strip, addresses.split(","))), database))


def read(tables: Tables, route: str, now: float) -> Evidence:
    """Collect the evidence about a route."""
    lease = next(iter(load(tables, "lease", Lease)), None)
    notes = _notes(tables)
    clusters = {cluster: noted for (each, cluster), noted in notes.items() if each == route}
    is_holder_noted = lease is not None and any(lease.holder == cluster for _, cluster in notes)
    return Evidence(lease, clusters, is_holder_noted, now)


def note(tables: Tables, route: str, cluster: str, now: float) -> None:
    """Note that a route leads to this cluster, and forget the clusters that no longer use it."""
    notes = {name: noted for (each, name), noted in _notes(tables).items() if each == route}
    key = _digest((route, cluster))
    if cluster not in notes:
        journal.add_note(tables, key, _ORIGIN, now, text=f"{route} {cluster}")
    elif now - notes[cluster] > LEASE_SECONDS / 2:
        tables.update("journal", ("key", "exact", key), created=now)
    for name, noted in notes.items():
        if name != cluster and now - noted >= LEASE_SECONDS:
            tables.delete("journal", [_digest((route, name))])


def _notes(tables: Tables) -> dict[tuple[str, str], float]:
    """The time of each note, by its route and its cluster."""
    notes = {}
    for data, noted in tables.select("journal", ["data", "created"], ("origin", "exact", _ORIGIN)):
        route, _, cluster = bytes(data).decode().partition(" ")
        notes[route, cluster] = noted
    return notes


def _digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:32]
