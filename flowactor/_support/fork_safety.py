"""Keeps flowactor's sockets and pipes out of forked child processes.

A child of ``os.fork`` inherits every file descriptor, and may outlive its parent. It would keep the
node's ports bound, and the other ends of the node's connections would not see them close. So each
child replaces these descriptors with ``/dev/null``. It does not close them, because the objects
that own them still exist and would later close an unrelated file with the same number.

A server that forks from C, such as uWSGI, does not call Python's fork handlers. So modules register
theirs with ``after_fork``, and ``notice_fork`` calls them late. Call it before anything that starts
or waits for a thread of flowactor, and before creating anything that a handler would discard.
"""

import _socket
import os
import stat
import sys
from _thread import RLock
from collections.abc import Callable, Iterator
from contextlib import suppress
from os import getpid
from typing import Any, Final, Protocol, TypeVar
from weakref import WeakSet

_ALL_HOSTS: Final = ("0.0.0.0", "::")  # noqa: S104  # compared, not bound


class _File(Protocol):
    def fileno(self) -> int: ...


class _Listener(_File, Protocol):
    def getsockname(self) -> Any: ...


F = TypeVar("F", bound=_File)
L = TypeVar("L", bound=_Listener)


class _Forks:
    """Counts forks.

    Attributes:
        depth: the number of forks that led to this process. An object that stores this number can
            tell later whether it is a copy in a child.
        events: increases just before and just after this process forks.
        process: the id of the last process in which the handlers have run.
    """

    depth = 0
    events = 0
    process = getpid()


FORKS: Final = _Forks()
_FILES: Final[WeakSet[_File]] = WeakSet()
_LISTENERS: Final[WeakSet[_Listener]] = WeakSet()
_HANDLERS: Final[list[Callable[[], object]]] = []
_NOTICING: Final = RLock()


def after_fork(handler: Callable[[], object]) -> None:
    """Call the handler in each child process, even if Python was not told about the fork."""
    notice_fork()
    _HANDLERS.append(handler)


def notice_fork() -> None:
    """Run the handlers if this process is a child in which they have not run yet."""
    if FORKS.process != getpid():
        with _NOTICING:
            if FORKS.process != getpid():
                # Trio would hand work to the idle threads of the parent.
                cache = sys.modules.get("trio._core._thread_cache")
                # ``tuple`` is a no-op here, for when Trio is not loaded or lacks this function.
                getattr(cache, "clear_worker_threads", tuple)()
                _in_child()


def hide_from_forks(file: F) -> F:
    """Keep a socket or pipe out of the children that are forked from now on, and return it."""
    notice_fork()
    _FILES.add(file)
    return file


def hide_port_from_forks(listener: L) -> L:
    """Like ``hide_from_forks``, for a listening socket and all connections that it accepts.

    The child finds these connections by their local address. Registering each one would miss those
    that another thread is accepting at the moment of the fork.
    """
    notice_fork()
    _LISTENERS.add(listener)
    return listener


def _count() -> None:
    FORKS.events += 1


def _in_child() -> None:
    FORKS.depth += 1
    try:
        _hide_descriptors()
        for handler in _HANDLERS:
            handler()
    finally:
        FORKS.process = getpid()


def _hide_descriptors() -> None:
    """Replace the registered files, listeners and accepted connections with ``/dev/null``."""
    hidden = set(map(_descriptor_of, _FILES)) - {-1}
    addresses = {each.getsockname()[:2] for each in _LISTENERS if each.fileno() != -1}
    _FILES.clear()
    _LISTENERS.clear()
    if addresses:
        hidden.update(
            descriptor
            for descriptor, host, port in _bound_sockets()
            if any((each, port) in addresses for each in (host, *_ALL_HOSTS))
        )
    if hidden:
        null = os.open(os.devnull, os.O_RDWR)
        for descriptor in hidden:
            os.dup2(null, descriptor, inheritable=False)
        os.close(null)


def _descriptor_of(file: _File) -> int:
    try:
        return file.fileno()
    except ValueError:  # a closed file; a closed socket returns -1
        return -1


def _bound_sockets() -> Iterator[tuple[int, str, int]]:
    """Yield the descriptor, local host and local port of each TCP socket of this process."""
    try:
        descriptors = list(map(int, os.listdir("/dev/fd")))  # noqa: PTH208  # only the names
    except OSError:  # there is no /proc
        descriptors = list(range(min(os.sysconf("SC_OPEN_MAX"), 65_536)))
    # With a default timeout, wrapping a descriptor would make it non-blocking in the parent, too.
    timeout = _socket.getdefaulttimeout()
    _socket.setdefaulttimeout(None)
    try:
        for descriptor in descriptors:
            with suppress(OSError):
                if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                    yield from _address_of(descriptor)
    finally:
        _socket.setdefaulttimeout(timeout)


def _address_of(descriptor: int) -> Iterator[tuple[int, str, int]]:
    wrapped = _socket.socket(fileno=descriptor)  # gevent replaces the class in ``socket``
    try:
        is_internet = wrapped.family in (_socket.AF_INET, _socket.AF_INET6)
        if is_internet and wrapped.type == _socket.SOCK_STREAM:
            host, port = wrapped.getsockname()[:2]
            yield descriptor, host, port
    finally:
        wrapped.detach()


os.register_at_fork(before=_count, after_in_parent=_count, after_in_child=_in_child)
