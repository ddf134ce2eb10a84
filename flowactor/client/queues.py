"""``client.queues``: queues at run time."""

from types import EllipsisType
from typing import Any

from attrs import evolve

from flowactor.client.calls.built_in_actors import BuiltInActors
from flowactor.client.connection.request_sender import RequestSender
from flowactor.errors import NotFound
from flowactor.identity import QUEUE_TYPE, shard_id
from flowactor.workflow import Queue, QueueView, Rate
from flowactor.workflow.starting.queues import queue_name


class Queues:
    """Manages the queues that apps have declared. Methods raise ``NotFound`` for an unknown queue.

    The shards of a queue are changed one after another, so repeat a call if it fails.
    """

    def __init__(self, sender: RequestSender) -> None:
        self._actors = BuiltInActors(sender, QUEUE_TYPE)

    async def list(self) -> tuple[QueueView, ...]:
        """All queues, by name."""
        views = [await self._view(key) for key in await self._actors.names() if "/" not in key]
        return tuple(filter(None, views))

    async def describe(self, queue: Queue | str) -> QueueView:
        """Return the queue's limits, its depth, and the age of its oldest run."""
        view = await self._view(name := queue_name(queue))
        if view is None:
            known = ", ".join([each.name for each in await self.list()]) or "none"
            raise NotFound(
                f"no node has declared a queue {name!r}; the declared queues are: {known}"
            )
        return view

    async def change(
        self,
        queue: Queue | str,
        *,
        concurrency: int | EllipsisType | None = ...,
        per_key: int | EllipsisType | None = ...,
        rate: Rate | EllipsisType | None = ...,
    ) -> None:
        """Change the given limits; None removes a limit. The change lasts until an app with a
        higher ``release`` declares the queue. Runs that have already started are not affected.
        """
        given: dict[str, Any] = {"concurrency": concurrency, "per_key": per_key, "rate": rate}
        limits = {name: value for name, value in given.items() if value is not ...}
        view = await self.describe(queue)
        await self._tell(view, "change", (evolve(view.queue, **limits), [*limits]))

    async def pause(self, queue: Queue | str, note: str = "") -> bool:
        """Stop admitting runs. New runs can still be queued. Returns False if already paused."""
        return await self._tell(await self.describe(queue), "pause", (note or "",))

    async def resume(self, queue: Queue | str) -> bool:
        """Resume admitting runs. Returns False if the queue was not paused."""
        return await self._tell(await self.describe(queue), "pause", (None,))

    async def _tell(self, view: QueueView, name: str, args: tuple[Any, ...]) -> bool:
        shards = [shard_id(view.name, shard) for shard in range(view.actors)]
        changed = [await self._actors.update(shard, name, *args) for shard in shards]
        return any(changed)

    async def _view(self, name: str) -> QueueView | None:
        view: QueueView | None = await self._actors.view(name)
        if view is None:
            return None
        for shard in range(1, view.actors):
            if part := await self._actors.view(shard_id(name, shard)):
                view = evolve(
                    view,
                    waiting=view.waiting + part.waiting,
                    running=view.running + part.running,
                    deadlocked=view.deadlocked + part.deadlocked,
                    oldest=min(filter(None, (view.oldest, part.oldest)), default=None),
                    paused=view.paused or part.paused,
                )
        return view
