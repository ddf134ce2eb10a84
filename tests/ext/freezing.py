"""Faults that close no socket, at any request that a process sends to its database.

A killed process closes its connections, and the server then releases its locks. A machine that
freezes or loses power does not. So a forked process talks to the database through a proxy, which
counts its requests, and keeps its connections open whatever happens to it. A request is what the
driver sends at once, which includes the login and the parts of a prepared statement.
"""

import gc
import itertools
import os
import signal
import socket
import threading
import traceback
import warnings
from contextlib import ExitStack, contextmanager, suppress

from tests.ext.conftest import HOST

CHILD_SECONDS_MAX = 100


class Proxy(ExitStack):
    """Forwards a loopback port to ``target``. With ``keeps_sessions``, a client's end is hidden.

    ``on_request(data)`` is called before each request is forwarded.
    """

    def __init__(self, target, on_request=lambda _: None):
        super().__init__()
        self._target, self.on_request = target, on_request
        self._listener = socket.create_server((HOST, 0))
        self.port = self._listener.getsockname()[1]
        self._pairs, self._silent = [], set()
        self.keeps_sessions = self.is_down = False
        accepting = threading.Thread(target=self._accept, daemon=True)
        accepting.start()
        self.callback(self._end, accepting)

    def silence(self, *, ends_sessions):
        """Drop all traffic of the connections that are open now. New connections work."""
        for near, far in list(self._pairs):
            self._silent |= {near, far}
            if ends_sessions:  # as after a failover
                shut_down(far)

    def disconnect(self):
        """Close the connections that are open now, at both ends."""
        for pair in list(self._pairs):
            for each in pair:
                shut_down(each)

    def _accept(self):
        with suppress(OSError):  # the listener was shut down
            while True:
                near, _ = self._listener.accept()
                if self.is_down:
                    shut_down(near)
                    near.close()
                    continue
                far = socket.create_connection((HOST, self._target))
                self._pairs.append((near, far))
                for pair in ((near, far, True), (far, near, False)):
                    pair[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._copy, args=pair, daemon=True).start()

    def _copy(self, source, sink, is_request):
        with suppress(OSError):
            while data := source.recv(65536):
                if is_request and source not in self._silent:
                    self.on_request(data)
                if source not in self._silent:
                    sink.sendall(data)
        if source not in self._silent and not (is_request and self.keeps_sessions):
            shut_down(sink)

    def _end(self, accepting):
        shut_down(self._listener)
        accepting.join()
        self.disconnect()
        for each in (self._listener, *itertools.chain(*self._pairs)):
            each.close()


def shut_down(connection):
    """Unlike ``close``, this also affects the copies that forked processes have."""
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


class Child:
    """A forked process that calls ``function`` once it is started. It must not use connections that
    its parent has opened.
    """

    def __init__(self, function):
        self.code = None
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # other threads
            self.pid = os.fork()
        if self.pid == 0:
            code = 1
            try:
                gc.disable()  # a collection would copy the parent's memory
                os.kill(os.getpid(), signal.SIGSTOP)
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(CHILD_SECONDS_MAX)
                function()
                code = 0
            except BaseException:  # noqa: BLE001 - the child must never return into pytest
                os.write(2, traceback.format_exc().encode())
            finally:
                os._exit(code)
        self.wait()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def send(self, number):
        if self.code is None:
            with suppress(ProcessLookupError):  # it has just ended
                os.kill(self.pid, number)

    def start(self):
        """Let the process begin, or wake it."""
        self.send(signal.SIGCONT)
        return self

    def wait(self):
        """Wait until the process is frozen or has ended. Return its exit code, or None."""
        if self.code is None:
            _, status = os.waitpid(self.pid, os.WUNTRACED)
            if not os.WIFSTOPPED(status):
                self.code = os.waitstatus_to_exitcode(status)
        return self.code

    def kill(self):
        self.send(signal.SIGKILL)
        while self.wait() is None:
            pass


@contextmanager
def struck(port, function, when, fault):
    """Call ``function(port)`` in a child, with the port of a proxy in front of ``port``. Call
    ``fault(proxy, child)`` at the request that ``when`` selects: its number, counted from 0, or a
    part of its bytes. Yields the child once it is frozen or has ended, or None if it has finished
    without such a request.
    """
    numbers, strikes = itertools.count(), []

    def on_request(data):
        is_chosen = when in data if isinstance(when, bytes) else next(numbers) == when
        if is_chosen and not strikes:
            strikes.append(data)
            fault(proxy, child)

    with Proxy(port, on_request) as proxy, Child(lambda: function(proxy.port)) as child:
        code = child.start().wait()
        proxy.on_request = lambda _: None
        assert code in (None, 0), "the child has failed or has hung: see its output"
        yield child if strikes else None


def freeze(proxy, child):
    """The request still reaches the server, but the process never sees the answer."""
    proxy.keeps_sessions = True
    child.send(signal.SIGSTOP)


def fail_over(proxy, _child):
    """The server loses the process's sessions, and the process is not told."""
    proxy.silence(ends_sessions=True)


def cut_off(proxy, _child):
    """Neither the server nor the process is told that their connections are dead."""
    proxy.silence(ends_sessions=False)
