"""Notices that a call of ``fa.run`` waits in a queue for a slot that a paused run holds."""

from collections.abc import Container, Sequence

from flowactor import sync
from flowactor.identity import QUEUE_TYPE, actor_of
from flowactor.machine.state import StepState
from flowactor.protocol.run_views import RunView
from flowactor.sync.built_in_actors import BuiltInActors


def blocking_run(client: sync.Client, awaited: Sequence[RunView], paused: Container[str]) -> str:
    """The id of a paused run without whose slot the ``awaited`` runs cannot continue, or an empty
    string. ``paused`` has run ids.
    """
    if any(step.state != StepState.QUEUED.value for run in awaited for step in run.steps):
        return ""
    # These runs wait for the queue, or for a run that does. So they free no slot either.
    stuck = {run.run_id for run in awaited if run.in_line or not run.timers}
    for run in awaited:
        queues = {step.key: step.queue for step in run.steps} | {"": run.repair.queued_in}
        for step_key, shard, key in run.in_line:
            holders = _holders(client, queues[step_key], shard, key)
            blockers = [each for each in holders if each in paused]
            if blockers and stuck.issuperset(holders.difference(blockers)):
                return min(blockers)
    return ""


def _holders(client: sync.Client, queue: str, shard: str, key: str) -> set[str]:
    """The ids of the runs that have the slots for a key, unless a slot is free."""
    shards = BuiltInActors(client._sender, QUEUE_TYPE)  # noqa: SLF001  # the query is not public
    for _, reached in shards.query(actor_of(shard)[1], "view_limits", [key]):
        if "per_key" in reached:
            return {run.run_id for run in client.select(running_in=queue, key=key)}
        if "concurrency" in reached:
            return {run.run_id for run in client.select(running_in=queue)}
    return set()
