"""Notices what handlers change after ``continue_as_new`` has taken its arguments.

A wallet passes on its balance while a deposit is still in a step. The handler then adds to the
balance of the old object, and the new object never learns of it. Nothing reveals which attributes
the arguments were computed from, so any change counts, and parks the run.

Changes by ``run`` itself do not count. Nor do changes by an update that the run's end has
cancelled, because its caller is told that it has failed. To tell them apart, the object is compared
whenever a task of another ``_Author`` gets a turn. The comparison only decides whether an
activation is recorded, so it need not be deterministic.

The fix must replay the history of the parked run, which may already have cancelled timers and held
messages back. Waiting for the handlers before the call would not do that. So the fix is a function
that computes the arguments again at the end (``continue_as_new(..., arguments=...)``).
"""

import enum
import sys
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cached_property
from types import ModuleType, SimpleNamespace
from typing import Any, Final

from flowactor.workflow.engine.read_only import fields_of
from flowactor.workflow.engine.tasks import Task

_COLLECTIONS: Final = (list, tuple, deque, set, frozenset)
_ATOMS: Final = frozenset({str, int, float, bool, bytes, type(None)})


class _Author(enum.Enum):
    RUN = enum.auto()
    HANDLER = enum.auto()
    CANCELLED_UPDATE = enum.auto()


class LateChanges:
    """Watches a workflow object from the call of ``continue_as_new`` until its last task has ended.

    Args:
        instance: the workflow object, or None if its changes do not matter.
        root_path: the path of the main task.
        at_end: is called with the sorted names of the attributes that handlers have changed.
    """

    def __init__(
        self, instance: object, root_path: tuple[int, ...], at_end: Callable[[list[str]], None]
    ) -> None:
        self._instance: Final = instance
        self._depth: Final = len(root_path)
        self._at_end: Final = at_end
        self._cancelled: Final[set[tuple[int, ...]]] = set()  # the paths of such updates
        self._has_cancelled_succeeded = False  # one of them has returned a result all the same
        self._author = _Author.RUN  # of the latest turn
        self._before: dict[str, list[object]] = {}  # the state when that author took over
        self._changed: Final[dict[_Author, set[str]]] = {author: set() for author in _Author}

    def cancelled(self, handler: Task) -> None:
        """Note that the run's end has cancelled an update."""
        self._cancelled.add(handler.path)

    def has_succeeded(self, handler: Task) -> None:
        """Note that the caller of an update gets a result."""
        self._has_cancelled_succeeded |= handler.path in self._cancelled

    def before_turn(self, task: Task) -> None:
        """Call this before a task resumes."""
        top = task.path[: self._depth + 1]
        if top in self._cancelled:
            self._switch_to(_Author.CANCELLED_UPDATE)
        else:
            is_handler = len(top) > self._depth and top[-1] < 0
            self._switch_to(_Author.HANDLER if is_handler else _Author.RUN)

    def conclude(self) -> None:
        """Call this when the last task has ended."""
        self._switch_to(_Author.RUN)
        changed = self._changed[_Author.HANDLER]
        if self._has_cancelled_succeeded:
            changed |= self._changed[_Author.CANCELLED_UPDATE]
        self._at_end(sorted(changed))

    def _switch_to(self, author: _Author) -> None:
        if author is self._author or self._instance is None:
            return
        fields = _fields(self._instance)
        now = {name: _content(value, self._instance) for name, value in fields.items()}
        self._changed[self._author].update(
            name
            for name in {*self._before, *now}
            if _differs(self._before.get(name), now.get(name))
        )
        self._author = author
        self._before = now


def _differs(before: object, now: object) -> bool:
    try:
        return before != now
    except Exception:  # noqa: BLE001  # a value was replaced by one that cannot be compared with it
        return True


def _content(value: object, instance: object) -> list[object]:
    """List a value and everything inside it, so that a change in place changes the list. A deep
    copy would not do, because many objects cannot be copied, or never equal their copy.
    """
    content: list[object] = []
    seen = {id(instance)}
    waiting = [value]
    while waiting:
        part = waiting.pop()
        content.append(part)
        if type(part) not in _ATOMS and id(part) not in seen:
            seen.add(id(part))
            with suppress(Exception):  # users' classes may raise anything
                waiting += _parts(part)
    return content


def _parts(value: Any) -> Iterable[object]:
    if isinstance(value, dict):
        return (len(value), *value, *value.values())
    if isinstance(value, _COLLECTIONS):
        return (len(value), *value)
    with suppress(TypeError, ValueError):
        return (bytes(memoryview(value)),)  # such as a bytearray or an array of numbers
    package, _, _ = type(value).__module__.partition(".")
    is_standard = package in sys.stdlib_module_names and package != "__main__"
    # Loggers, classes and modules lead to the state of the whole process.
    if isinstance(value, type | ModuleType) or (is_standard and type(value) is not SimpleNamespace):
        return ()
    fields = _fields(value)
    if package == "flowactor":  # the private state of locks and handles is not the user's
        fields = {name: part for name, part in fields.items() if not name.startswith("_")}
    return (*fields, *fields.values())


def _fields(value: object) -> dict[str, object]:
    """The attributes of an object, without those that merely reading it creates."""
    return {
        name: part
        for name, part in fields_of(value).items()
        if not isinstance(getattr(type(value), name, None), cached_property)
    }
