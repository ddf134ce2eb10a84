"""Remembers the decimal context that late imports leave.

A module may configure ``decimal`` at its top. That affects only the thread that imports it, and the
module of a task may be imported by any thread, long after the node has started. So the result is
remembered here for each new module. Late imports build on each other, as they would in one thread.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from flowactor._support.decimal_settings import current_settings, use_settings

_SETTINGS_BY_MODULE: Final[dict[str, str]] = {}
"""In the order of the imports. It stays empty until an import changes the context."""


@contextmanager
def noting_decimals() -> Iterator[None]:
    """Surround imports. The block may change the caller's decimal context."""
    if _SETTINGS_BY_MODULE:
        *_, latest = list(_SETTINGS_BY_MODULE.values())
        use_settings(latest)
    known, before = set(sys.modules), current_settings()
    try:
        yield
    finally:  # the modules that a failed import has completed are not imported again
        after = current_settings()
        if _SETTINGS_BY_MODULE or after != before:
            _SETTINGS_BY_MODULE.update(dict.fromkeys(set(sys.modules) - known, after))


def use_decimals_of(module: str) -> None:
    """Give the caller the decimal context that the late import of this module has left, if any."""
    if settings := _SETTINGS_BY_MODULE.get(module):
        use_settings(settings)
