"""Tells a higher layer which classes of the program occur in payloads, before an object of the
class is decoded. Type hints cannot tell: a payload may also name a subclass, or have no hint.

The watcher is ``workflow.guards.set_order``, which recompiles the methods of these classes so that
they iterate over sets in a fixed order. The watchdog of workflow code checks ``is_announcing``, so
that the time for compiling does not count against a run.
"""

import functools
from collections.abc import Callable
from typing import Final

_CLASSES: Final[list[type]] = []
"""All classes announced so far, for watchers that are added later."""
_IN_PROGRESS: Final[list[type]] = []
_WATCHERS: Final[list[Callable[[type], object]]] = []


@functools.cache
def announce(cls: type) -> None:
    """Report a class whose objects are stored."""
    _CLASSES.append(cls)
    try:
        _IN_PROGRESS.append(cls)
        for watcher in _WATCHERS:
            watcher(cls)
    finally:
        _IN_PROGRESS.pop()


def is_announcing() -> bool:
    """True while the watchers are working on a class, in any thread."""
    return bool(_IN_PROGRESS)


def watch_classes(watcher: Callable[[type], object]) -> None:
    """Call ``watcher`` at least once with each class that was or will be announced."""
    if watcher not in _WATCHERS:
        _WATCHERS.append(watcher)
        for cls in [*_CLASSES]:
            watcher(cls)
