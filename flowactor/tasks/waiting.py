"""Keeps a task from waiting for a task that it has enqueued.

The waiting task holds a slot, so enough of them block their queue forever. Even one stalls a
deploy: its node waits for it, and meanwhile starts no other task.

**Why not allow it for another queue.** The deploy would stall just the same.
"""

from typing import Any

from flowactor.client.handle import WorkflowHandle
from flowactor.errors import WorkflowMisuse
from flowactor.protocol.requests import Ended
from flowactor.sync.handle import WorkflowHandle as BlockingHandle
from flowactor.workflow import Span, span_seconds
from flowactor.workflow.steps.calls import current_step


def refuse_wait_in_task(timeout: Span | None) -> None:
    """Raise ``WorkflowMisuse`` if the caller is a task, unless it does not wait at all."""
    step = current_step()
    if step is not None and step.task and span_seconds(timeout) > 0:
        raise WorkflowMisuse(
            f"the task {step.task} must not wait for another task, because that can block its queue"
            " forever, and stalls deploys. The other task was enqueued. To get its result, call it"
            " directly instead of enqueueing it, or await it in a workflow"
        )


class BlockingTaskHandle(BlockingHandle[Any]):
    """What ``enqueue`` returns."""

    def __init__(self, handle: BlockingHandle[Any]) -> None:
        sender, result_type = handle._sender, handle._result_type  # noqa: SLF001  # its base class
        super().__init__(sender, handle.id, handle.run_id, result_type)

    def wait(self, timeout: Span | None = None) -> Ended:
        """See ``WorkflowHandle``."""
        refuse_wait_in_task(timeout)
        return super().wait(timeout)


class TaskHandle(WorkflowHandle[Any]):
    """What ``aenqueue`` returns outside a workflow."""

    def __init__(self, handle: WorkflowHandle[Any]) -> None:
        sender, result_type = handle._sender, handle._result_type  # noqa: SLF001  # its base class
        super().__init__(sender, handle.id, handle.run_id, result_type)

    async def wait(self, timeout: Span | None = None) -> Ended:
        """See ``WorkflowHandle``."""
        refuse_wait_in_task(timeout)
        return await super().wait(timeout)
