"""Decides which declaration of a queue or schedule is in force, given the apps of a group's voters.

- An **edit** applies once no node that takes runs has the old *revision*, which is a hash of the
  declaration. So it applies once, at the end of a rolling deploy or a rollback. A higher release
  applies at once, and for as long as a node that takes runs has it.
- A **removal** applies once no voter declares the schedule. Lost and draining voters count too, so
  a schedule is not removed just because its nodes are down.

Nodes may run different apps, so each declaration belongs to the app that has made it, by name. Only
that app can remove it, and another app cannot replace it while its own nodes are merely down. A
node without code has no say. A declaration that had lost its app before ``FOLLOWED_DEPLOYS``
belongs to none, and so is never removed.

**Rejected alternatives.** Applying the declarations of the node that started last would let the
restart of an old node undo a deploy. Requiring a release number for every edit, as older levels
do (``old_deploys``), lets the code and the cluster disagree whenever someone forgets it.
"""

from collections.abc import Sequence

from flowactor.machine.queues.declared import Declaration


def preferred(
    known: Declaration, serving: Sequence[Declaration], reported: Sequence[Declaration]
) -> Declaration | None:
    """Return the declaration that must replace ``known``, or None if it stays.

    Args:
        known: the declaration in force.
        serving: the declarations of the same actor by the voters that take runs, ordered by node.
        reported: the same for all voters.
    """

    def rank(each: Declaration) -> tuple[int, bool]:
        return each.release, each.app == known.app

    if not serving:
        return None
    best = max(serving, key=lambda each: (rank(each), each.revision == known.revision))
    if any(each.app == known.app != best.app and rank(each) > rank(best) for each in reported):
        return None
    is_in_force = (best.revision, best.app) == (known.revision, known.app) and not known.withdrawn
    return None if is_in_force else best


def is_removed(known: Declaration, reported: Sequence[Declaration], apps: Sequence[str]) -> bool:
    """True if no voter declares it any more, although one of their ``apps`` is its own."""
    return not reported and bool(known.app) and known.app in apps
