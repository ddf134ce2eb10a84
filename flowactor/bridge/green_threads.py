"""Detects gevent and eventlet, whose monkey patches Trio cannot run under."""

import select
import sys
from typing import Final

from flowactor.errors import ConfigurationError

__all__ = ["refuse_green_threads"]

_PATCHERS: Final = (
    ("gevent.monkey", "is_module_patched", ("threading", "select", "socket")),
    ("eventlet.patcher", "is_monkey_patched", ("thread", "select", "socket")),
)
"""The module of each library, its test for a patch, and the patches that break an event loop."""


def refuse_green_threads() -> None:
    """Check that this process has real threads and sockets. Without them, an event loop of Trio
    crashes or blocks all greenlets.

    Raises:
        ConfigurationError: gevent or eventlet has monkey-patched the standard library.
    """
    if library := _patcher():
        raise ConfigurationError(
            f"flowactor cannot run in a process that {library} has monkey-patched, because it needs"
            " real threads and select.epoll. Use threads or processes instead of greenlets, such as"
            " gunicorn --worker-class gthread or celery --pool threads, and do not apply the patch"
        )


def _patcher() -> str:
    for module, test, patches in _PATCHERS:
        is_patched = getattr(sys.modules.get(module), test, None)
        if is_patched is not None and any(map(is_patched, patches)):
            return module.partition(".")[0]
    return "" if hasattr(select, "epoll") or hasattr(select, "kqueue") else "gevent or eventlet"
