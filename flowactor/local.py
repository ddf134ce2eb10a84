"""A cluster in one process: complete nodes with real files, connected in memory."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from os import PathLike

from flowactor._support.conversions import to_path
from flowactor.client.hosts import hosting
from flowactor.concurrency import single_error
from flowactor.concurrency.bridge import EventLoop, current_loop, has_mock_clock, in_own_thread
from flowactor.node import Node
from flowactor.node_config import NodeConfig, World
from flowactor.observability import Observer, ignore
from flowactor.transport.contacts import Contact
from flowactor.transport.memory import MemoryNetwork, MemoryTransport
from flowactor.workflow import App
from flowactor.workflow.names import ALL_LABELS


@asynccontextmanager
async def local_cluster(
    app: App,
    *,
    data: str | PathLike[str],
    size: int = 3,
    on_event: Observer = ignore,
    keys: str | PathLike[str] | None = None,
    compress: bool = False,
) -> AsyncIterator[list[Node]]:
    """Run ``size`` nodes in this process, with in-memory connections and real files below ``data``.
    They share a thread, and steps run as in a ``Node``. That includes steps with a label.

    For tests and experiments. Leaving the block stops all nodes. Another call with the same
    ``data`` continues where they stopped. ``keys`` and ``compress`` are as in ``NodeConfig``.
    """
    network = MemoryNetwork()
    addresses = tuple(f"memory:{number}" for number in range(1, size + 1))
    nodes = []
    for address in addresses:
        config = NodeConfig(
            data=to_path(data) / address.replace(":", "-"),
            listen=address,
            peers=addresses,
            bootstrap=True,
            insecure=True,  # there is no network
            labels=(ALL_LABELS,),  # no worker can connect
            on_event=on_event,
            keys=keys,
            compress=compress,
            drain=0,
        )
        world = World(transport=MemoryTransport(network, address), warm_seconds=0)
        nodes.append(Node(app, config, world))
    with single_error():
        async with AsyncExitStack() as stack:
            for node in nodes:
                await node.open_resources(stack)
            if has_mock_clock():
                await stack.enter_async_context(_serving(nodes, None))
            else:
                serve = partial(_serving, nodes, current_loop())
                await stack.enter_async_context(in_own_thread(serve, "flowactor cluster"))
            stack.enter_context(hosting(app, nodes[0].client, Contact()))
            yield nodes


@asynccontextmanager
async def _serving(nodes: list[Node], host: EventLoop | None) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(node.serve(host))
        yield
