"""Mutants of the cut of a backup, and of idempotency keys after a restore."""

from collections.abc import Mapping
from typing import Any, Final

from flowactor.cluster.api import backup_cut
from flowactor.cluster.group.actor import GroupActor
from flowactor.identity import GroupId, NodeId
from flowactor.machine.messages import starts
from flowactor.protocol.backups import Held, HoldWrites, NoCut, ReleaseWrites
from flowactor.simulation.scenario import Depth
from flowactor.workflow.engine.scheduler import Scheduler
from flowactor.workflow.steps import definition
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload, scripted
from simulations.restored_keys import draw_restored_keys
from simulations.restores import draw_restore
from simulations.scenarios import backups_over_a_slow_link

RESTORES: Final = Workload(draw_restore, Depth.NODE)
SLOW_LINK: Final = scripted(backups_over_a_slow_link.STORY)
RULE: Final = "backup_is_one_instant"


@mutant(
    backup_cut.release, rule=RULE, workload=SLOW_LINK, seeds=12, without=(GroupActor.pause_writes,)
)
async def cut_without_a_pause(
    original: Original, group: GroupActor[Any], term: int, index: int, seconds: float
) -> Any:
    """Leaders report the end of their logs, continue to append, and confirm only their terms."""
    answer = await original(group, term, group.progress().last_index, seconds)
    return backup_cut._with_groups(group, Held(term, index)) if isinstance(answer, Held) else answer


@mutant(backup_cut.release, rule=RULE, workload=SLOW_LINK, seeds=12)
async def cut_without_confirmation(
    original: Original, group: GroupActor[Any], term: int, index: int, seconds: float
) -> Held:
    """A cut counts although a pause has run out before its release, or a leader was deposed."""
    group.resume_writes()
    return backup_cut._with_groups(group, Held(term, index))


@mutant(backup_cut.cut, rule=RULE, workload=SLOW_LINK, seeds=12)
async def group_released_early(
    original: Original, leaders: Mapping[GroupId, NodeId], ask: backup_cut.AskLeader
) -> Any:
    """The first execution group that holds is released without waiting for the others."""
    early: dict[GroupId, Held | NoCut] = {}

    async def hasty(body: HoldWrites | ReleaseWrites) -> Held | NoCut:
        if isinstance(body, ReleaseWrites):
            return early.get(body.group) or await ask(body)
        end = await ask(body)
        if body.group and isinstance(end, Held) and not early:
            early[body.group] = end
            early[body.group] = await ask(ReleaseWrites(body.group, body.node, end.term, end.index))
        return end

    return await original(leaders, hasty)


RESTORED_KEYS: Final = Workload(draw_restored_keys, Depth.NODE)


@mutant(Scheduler.identity_of, rule="keys_survive_restores", workload=RESTORED_KEYS, seeds=6)
def keys_follow_message_numbers(original: Original, scheduler: Any, task: Any, key: Any) -> bytes:
    """A call is identified by the number of its message, which a restore gives to another."""
    return b""


@mutant(definition._keyed_by, rule="keys_survive_restores", workload=RESTORED_KEYS, seeds=6)
def task_key_contains_the_time(original: Original, plan: Any, signature: Any, level: int) -> bytes:
    """A task's key depends on the time at which it became due."""
    return b""


@mutant(starts.cause_of_message, rule="keys_survive_restores", workload=RESTORED_KEYS, seeds=6)
def messages_lose_their_cause(original: Original, level: int, sender: Any, send: Any) -> bytes:
    """A message that a restored run sends again counts as a new message."""
    return b""
