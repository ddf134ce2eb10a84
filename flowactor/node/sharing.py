"""Shares one node among several processes of a machine, such as the workers of a web server.

Every process competes for a file lock. The process that has the lock runs the node and listens on a
Unix socket in the data directory. Every process, including the holder, is a client of that socket.
When the holder exits or dies, another process gets the lock, and the clients reconnect with the
same sessions, so a request that they send again is still applied only once.

These rules hold:

1. The lock is taken before the directory is opened, and released after it is closed.
2. A killed holder may lose the lock just before its port and its other files. It also leaves its
   socket behind, so a new holder that finds a socket retries a failed start for 2 s.
3. An error during entering is raised. A later one is logged, and the process competes again after a
   backoff.
4. A process that is leaving no longer competes. Its client stays open until the drain is over,
   because steps may use it.
5. A process that was forked from the holder never competes, because it has a copy of SQLite's locks
   and shared memory.

The socket needs no credentials, because only the directory's owner can reach it. The option is
explicit because a second process on one directory is usually a mistake. The simulator does not
cover this module: to a cluster, a takeover is a restart of the node.

**Why.** Web applications have several workers, but only one process can open a data directory.
Connecting over TCP would require credentials and an address file that can go stale. A background
process would outlive deployments, and could not share the application's event loop. A cluster
member for each worker would copy all data whenever a worker is recycled.

**Costs.** All steps run in one worker, which may still have the old code during a rolling reload.
Requests wait while the node restarts. A frozen holder keeps the lock until it is killed, because it
could otherwise wake up and write to the same files.
"""

import logging
import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, contextmanager
from pathlib import Path
from random import Random
from typing import Final

import trio

from flowactor._support.fork_safety import after_fork
from flowactor._support.private_files import make_private_directory
from flowactor.client import Client
from flowactor.client.connection.connect import dial_one_cluster
from flowactor.client.connection.remote import RemoteChannel
from flowactor.concurrency import single_error
from flowactor.concurrency.bridge import LoopPortal
from flowactor.errors import (
    ConfigurationError,
    DeadlineExceeded,
    FlowactorError,
    StorageError,
    StorageRefused,
    Unavailable,
)
from flowactor.limits import (
    SHARED_POLL_SECONDS,
    SHARED_RELEASE_SECONDS,
    SHARED_RETRY_SECONDS_MAX,
    SHARED_RETRY_SECONDS_MIN,
    SHARED_START_SECONDS,
)
from flowactor.machine.owners.waits import Occasion, wait_for
from flowactor.node.assembly import Assembly
from flowactor.node.directories import SHARED_FOLDER
from flowactor.node.drain import drain
from flowactor.node.key_checks import check_sharing_process
from flowactor.node_config import NodeConfig
from flowactor.ports import Connection, Entropy
from flowactor.security.key_file import read_ring
from flowactor.steps.worker import IMPORTING_MAIN
from flowactor.storage.file_locks import FileLock, Locked
from flowactor.transport.backoff import Backoff
from flowactor.transport.hello import Hello
from flowactor.transport.system import UnixNetwork
from flowactor.transport.websocket import WebSocketTransport
from flowactor.workflow import App

_LOGGER: Final = logging.getLogger("flowactor")
_ADDRESS: Final = "shared-node:1"
"""The transport needs a ``HOST:PORT``, but ``UnixNetwork`` has only one socket and ignores it."""

_OPEN: Final[list[Path]] = []
"""The data directories of the embedded nodes that run in this process."""
_INHERITED: Final[set[Path]] = set()
"""Data directories that were open when this process was forked. It must never open them, because
SQLite would reuse its copy of the parent's locks and shared memory.
"""


class SharedNode:
    """The part of one process in a shared node. Create it in the node's event loop.

    Args:
        run: runs a new node for the duration of a block.

    Attributes:
        client: works whichever process runs the node.
        portal: lets other event loops and threads call into this one.
    """

    client: Client
    portal: LoopPortal

    def __init__(
        self,
        app: App,
        config: NodeConfig,
        entropy: Entropy,
        run: Callable[[], AbstractAsyncContextManager[Assembly]],
    ) -> None:
        self._app: Final = app
        self._data: Final = config.data.resolve()
        self._folder: Final = self._data / SHARED_FOLDER
        self._socket: Final = self._folder / "socket"
        self._stop_wait: Final = wait_for(Occasion.SHARED_STOP, config.drain)
        self._entropy: Final = entropy
        self._run: Final = run
        # A local socket needs no random WebSocket masks, and is faster without them.
        self._transport: Final = WebSocketTransport(UnixNetwork(self._socket), random_masks=False)
        self._levels: Final[dict[str, int]] = {}  # the node's feature level, set by each handshake
        self._keys: Final = config.keys
        self._holder: Hello | None = None  # the holder's latest handshake
        self._dial_holder: Final = dial_one_cluster(
            self._transport, self._levels, on_greeted=self._on_greeted
        )
        # ``withdraw`` sets the first event, and ``_compete`` sets the second when it has ended.
        self._must_withdraw: Final = trio.Event()
        self._has_withdrawn: Final = trio.Event()
        self._is_entered = False  # the block has begun, so errors are logged instead of raised
        self._has_lock = False  # this process is the holder, though its node may still be starting
        self._obstacle = ""  # why this process does not take over

    @asynccontextmanager
    async def joined(self) -> AsyncIterator[None]:
        """Be a client of the node during this block, and run the node if no other process does.

        Raises (on entering):
            FlowactorError: this process got the lock, and the node did not start.
            ConfigurationError: this process and the holder have different keys.
        """
        if IMPORTING_MAIN.is_set():  # the script would run again, as a client of its own node
            raise ConfigurationError(
                "the worker process of a step has imported the main script, which starts a node:"
                ' start it under if __name__ == "__main__"'
            )
        with self._file_errors():
            make_private_directory(self._data)
            # The socket grants all rights, so only the owner of the data may reach it.
            self._folder.mkdir(exist_ok=True, mode=0o700)
            self._folder.chmod(0o700)
        channel = RemoteChannel(
            (_ADDRESS,), self._dial, self._entropy.seed(), self._levels, SHARED_POLL_SECONDS
        )
        async with trio.open_nursery() as nursery:
            self.portal = LoopPortal(nursery)
            client = Client(channel, entropy=self._entropy, home=self.portal)
            self.client = client
            nursery.start_soon(self._compete, name="holder of the shared node")
            nursery.start_soon(channel.run_lazily, name="client of the shared node")
            await self._wait_for_node(channel.has_connected)
            self._check_keys()
            self._is_entered = True
            yield
            await self.withdraw()  # the client stays open meanwhile, because steps may use it
            nursery.cancel_scope.cancel()

    async def withdraw(self) -> None:
        """Stop competing for the lock. A holder first drains and stops the node."""
        self._must_withdraw.set()
        await self._has_withdrawn.wait()

    # -- as a client ------------------------------------------------------------------------------

    async def _wait_for_node(self, has_connected: trio.Event) -> None:
        """Wait for the first connection. A slow or frozen holder must not keep this process from
        starting, but a start of its own is always awaited, so that its error is raised.
        """
        with trio.move_on_after(SHARED_START_SECONDS):
            await has_connected.wait()
        if self._has_lock:
            await has_connected.wait()
        if not has_connected.is_set():
            _LOGGER.warning(
                "the process that runs the node of %s has not answered within %g s; requests will"
                " wait for it",
                self._data,
                SHARED_START_SECONDS,
            )

    def _on_greeted(self, holder: Hello) -> None:
        self._holder = holder

    def _check_keys(self) -> None:
        """Refuse to start with other encryption keys than the holder's. Only the holder's keys take
        effect, so a difference would otherwise go unnoticed.
        """
        if self._holder is not None and not self._has_lock:
            ring = None if self._keys is None else read_ring(self._keys)
            check_sharing_process(ring, self._holder, self._data)

    async def _dial(self, address: str) -> Connection:
        try:
            return await self._dial_holder(address)
        except Unavailable as error:
            raise Unavailable(
                f"no process serves the shared node of {self._data}: {self._obstacle or error}"
            ) from error

    # -- as the holder ----------------------------------------------------------------------------

    async def _compete(self) -> None:
        """Run the node whenever this process gets the lock. If the node fails, this process is an
        ordinary client again, and gives the others a head start before it competes again.
        """
        backoff = Backoff(
            Random(self._entropy.seed()),
            seconds_min=SHARED_RETRY_SECONDS_MIN,
            seconds_max=SHARED_RETRY_SECONDS_MAX,
        )
        if self._data in _INHERITED:
            self._obstacle = (
                "this process cannot take over, because it was forked from a process that was"
                " running the node. Start the node after the fork"
            )
            self._must_withdraw.set()
        while not self._must_withdraw.is_set():
            pause_seconds = SHARED_POLL_SECONDS
            try:
                with single_error():
                    await self._try_to_host()
            except Exception as error:
                if not self._is_entered:
                    raise
                self._obstacle = f"it failed in this process: {error}"
                pause_seconds = backoff.next_seconds()
                _LOGGER.error(  # noqa: TRY400  # our own errors need no traceback
                    "the shared node of %s failed in process %d, which continues as a client: %s",
                    self._data,
                    os.getpid(),
                    error,
                    exc_info=not isinstance(error, FlowactorError),
                )
            with trio.move_on_after(pause_seconds):
                await self._must_withdraw.wait()
        self._has_withdrawn.set()

    async def _try_to_host(self) -> None:
        """If the lock is free, run the node until this process withdraws."""
        try:
            with self._file_errors():
                lock = FileLock(self._folder / "lock")
        except Locked:
            return
        self._has_lock = True
        self._obstacle = ""
        try:
            with closing(lock):
                await self._host()
        finally:
            self._has_lock = False

    async def _host(self) -> None:
        """Run the node while holding the lock. After a killed holder, retry a failed start
        briefly.
        """
        # A killed holder leaves its socket behind. The system closes its files one by one, so its
        # port and its other locks may be in use for a moment longer than this lock.
        patience = SHARED_RELEASE_SECONDS if self._socket.exists() else 0
        deadline = trio.current_time() + patience
        has_started = False
        while True:
            try:
                with single_error():
                    async with self._run() as assembly:
                        has_started = True
                        await self._serve(assembly)
            except (StorageRefused, ConfigurationError):
                if has_started or trio.current_time() >= deadline:
                    raise
                await trio.sleep(SHARED_POLL_SECONDS)
            else:
                return
            finally:
                if has_started:
                    self._socket.unlink(missing_ok=True)

    async def _serve(self, assembly: Assembly) -> None:
        """Serve the processes on the Unix socket until this one withdraws, and then drain."""
        try:
            await assembly.serve_locally(self._transport, _ADDRESS)
        except ConfigurationError as error:
            raise ConfigurationError(
                f"cannot create the socket {self._socket} ({error.__cause__}): with shared=True the"
                " data directory must be on a local file system"
            ) from error
        await self._must_withdraw.wait()
        try:
            await drain(assembly, self._stop_wait)
        except DeadlineExceeded as late:
            _LOGGER.warning("%s", late)

    @contextmanager
    def _file_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise StorageError(
                f"cannot use {self._folder} ({error.strerror}): all processes that share a node"
                " must run as the same user, who must be able to write to the data directory"
            ) from error


@contextmanager
def using_directory(config: NodeConfig) -> Iterator[None]:
    """Record that an embedded node uses its data directory during this block. If another node has
    locked the directory, say in the error what to do about it.
    """
    path = config.data.resolve()
    is_open_here = path in _OPEN
    _OPEN.append(path)
    try:
        yield
    except StorageRefused as error:
        if not isinstance(error.__cause__, Locked):
            raise
        message = (
            f"the data directory {path} is in use by another node in this process: end the block"
            " of that node or call its stop() method first"
            if is_open_here
            else f"{error}. To let several processes share one node, such as the workers of a web"
            " server, set NodeConfig(shared=True) in all of them"
        )
        raise StorageRefused(message) from error.__cause__
    finally:
        if path in _OPEN:  # not in a forked child
            _OPEN.remove(path)


def _after_fork() -> None:
    _INHERITED.update(_OPEN)
    _OPEN.clear()


after_fork(_after_fork)
