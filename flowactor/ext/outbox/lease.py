"""Decides which of several clusters that reach a database may relay its outbox.

The holder renews a lease in every round. Another cluster takes it by itself only if the holder is
gone, and only after a restore, in a test or during development (see ``succession``). A cluster that
has once seen the holder alive, such as a laptop or a rehearsal, waits until it is told to take
over, so that it does not act when production restarts.

Two clusters with the same cluster origin are *related*.
"""

from typing import Final

from attrs import evolve, frozen

LEASE_SECONDS: Final = 20
WATCH_SECONDS: Final = 10
"""A scheduled relay must also see the lease unchanged for this long, as its clock may be ahead."""


@frozen
class Lease:
    """The only row of the table ``lease``.

    Attributes:
        origin, cluster: identify the holder.
        renewed: when the holder last renewed it.
        usurped: the holder from which an unrelated cluster has taken it without being told to.
        pruned: the highest counter of this origin that has been deleted from the journal.
    """

    origin: str
    cluster: str
    renewed: float
    usurped: str = ""
    pruned: int = 0

    @property
    def holder(self) -> str:
        """Identifies the holder."""
        return f"{self.origin}/{self.cluster}"


@frozen
class Watch:
    """A cluster's observations of another cluster that holds the lease.

    Attributes:
        watcher: the observing cluster. A cluster that is restored from its backup has another id,
            so it does not inherit these observations.
        renewed, since: the lease's time, and when this cluster first saw it.
        has_seen_life: the lease was renewed while this cluster waited.
    """

    watcher: str = ""
    renewed: float = 0.0
    since: float = 0.0
    has_seen_life: bool = False

    def seeing(self, lease: Lease, own: Lease) -> "Watch":
        """Return the updated observations after reading ``lease`` from the database.

        ``own`` is the lease that this cluster would write. It provides the cluster's identity and
        the current time.
        """
        has_looked = self.watcher == own.holder
        if has_looked and lease.renewed == self.renewed:
            return self
        return Watch(own.holder, lease.renewed, own.renewed, has_seen_life=has_looked)


@frozen
class Parties:
    """What is known about the holder of a lease, and about another cluster that wants it.

    Attributes:
        is_confirmed: an operator has asked for the takeover.
        is_disposable, is_holder_disposable: the cluster belongs to a test or to ``flowactor dev``.
        is_holder_gone: the holder has run and stopped in this process.
    """

    is_confirmed: bool = False
    is_disposable: bool = False
    is_holder_disposable: bool = False
    is_holder_gone: bool = False


def may_replace(lease: Lease, origin: str | None, parties: Parties) -> bool:
    """True if a cluster needs no confirmation to take the lease once its holder has stopped.
    ``origin`` is None for a cluster that is about to be founded.
    """
    is_restored = origin == lease.origin or _has_lost(origin, lease)
    # A disposable holder may only have borrowed the lease from a cluster that matters.
    is_free = parties.is_holder_gone or (parties.is_holder_disposable and not lease.usurped)
    return is_restored or is_free or parties.is_disposable


def claimed(
    lease: Lease, own: Lease, watch: Watch, parties: Parties, *, is_scheduled: bool
) -> Lease | None:
    """Return the lease to write, or None if this cluster has to wait.

    Args:
        lease: the row in the database.
        own: a new lease of this cluster, with the current time.
        watch: what this cluster has seen, including ``lease``.
        parties: what else is known about both clusters.
        is_scheduled: the relay will look again in a few seconds.
    """
    now = own.renewed
    is_related = lease.origin == own.origin
    if lease.holder == own.holder:
        return evolve(lease, renewed=now)
    own = evolve(own, pruned=lease.pruned if is_related else 0)
    # A holder that lost the lease to an unrelated cluster while it was down gets it back at once.
    if parties.is_confirmed or lease.usurped == own.holder:
        return own
    is_watched = not is_scheduled or now - watch.since >= WATCH_SECONDS
    has_expired = is_watched and now - lease.renewed >= LEASE_SECONDS
    has_stopped = not watch.has_seen_life and (parties.is_holder_gone or has_expired)
    if not (has_stopped and may_replace(lease, own.origin, parties)):
        return None
    if is_related:
        return own
    if not parties.is_holder_disposable:
        return evolve(own, usurped=lease.holder)
    return own if _has_lost(own.origin, lease) else evolve(own, usurped=lease.usurped)


def _has_lost(origin: str | None, lease: Lease) -> bool:
    """True if the holder has taken the lease from a cluster of this origin."""
    return origin is not None and lease.usurped.startswith(f"{origin}/")
