"""Decides which of several clusters that reach a database may relay its outbox.

The holder renews a lease in every round. Another cluster takes it only if the holder is gone, as it
is after a restore or when a developer has deleted the data directory. A cluster that has once seen
the holder alive, such as a laptop or a rehearsal, waits until it is told to take over, so that it
does not act when production restarts.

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


def claimed(
    lease: Lease, own: Lease, watch: Watch, *, is_forced: bool, is_scheduled: bool, is_gone: bool
) -> Lease | None:
    """Return the lease to write, or None if this cluster has to wait.

    Args:
        lease: the row in the database.
        own: a new lease of this cluster, with the current time.
        watch: what this cluster has seen, including ``lease``.
        is_forced: an operator has asked for the takeover.
        is_scheduled: the relay will look again in a few seconds.
        is_gone: the holder is known to have stopped.
    """
    now = own.renewed
    is_related = lease.origin == own.origin
    if lease.holder == own.holder:
        return evolve(lease, renewed=now)
    own = evolve(own, pruned=lease.pruned if is_related else 0)
    # A holder that lost the lease to an unrelated cluster while it was down gets it back at once.
    if is_forced or lease.usurped == own.holder:
        return own
    is_watched = not is_scheduled or now - watch.since >= WATCH_SECONDS
    has_expired = is_watched and now - lease.renewed >= LEASE_SECONDS
    if watch.has_seen_life or not (is_gone or has_expired):
        return None
    return own if is_related else evolve(own, usurped=lease.holder)
