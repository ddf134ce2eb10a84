"""Finds a consistent cut for a backup, by briefly pausing the writes of all groups.

1. The client's node sends ``HoldWrites`` to every leader. Each stops appending for a short time,
   and reports the end of its log.
2. When all have answered, it sends ``ReleaseWrites``. Each leader resumes, and confirms that its
   log has not grown, and that it was the real leader all that time.
3. If all confirm, every log had its reported length at the instant between steps 1 and 2. Otherwise
   the result is ``NoCut``, and the caller can try again.

So the cut has every entry that was committed at that instant, and no entry that was appended later.
Correctness does not depend on clocks: the pause only makes a confirmation likely.

**Why.** Runs in different groups exchange messages, and hash slots move between groups. Copies from
different moments can lose a message, or drop a new one as a duplicate. One instant is what a power
cut leaves, so no feature needs its own rule for backups. Nothing is written to a log for the cut,
so it also works while an upgraded cluster is held at its old level. Nodes need credentials for the
store only if they take scheduled backups.

**Rejected alternatives.** Markers that travel with the messages, as in the Chandy-Lamport
algorithm, need no pause. But they would have to follow every path between groups, including steps
that call other groups through a client. A cut by log time depends on the clocks of the leaders.

**Costs.** Writes pause for a round trip, and for at most 250 ms. If a leader is more than about 200
ms of round trip away from the client's node, a busy cluster may find no cut. Each leader needs free
disk space for one copy of its state. Every backup is a full one.

**A change must preserve** the order: no release is sent before every hold has been answered
(``tests/features/backups/test_making.py``).
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import trio
from attrs import evolve

from flowactor.cluster.group.actor import GroupActor
from flowactor.identity import GroupId, NodeId
from flowactor.limits import BACKUP_PAUSE_SECONDS, LOOK_SECONDS
from flowactor.placement.machine import ManagementMachine
from flowactor.placement.state import MANAGEMENT_GROUP, Topology
from flowactor.protocol.backups import Held, HoldWrites, NoCut, ReleaseWrites

AskLeader = Callable[[HoldWrites | ReleaseWrites], Awaitable[Held | NoCut]]
"""Sends a request to the node that it names. Any error or timeout becomes ``NoCut``."""

_CHANGED: Final = "a group was created or removed"


def all_groups(topology: Topology) -> tuple[GroupId, ...]:
    """The groups that a backup needs, including the management group."""
    return (MANAGEMENT_GROUP, *sorted(topology.groups))


# -- on the client's node -------------------------------------------------------------------------


async def cut(leaders: Mapping[GroupId, NodeId], ask: AskLeader) -> dict[GroupId, int] | NoCut:
    """Make one attempt. Return the last index of each group, or why there is no cut."""
    paused = await _pause_all(leaders, ask)
    confirmed: dict[GroupId, Held | NoCut] = {}

    async def release(group: GroupId, end: Held) -> None:
        confirmed[group] = await ask(ReleaseWrites(group, leaders[group], end.term, end.index))

    async with trio.open_nursery() as nursery:
        for group, end in paused.items():
            if isinstance(end, Held):
                nursery.start_soon(release, group, end)
    ends: dict[GroupId, Held] = {}
    for group in sorted(leaders, key=lambda group: group in confirmed):  # a failed hold first
        answer = confirmed.get(group, paused[group])
        if isinstance(answer, NoCut):
            return NoCut(f"group {group}: {answer.reason}")
        ends[group] = answer
    # The cut of group 0 lies between its two answers. Ids are never used again, so if both answers
    # list the same groups and no id was assigned in between, the cut lists these groups too.
    management = ends.get(MANAGEMENT_GROUP)
    if management is None or management != paused[MANAGEMENT_GROUP]:
        return NoCut(_CHANGED)
    if set(management.groups) != set(leaders):
        return NoCut(_CHANGED)
    return {group: end.index for group, end in ends.items()}


async def _pause_all(
    leaders: Mapping[GroupId, NodeId], ask: AskLeader
) -> dict[GroupId, Held | NoCut]:
    paused: dict[GroupId, Held | NoCut] = {}

    async def pause_one(group: GroupId) -> None:
        paused[group] = await ask(HoldWrites(group, leaders[group]))

    async with trio.open_nursery() as nursery:
        for group in leaders:
            nursery.start_soon(pause_one, group)
    return paused


# -- on a leader ----------------------------------------------------------------------------------


def pause_writes(group: GroupActor[Any]) -> Held | NoCut:
    """Stop appending to the log for a moment, and report where it ends."""
    if not group.is_leader:
        return NoCut("its leader has changed")
    group.pause_writes(BACKUP_PAUSE_SECONDS)
    status = group.progress()
    return _with_groups(group, Held(status.term, status.last_index))


async def release(group: GroupActor[Any], term: int, index: int, seconds: float) -> Held | NoCut:
    """End the pause, and confirm that the log ended at ``index`` until now.

    Raises:
        Unavailable: no majority confirmed the leader within ``seconds``.
    """
    # Check this first, because the log may grow as soon as writes resume.
    has_lasted = _has_lasted(group, index)
    group.resume_writes()
    if not await _is_confirmed(group, term, index, seconds):
        return NoCut("its leader has changed")
    if not has_lasted:
        return NoCut(
            f"its leader held back writes for {BACKUP_PAUSE_SECONDS * 1000:g} ms, but not all other"
            " leaders answered in that time"
        )
    return _with_groups(group, Held(term, index))


def _has_lasted(group: GroupActor[Any], index: int) -> bool:
    """True if nothing was appended, whether or not the time of the pause has run out."""
    return group.progress().last_index == index


async def _is_confirmed(group: GroupActor[Any], term: int, index: int, seconds: float) -> bool:
    """True if no other leader can have committed anything, and ``index`` is applied."""

    def leads() -> bool:
        return group.is_leader and group.status.term == term

    if leads():
        await group.barrier(seconds)
    while leads() and group.applied < index:  # noqa: ASYNC110  # the barrier usually covers it
        await trio.sleep(LOOK_SECONDS)
    return leads()


def _with_groups(group: GroupActor[Any], end: Held) -> Held:
    """For the management group (group 0), add the existing groups and the last assigned group id to
    the answer. ``cut`` uses them to detect that a group was created or removed.
    """
    if not isinstance(group.machine, ManagementMachine):
        return end
    topology = group.machine.topology
    return evolve(end, groups=all_groups(topology), last_group=topology.last_group)
