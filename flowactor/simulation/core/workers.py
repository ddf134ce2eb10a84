"""Connects workers to the nodes of a simulation at core depth.

The workers and the nodes' ``WorkerPool`` are the real ones. They exchange whole frames over a
network of their own, without a hello. The pool's tasks are paused and killed with its node.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn

import trio

from flowactor.cluster.user_code import UserCode
from flowactor.cluster.workers.connected import WorkerPool
from flowactor.errors import ConfigurationError, DeadlineExceeded, Unavailable
from flowactor.identity import NodeId
from flowactor.observability import ignore
from flowactor.ports import Connection
from flowactor.simulation.core.step_tasks import ProcessDied
from flowactor.simulation.network.addresses import address_of
from flowactor.simulation.network.frame_transport import FrameTransport
from flowactor.simulation.network.network import Network
from flowactor.simulation.network.streams import HostNetwork
from flowactor.simulation.runtime.running import Runtime
from flowactor.simulation.runtime.scheduling import unshield
from flowactor.simulation.workers.fleet import FleetSite
from flowactor.transport.hello import Hello
from flowactor.worker import Worker


class CorePools:
    """The side of all nodes that faces the workers.

    Args:
        nodes: the number of nodes.
        labels: the labels that the nodes serve themselves.

    Attributes:
        site: tells the ``Fleet``, which runs the simulated workers, how to reach the nodes.
    """

    def __init__(
        self, runtime: Runtime, nursery: trio.Nursery, nodes: int, labels: tuple[str, ...]
    ) -> None:
        self._runtime: Final = runtime
        self._nursery: Final = nursery
        self._labels: Final = labels
        self._network: Final = Network(runtime.time, runtime.random("workers"), nodes=nodes)
        self._addresses: Final = {NodeId(node): address_of(node) for node in range(1, nodes + 1)}
        self._pools: Final[dict[int, WorkerPool]] = {}
        self._scopes: Final[dict[int, trio.CancelScope]] = {}
        transport = partial(_WorkerTransport, self._addresses, runtime.fail)
        self.site: Final = FleetSite(self._network, nodes, self._pools.copy, transport, _CoreWorker)

    def start(self, node: int, code: UserCode) -> WorkerPool:
        """Return the pool of a node's new process, which accepts workers from now on."""
        pool = self._pools[node] = WorkerPool(self._labels, code, ignore, self._addresses.copy)
        scope = self._scopes[node] = trio.CancelScope()
        transport = FrameTransport(self._network.host(node))
        with self._runtime.processes.of(node):
            self._nursery.start_soon(self._serve, node, pool, transport, scope, name=f"pool {node}")
        return pool

    async def _serve(
        self, node: int, pool: WorkerPool, transport: FrameTransport, scope: trio.CancelScope
    ) -> None:
        async def serve_worker(connection: Connection) -> None:
            try:
                with suppress(ProcessDied):
                    await pool.serve(connection)
            except* (Unavailable, DeadlineExceeded):
                raise
            except* Exception as errors:  # noqa: BLE001  # the transport would only hang up
                if not scope.cancel_called:
                    self._runtime.fail(errors)

        with scope:
            await trio.lowlevel.checkpoint()  # the process may have been killed already
            async with trio.open_nursery() as tasks:
                tasks.start_soon(pool.run)
                await transport.serve(address_of(node), serve_worker)

    def kill(self, node: int, *, power_cut: bool) -> None:
        """End the pool of a node whose process has died. A power cut notifies no worker."""
        del self._pools[node]
        scope = self._scopes.pop(node)
        self._network.kill(node, silent=power_cut)
        scope.cancel()
        # Every task of the pool must end, even if it is shielded or paused.
        unshield(scope)
        self.resume(node)

    def pause(self, node: int) -> None:
        """The process of a node is paused."""
        self._runtime.processes.pause(node)

    def resume(self, node: int) -> None:
        """The process of a node continues."""
        self._runtime.processes.thaw(node)


class _WorkerTransport(FrameTransport):
    """Reaches the nodes' pools. Only the client of a step calls ``dial``."""

    def __init__(
        self, addresses: Mapping[NodeId, str], fail: Callable[[Exception], None], host: HostNetwork
    ) -> None:
        super().__init__(host)
        self._nodes: Final = {address: node for node, address in addresses.items()}
        self._fail: Final = fail

    async def dial_pool(self, address: str) -> tuple[Connection, Hello]:
        return await super().dial(address), Hello(node=self._nodes[address])

    async def dial(self, address: str) -> NoReturn:  # noqa: ARG002
        error = ConfigurationError(
            "a step on a worker uses fa.step_client(), which needs whole nodes: simulate it at node"
            " depth (--depth node)"
        )
        self._fail(error)
        await trio.sleep_forever()


class _CoreWorker(Worker):
    """A worker that connects to a pool without the usual hello."""

    async def dial(self, address: str) -> tuple[Connection, Hello]:
        assert isinstance(self._transport, _WorkerTransport), "see ``CorePools.site``"
        return await self._transport.dial_pool(address)
