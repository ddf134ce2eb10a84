"""Which declaration is in force in a group below the level ``FOLLOWED_DEPLOYS``.

A declaration replaces one of a lower release immediately. Since level 6, a lower release applies
again once no live node runs the higher one. A schedule that its app has dropped keeps running.

Since level 10, the schedule of a periodic Django task has a revision. It is replaced once no node
that takes runs has the known revision, and deleted once no voter declares it.

The actors get these signals:

- ``declare``: use these settings if their release is higher.
- ``redeclare``: use these settings even if their release is lower.
- ``withdraw``: no app declares the actor any more. It is only marked, not deleted.
- ``revise``, ``retire``: replace or delete a schedule that has a revision.
- ``confirm``: repeats the settings of such a schedule after it has moved to this group.
"""

from collections.abc import Iterator, Mapping, Sequence

from attrs import evolve

from flowactor.codec.sealing import is_sealed
from flowactor.machine.queues.declared import (
    LAST_RELEASE,
    Declaration,
    DeclareApp,
    Shard,
    shards_of,
)


def changes(
    in_force: Mapping[str, Declaration], apps: Sequence[DeclareApp], serving: Sequence[DeclareApp]
) -> Iterator[tuple[Declaration, str]]:
    """Yield each declaration to store, with the signal for its actor. ``apps`` are the reports of
    all voters, and ``serving`` the reports of the voters that take runs.
    """
    running = running_declarations(serving)
    revisions = {(each.actor, each.revision) for app in serving for each in app.declarations}
    declared = {each.actor for app in apps for each in app.declarations}
    newest_release = max(app.release for app in apps)
    for actor, known in sorted(in_force.items()):
        wanted = running.get(actor)
        if known.revision and actor not in declared:
            if not known.withdrawn:
                yield evolve(known, withdrawn=True), "retire"
        elif wanted is not None and known.release != LAST_RELEASE:
            is_outdated = known.withdrawn or (actor, known.revision) not in revisions
            if (known.revision or wanted.revision) and is_outdated:
                yield wanted, "revise"
            elif known.withdrawn or wanted.release != known.release:
                yield wanted, "redeclare"
        elif actor not in declared and known.release < newest_release and not known.withdrawn:
            yield evolve(known, withdrawn=True), "withdraw"


def running_declarations(serving: Sequence[DeclareApp]) -> dict[str, Declaration]:
    """For each actor, the declaration with the highest release on a node that takes runs."""
    # Later items overwrite earlier ones, so the highest release wins, then the lowest node id.
    apps = sorted(serving, key=lambda app: (app.release, -app.node))
    return {each.actor: each for app in apps for each in app.declarations}


def signal_after_move(
    shard: Shard, in_force: Mapping[str, Declaration], running: Mapping[str, Declaration]
) -> str:
    """The signal that repeats a declaration. The actor ignores the release that it has, and takes a
    lower one only if it is what the nodes of its new group run.
    """
    actor, _ = shard
    known = in_force.get(actor)
    if known is not None and known.revision:
        return "retire" if known.withdrawn else "confirm"
    # A shard includes its arguments, so this also compares the settings.
    is_running = any(shard in shards_of(each) for each in running.values())
    return "redeclare" if is_running or _is_same_release(known, running.get(actor)) else "declare"


def _is_same_release(known: Declaration | None, wanted: Declaration | None) -> bool:
    """True if their settings cannot be compared because of encryption, and their releases agree."""
    if known is None or wanted is None:
        return False
    is_encrypted = is_sealed(known.arguments) or is_sealed(wanted.arguments)
    return is_encrypted and known.release == wanted.release
