"""Lets a stopping node wait for its running background tasks, for much longer than for steps.

A step is written to be repeated, but a Django task usually is not. So ``flowactor node`` begins its
drain with this wait, unless no task is running. During the wait:

- No step or task begins on this node, and new work goes to the other nodes.
- Steps get their usual time. Then the node hands over its leadership and all runs except the
  awaited tasks. A process manager that kills the node then interrupts only the tasks.
- If no other node can take them, the relay of an outbox keeps running here, and workers keep
  getting attempts. Otherwise one long task would stop all workers of a single node.

The node also waits for a task on a worker if no later owner could adopt that task: either the
worker is stopping too, or the task is at-most-once.
"""

from typing import Final

import trio

from flowactor.cluster.shutdown import hand_over_others, resign_all
from flowactor.errors import DeadlineExceeded
from flowactor.limits import LOOK_SECONDS, RESEND_SECONDS
from flowactor.node.assembly import Assembly
from flowactor.steps.task_wait import TaskWait, WaitingLog

_AFTER_TASKS_SECONDS: Final = 1.0
"""The least time in which the relay of an outbox can end its round, after a wait for tasks."""
_SIGNAL_SECONDS: Final = 1.0
"""How much later than this process its workers and its machine's other processes may learn of a
stop that is meant for all of them.
"""


async def drain_with_tasks(node: Assembly, step_seconds: float, wait: TaskWait) -> None:
    """Like ``Assembly.drain``, but give the running tasks their own time limit.

    Raises:
        DeadlineExceeded: steps or tasks are still running.
    """
    began = trio.current_time()
    node.begin_drain(step_seconds, wait)
    left = step_seconds
    if await _wait_for_tasks(node, wait, step_seconds):
        left = max(began + step_seconds - trio.current_time(), _AFTER_TASKS_SECONDS)
    if not await node.finish_drain(left):
        seconds = trio.current_time() - began
        raise DeadlineExceeded(f"steps are still running after a drain of {seconds:.0f} s")


async def _wait_for_tasks(node: Assembly, wait: TaskWait, step_seconds: float) -> bool:
    """Wait until the tasks have ended or the time is up. Return False if there were none."""
    began = trio.current_time()
    slots = node.steps.slots

    def is_busy() -> bool:
        is_early = trio.current_time() < began + _SIGNAL_SECONDS
        tasks = [
            task for each in node.runtimes.values() for task in each.run_actors.running_tasks()
        ]
        awaited = [task for task in tasks if not task.is_adoptable]
        log.note([f"{task.name} ({task.workflow_id})" for task in awaited])
        has_tasks = bool(awaited or (tasks and is_early))
        return slots.has_tasks_on_machine(has_tasks, counts_unaware=is_early)

    log = WaitingLog(wait.seconds)
    if not is_busy():
        return False
    slots.admits_housekeeping = True
    wait.on_wait(wait.seconds)
    try:
        with trio.move_on_after(wait.seconds):
            async with trio.open_nursery() as nursery:
                node.announce_drain(nursery, spares_housekeeping=True)
                nursery.start_soon(_hand_over_others, node, step_seconds)
                while is_busy():  # noqa: ASYNC110  # it depends on other processes
                    await trio.sleep(LOOK_SECONDS)
                nursery.cancel_scope.cancel()
    finally:
        wait.on_wait(0)
        slots.admits_housekeeping = False
        slots.has_tasks_on_machine(has_tasks=False, counts_unaware=False)
    return True


async def _hand_over_others(node: Assembly, step_seconds: float) -> None:
    """Once the steps have had their time, give away all that the tasks do not need. This is
    repeated, because a proposal can be lost, and a node that can take runs may start later.
    """
    await trio.sleep(step_seconds)
    has_resigned = False
    while True:
        is_moving = False
        for runtime in list(node.runtimes.values()):
            tasks = runtime.run_actors.running_tasks()
            kept = [task.run_id for task in tasks if not task.is_adoptable]
            is_moving |= hand_over_others(runtime.group, node.node_id, runtime.incarnation, kept)
        if is_moving:
            node.report_unfinished_steps(counts_tasks=False)
        elif not has_resigned:
            has_resigned = True
            groups = [runtime.group for runtime in node.runtimes.values()]
            await resign_all(node.node_id, [*groups, node.replicas.management], node.is_connected)
        await trio.sleep(RESEND_SECONDS)
