"""Records which asyncio task has created another, and which tasks have awaited it.

asyncio knows neither. While an attempt runs, a task factory therefore wraps the factory of its
event loop. It notes the tasks that the attempt creates, and leaves all others alone.

Functions such as ``asyncio.gather`` await a task by giving it a callback, so the task's
``add_done_callback`` is wrapped too. Only callbacks from the module of ``gather`` count, because
programs also add callbacks to the tasks that they merely start.
"""

import asyncio
from collections.abc import Coroutine
from contextvars import Context, ContextVar
from types import MethodType
from typing import Any, Final

from attrs import define

from flowactor.workflow.steps.own_cancellation import Cancellations

Task = asyncio.Task[Any]

_BODY: Final[ContextVar["Origin | None"]] = ContextVar("flowactor_attempt_body", default=None)
"""Identifies the attempt in a callback of the event loop, which has no task. A thread uses such a
callback to start a coroutine, as in ``async_to_sync``."""


@define(eq=False)
class Origin:
    """What is known about one task of an attempt.

    While the task runs, this object is bound to it as its ``add_done_callback``. A step may create
    many tasks, and a closure for each would keep the garbage collector busy.

    Attributes:
        unfinished: the created tasks of the whole attempt that have not ended.
        creator: None for the attempt's body.
        awaiters: the tasks of the attempt that have awaited it, as with ``gather`` or ``wait``.
        is_shielded: one of them has used ``asyncio.shield``.
        is_shared: a task outside the attempt has awaited it.
    """

    factory: "OriginFactory"
    unfinished: "dict[Task, Origin]"
    creator: "Origin | None" = None
    awaiters: "tuple[Origin, ...]" = ()
    is_shielded: bool = False
    is_shared: bool = False
    has_ended: bool = False

    def __call__(self, task: Task, callback: Any, **options: Any) -> None:
        """Add a callback to the task, and note who awaits the task with it."""
        type(task).add_done_callback(task, callback, **options)
        if getattr(callback, "__module__", None) != asyncio.gather.__module__:
            return
        awaiter = self.factory.origin_of_caller()
        if awaiter is not None and awaiter.unfinished is self.unfinished:
            self.is_shielded |= callback.__qualname__.startswith("shield.")
            if awaiter not in self.awaiters:
                self.awaiters += (awaiter,)
        elif asyncio.current_task(task.get_loop()) is not None:
            self.is_shared = True


class OriginFactory:
    """The task factory of an event loop in which attempts are running."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.cancellations: Final = Cancellations()
        self._loop: Final = loop
        self._wrapped: Final[Any] = loop.get_task_factory()
        self._origins: Final[dict[Task | None, Origin]] = {}
        # An eager task runs inside the call that creates it, before it is in ``_origins``.
        self._starting: Origin | None = None
        self._callback_context: Final = Context()  # saves a copy for each task

    def __getattr__(self, name: str) -> Any:
        """Let libraries recognize the wrapped factory, as AnyIO does with the eager one."""
        return getattr(self._wrapped, name)

    def add_body(self, body: Task) -> Origin:
        """Start noting the tasks that this task creates."""
        origin = self._origins[body] = Origin(self, {})
        _BODY.set(origin)
        return origin

    def remove_body(self, body: Task, origin: Origin) -> None:
        """Forget an attempt. The last one gives the event loop its own factory back."""
        self._origins.pop(body, None)
        origin.has_ended = True
        for task in list(origin.unfinished):
            task.remove_done_callback(self._forget)
            self._forget(task)
        installed: object = self._loop.get_task_factory()
        if not self._origins and installed is self:
            self._loop.set_task_factory(self._wrapped)

    def __call__(
        self, loop: asyncio.AbstractEventLoop, body: Coroutine[Any, Any, Any], **options: Any
    ) -> Task:
        creator = self.origin_of_caller() or self._origin_of_callback()
        origin = creator and Origin(self, creator.unfinished, creator)
        outer, self._starting = self._starting, origin
        try:
            if self._wrapped is None:
                task = asyncio.Task(body, loop=loop, **options)
            else:
                task = self._wrapped(loop, body, **options)
        finally:
            self._starting = outer
        if origin is not None:
            self._track(task, origin)
        return task

    def origin_of_caller(self) -> Origin | None:
        """Return the origin of the running task, or None if it belongs to no attempt."""
        return self._origins.get(asyncio.current_task(self._loop), self._starting)

    def _origin_of_callback(self) -> Origin | None:
        """Return the origin of the running body that has caused this callback, if there is one."""
        body = _BODY.get()
        if body is None or body.has_ended or body.factory is not self:
            return None
        return body if asyncio.current_task(self._loop) is None else None

    def _track(self, task: Task, origin: Origin) -> None:
        origin.has_ended = task.done()
        if not origin.has_ended:
            self._origins[task] = origin.unfinished[task] = origin
            task.add_done_callback(self._forget, context=self._callback_context)
            # The program's factory chooses the class of the task, so a subclass cannot do this.
            task.add_done_callback = MethodType(origin, task)  # type: ignore[method-assign]

    def _forget(self, task: Task) -> None:
        if origin := self._origins.pop(task, None):
            origin.has_ended = True
            del origin.unfinished[task], task.add_done_callback


def factory_of(loop: asyncio.AbstractEventLoop) -> OriginFactory:
    """Return the loop's ``OriginFactory``, and install it if necessary."""
    installed: object = loop.get_task_factory()
    if isinstance(installed, OriginFactory):
        return installed
    factory = OriginFactory(loop)
    loop.set_task_factory(factory)  # type: ignore[arg-type]  # typeshed wants a generic one
    return factory


def direct_awaiters(task: Task) -> list[Task]:
    """Return the tasks that are suspended in ``await task``.

    Such a task adds its callback without calling ``add_done_callback``. The only public way to see
    callbacks is ``remove_done_callback``, which compares each of them with its argument.
    """
    collector = _CallbackCollector()
    task.remove_done_callback(collector)
    owners = (getattr(callback, "__self__", None) for callback in collector.callbacks)
    return [owner for owner in owners if isinstance(owner, asyncio.Task)]


class _CallbackCollector:
    """Equals nothing, and keeps everything that it is compared with."""

    __hash__ = object.__hash__

    def __init__(self) -> None:
        self.callbacks: Final[list[object]] = []

    def __call__(self, _task: Task) -> None:
        raise AssertionError("it is never added to a task")

    def __eq__(self, other: object) -> bool:
        self.callbacks.append(other)
        return False
