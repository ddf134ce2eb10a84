"""Detects processes without working threads: uWSGI with threads turned off, and the monkey patches
of gevent and eventlet that Trio cannot run under.

Other patches are allowed, such as those that ``grequests`` applies before flowactor is imported.
"""

import logging
import os
import select
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final

import trio

from flowactor.errors import ConfigurationError

_LOGGER: Final = logging.getLogger("flowactor")
_PATCHERS: Final = (
    ("gevent.monkey", "is_module_patched", "threading"),
    ("eventlet.patcher", "is_monkey_patched", "thread"),
)
"""The module of each library, its test for a patch, and its name for the patch of threads."""


def refuse_green_threads(*, needs_new_loop: bool = True) -> None:
    """Check that this process has real threads and, for a new event loop, ``select.epoll``. Without
    them, a Trio event loop crashes or blocks all greenlets.

    Raises:
        ConfigurationError: gevent or eventlet has monkey-patched the standard library.
    """
    can_poll = hasattr(select, "epoll") or hasattr(select, "kqueue")
    if _has_green_threads() or (needs_new_loop and not can_poll):
        raise ConfigurationError(
            "flowactor cannot run in a process that gevent or eventlet has monkey-patched, because"
            " it needs real threads and select.epoll. Use threads or processes instead of"
            " greenlets, such as gunicorn --worker-class gthread or celery --pool threads, and do"
            " not apply the patch"
        )


@contextmanager
def without_gevent_patches() -> Iterator[None]:
    """Let ``gevent.monkey.patch_all`` do nothing in the block. A node imports the views of a Django
    project, which may patch the standard library for their web server, as ``grequests`` does.
    """
    try:
        monkey: Any = import_module("gevent.monkey")
    except ImportError:
        yield
        return

    def skip(*_args: object, **_kwargs: object) -> None:
        _LOGGER.warning("gevent's patch_all() is ignored, because flowactor needs real threads")

    patch_all, monkey.patch_all = monkey.patch_all, skip
    try:
        yield
    finally:
        monkey.patch_all = patch_all


def refuse_starved_threads() -> None:
    """Check that a node or a worker would also run between requests. A client needs no more than
    the time in which its caller waits.

    Raises:
        ConfigurationError: uWSGI keeps the GIL while it is idle.
    """
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        raise ConfigurationError(
            "a node or a worker cannot run in this process, because uWSGI has turned off Python's"
            " threads, so timers and steps would stop between requests. Start uWSGI with"
            " --enable-threads, or set enable-threads = true in its configuration"
        )


def warn_of_unprepared_forks() -> None:
    """Call before starting a thread. By default uWSGI forks without taking the GIL, so a worker
    hangs if another thread of the master had it at that moment.
    """
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "has_threads"):
        return
    is_master = uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid())
    if is_master and not (uwsgi.has_threads and "py-call-uwsgi-fork-hooks" in uwsgi.opt):
        _LOGGER.warning(
            "flowactor has started a thread in the master process of uWSGI, so a worker may hang"
            " when it is forked. Start uWSGI with --lazy-apps, or with --enable-threads and"
            " --py-call-uwsgi-fork-hooks"
        )


async def refuse_green_sockets() -> None:
    """Check that Trio can use new sockets. It binds the methods of the socket class when it is
    imported, and they do not accept the sockets of a later patch.

    Raises:
        ConfigurationError: gevent or eventlet has replaced sockets after Trio was imported.
    """
    if not socket.socket.__module__.startswith(("gevent", "eventlet")):
        return
    sender, receiver = trio.socket.socketpair()
    with sender, receiver:
        try:
            await sender.send(b"?")
        except TypeError:
            raise ConfigurationError(
                "flowactor cannot use the network, because gevent or eventlet has monkey-patched"
                " sockets after Trio was imported. Remove the patch, or apply it (or import"
                " grequests) before all other imports"
            ) from None


def _has_green_threads() -> bool:
    for module, function_name, patch_name in _PATCHERS:
        is_patched = getattr(sys.modules.get(module), function_name, None)
        if is_patched is not None and is_patched(patch_name):
            return True
    return False
