"""``Node``: a node in a program without an event loop."""

from functools import partial
from types import TracebackType
from typing import Final, Self

from flowactor.actors import single_error
from flowactor.bridge import OwnThread
from flowactor.node import Node as AsyncNode
from flowactor.node_config import NodeConfig, World
from flowactor.sync.client import Client
from flowactor.sync.request_sender import BlockingSender
from flowactor.workflow import App

__all__ = ["Node"]


class Node:
    """A member of a cluster in this process, for scripts and notebooks.

    ``with Node(app, config) as node`` serves until the block ends, in threads of its own, which
    also call ``on_event``. See ``flowactor.Node`` for errors. If the node fails, its client raises
    ``CallerError``, and the end of the block the reason. A forked child does not have the node:
    there the client raises ``CallerError``, and leaving the block does nothing.
    """

    client: Client
    _thread: OwnThread[None]

    def __init__(self, app: App, config: NodeConfig, world: World | None = None) -> None:
        self._node: Final = AsyncNode(app, config, world)

    @property
    def address(self) -> str:
        return self._node.address

    @property
    def web_address(self) -> str | None:
        return self._node.web_address

    @property
    def node_id(self) -> int:
        return self._node.node_id

    @property
    def cluster_id(self) -> str:
        return self._node.cluster_id

    def __enter__(self) -> Self:
        self._thread = OwnThread(partial(self._node.serve, None), "flowactor node")
        try:
            self._thread.opened.wait_blocking()
        except BaseException:
            self._end_now()
            raise
        with single_error():
            self._thread.check()
        sender = self._node.client._sender  # noqa: SLF001  # its other half
        self.client = Client(BlockingSender(lambda: sender))
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if error is not None:
            self._end_now()
        try:
            self._thread.leave()
            self._thread.ended.wait_blocking()
        except BaseException:
            self._end_now()
            raise
        with single_error():
            self._thread.check()

    def _end_now(self) -> None:
        self._thread.cancel()
        self._thread.ended.wait_blocking()
