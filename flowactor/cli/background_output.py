"""Standard streams of a node that never block it.

Whatever the process writes to ``sys.stdout`` or ``sys.stderr`` is kept in memory, and a thread
passes it on. If nobody reads it, the rest is lost, and the node keeps running.
"""

import atexit
import io
import math
import os
import select
import sys
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from flowactor._support.fork_safety import FORKS
from flowactor._support.thread_errors import keep_running
from flowactor._support.timed_queue import sleep
from flowactor.concurrency.gil.system import monotonic
from flowactor.limits import OUTPUT_BYTES_MAX, OUTPUT_FLUSH_SECONDS

_PROMPT_WRITES_PER_SECOND: Final = 50
_COLLECTING_SECONDS: Final = 0.02
"""Waking the thread for each line takes the GIL away from the node several times. So once output is
frequent, as with a backlog of tasks, the thread lets it collect for this long.
"""


class BackgroundFile(io.RawIOBase):
    """Writes to a file descriptor in a thread. A forked child does not have that thread, so it
    writes directly.

    Args:
        descriptor: stays open.
        convert: changes each line, given without its end.
        flushes: ``flush`` waits for the thread. A process that may be killed needs this.
    """

    def __init__(
        self,
        descriptor: int,
        convert: Callable[[bytes], bytes] | None = None,
        *,
        flushes: bool = False,
    ) -> None:
        self._descriptor: Final = descriptor
        self._convert: Final = convert
        self._flushes: Final = flushes
        self._fork_depth: Final = FORKS.depth
        self._changed: Final = threading.Condition()
        self._waiting: list[bytes] = []
        self._size = 0  # the bytes that are waiting or being written
        self._lost = 0  # the bytes dropped since the last note about lost output
        self._is_writing = False
        self._rest = b""  # a line that has not ended
        name = f"output {descriptor}"
        threading.Thread(target=keep_running, args=(self._run,), name=name, daemon=True).start()

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        """Keep ``data`` for the thread. Never blocks."""
        given = bytes(data)
        if FORKS.depth != self._fork_depth:
            self._write_all(given if self._convert is None else self._converted(given))
            return len(given)
        with self._changed:
            if self._size + len(given) > OUTPUT_BYTES_MAX:
                self._lost += len(given)
                return len(given)
            note = f"{self._lost} bytes of output were lost here\n".encode() if self._lost else b""
            self._lost = 0
            self._waiting += [note, given]
            self._size += len(note) + len(given)
            self._changed.notify_all()
        return len(given)

    def flush(self) -> None:
        """Wait for the thread, but only if the file was created with ``flushes``."""
        if self._flushes:
            self.drain(OUTPUT_FLUSH_SECONDS)

    def drain(self, seconds: float) -> None:
        """Wait until everything is written, but no longer than this."""
        if FORKS.depth != self._fork_depth:
            return
        with self._changed:
            self._changed.wait_for(lambda: not (self._waiting or self._is_writing), seconds)

    def _run(self) -> None:
        # The times of the latest writes. Output does not count as frequent until they have pushed
        # out the initial ``-inf``.
        recent_writes = deque([-math.inf], maxlen=_PROMPT_WRITES_PER_SECOND)
        while True:
            with self._changed:
                self._is_writing = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._waiting)
                data = b"".join(self._waiting)
                self._waiting = []
                self._is_writing = True
            try:
                self._write_all(data if self._convert is None else self._converted(data))
            finally:
                with self._changed:
                    self._size -= len(data)
            recent_writes.append(monotonic())
            is_frequent = recent_writes[-1] - recent_writes[0] < 1
            if is_frequent and len(data) < io.DEFAULT_BUFFER_SIZE and not self._flushes:
                sleep(_COLLECTING_SECONDS)

    def _converted(self, data: bytes) -> bytes:
        assert self._convert is not None
        *lines, self._rest = (self._rest + data).split(b"\n")
        return b"".join(self._convert(line) + b"\n" for line in lines if line)

    def _write_all(self, data: bytes) -> None:
        view = memoryview(data)
        while view:
            try:
                view = view[os.write(self._descriptor, view) :]
            except BlockingIOError:  # another process has made the shared terminal non-blocking
                select.select([], [self._descriptor], [])
            except OSError:
                return  # closed, or the disk is full: what comes next may be written again


def replace_streams(
    convert: Callable[[str, bytes], bytes] | None = None, *, flushes: bool = False
) -> bool:
    """Replace ``sys.stdout`` and ``sys.stderr`` for the rest of this process. What they hold at its
    end is still written, unless nobody reads it. Returns False, and changes nothing, if the process
    belongs to another program that has replaced them.

    Args:
        convert: changes each line of a stream, given by its name.
        flushes: see ``BackgroundFile``.
    """
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is None:  # it was closed before Python started
            setattr(sys, name, Path(os.devnull).open("w"))  # noqa: SIM115  # until the end
            continue
        try:
            descriptor = stream.fileno()
        except (OSError, ValueError):
            return False
        stream.flush()
        change = None if convert is None else partial(convert, name)
        file: Any = BackgroundFile(descriptor, change, flushes=flushes)
        text = io.TextIOWrapper(file, stream.encoding, stream.errors, line_buffering=True)
        setattr(sys, name, text)
        atexit.register(file.drain, OUTPUT_FLUSH_SECONDS)
    return True
