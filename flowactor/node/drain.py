"""Lets a stopping node wait for the attempts in progress, as ``machine.owners.waits`` says.

If background tasks or steps that cannot be repeated are running, the drain begins with the long
wait for them. During that wait:

- No step or task begins on this node, and new work goes to the other nodes.
- Ordinary steps get their usual time. Then the node hands over its leadership and all runs except
  the awaited ones. A process manager that kills the node then interrupts only those.
- If no other node can take them, the relay of an outbox keeps running here, and workers keep
  getting attempts. Otherwise one long task would stop all workers of a single node.

The node also waits for such an attempt on a worker if no later owner could adopt it: either the
worker is stopping too, or the step is at-most-once.
"""

from collections.abc import Callable
from typing import Final

import trio

from flowactor.cluster.shutdown import hand_over_others, resign_all
from flowactor.errors import DeadlineExceeded
from flowactor.limits import LOOK_SECONDS, RESEND_SECONDS
from flowactor.machine.owners.waits import HandoverWait
from flowactor.node.assembly import Assembly
from flowactor.steps.waiting_log import WaitingLog

_AFTER_TASKS_SECONDS: Final = 1.0
"""The least time in which the relay of an outbox can end its round, after the long wait."""
_SIGNAL_SECONDS: Final = 1.0
"""How much later than this process its workers and its machine's other processes may learn of a
stop that is meant for all of them.
"""


async def drain(
    node: Assembly, wait: HandoverWait, on_long_wait: Callable[[float], None] = lambda _: None
) -> None:
    """Start no more steps, and wait until the outcomes of the running steps are recorded.

    Args:
        node: the running node.
        wait: the time limits.
        on_long_wait: called with the seconds for which the long wait may still delay the stop, and
            with 0 when it no longer does.

    Raises:
        DeadlineExceeded: steps or tasks are still running.
    """
    began = trio.current_time()
    node.begin_drain(wait, on_long_wait)
    seconds = left = wait.step_seconds
    if wait.has_long_wait and await _wait_long(node, wait, on_long_wait):
        waited = trio.current_time() - began
        left = max(wait.step_seconds - waited, _AFTER_TASKS_SECONDS)
        seconds = round(waited + left)
    if not await node.finish_drain(left):
        raise DeadlineExceeded(f"steps are still running after a drain of {seconds:g} s")


async def _wait_long(node: Assembly, wait: HandoverWait, on_wait: Callable[[float], None]) -> bool:
    """Wait until the awaited attempts have ended or the time is up. False if there were none."""
    began = trio.current_time()
    slots = node.steps.slots

    def is_busy() -> bool:
        is_early = trio.current_time() < began + _SIGNAL_SECONDS
        runs = [run for each in node.runtimes.values() for run in each.run_actors.awaited_runs()]
        awaited = [run for run in runs if not run.is_adoptable]
        log.note([f"{run.name} ({run.workflow_id})" for run in awaited])
        has_tasks = bool(awaited or (runs and is_early))
        return slots.has_tasks_on_machine(has_tasks, counts_unaware=is_early)

    log = WaitingLog(wait.long_seconds)
    if not is_busy():
        return False
    slots.admits_housekeeping = True
    on_wait(wait.long_seconds)
    try:
        with trio.move_on_after(wait.long_seconds):
            async with trio.open_nursery() as nursery:
                node.announce_drain(nursery, wait.long_seconds, spares_housekeeping=True)
                nursery.start_soon(_hand_over_others, node, wait.step_seconds)
                while is_busy():  # noqa: ASYNC110  # it depends on other processes
                    await trio.sleep(LOOK_SECONDS)
                nursery.cancel_scope.cancel()
    finally:
        on_wait(0)
        slots.admits_housekeeping = False
        slots.has_tasks_on_machine(has_tasks=False, counts_unaware=False)
    return True


async def _hand_over_others(node: Assembly, step_seconds: float) -> None:
    """Once the steps have had their time, give away all that the long wait does not need. This is
    repeated, because a proposal can be lost, and a node that can take runs may start later.
    """
    await trio.sleep(step_seconds)
    due_at = trio.current_time()
    has_resigned = False
    while True:
        is_moving = False
        for runtime in list(node.runtimes.values()):
            kept = runtime.kept_runs(trio.current_time() - due_at)
            is_moving |= hand_over_others(runtime.group, node.node_id, runtime.incarnation, kept)
        if is_moving:
            node.report_unfinished_steps(counts_awaited=False)
        elif not has_resigned:
            has_resigned = True
            groups = [runtime.group for runtime in node.runtimes.values()]
            await resign_all(node.node_id, [*groups, node.replicas.management], node.is_connected)
        await trio.sleep(RESEND_SECONDS)
