"""Replaces the session of an MCP toolset after its connection has failed.

All runs of an agent in one process share the toolset's session, which pydantic-ai closes only when
the last of them ends. Once the server has stopped, every request in that session fails. So on a
busy node, no retry would reach a server that has restarted.
"""

import re
import sys
import weakref
from collections.abc import Iterable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import Any, Final

import anyio
from pydantic_ai.toolsets import AbstractToolset

from flowactor.ext.pydantic_ai.answers import Body

_ENDED: Final = re.compile(
    r"(Connection closed|Session (not found|(has been )?terminated)|expired session ID)$"
)
"""The errors after which a session is useless, although its client still counts as connected."""


@dataclass
class _Sessions:
    """The lock for replacing the session of one client, and the sessions that have ended."""

    # asyncio's lock would belong to the first event loop, but a toolset may outlive its node.
    lock: anyio.Lock = field(default_factory=anyio.Lock)
    ended: weakref.WeakSet[Any] = field(default_factory=weakref.WeakSet)


_SESSIONS: Final = weakref.WeakKeyDictionary[Any, _Sessions]()


def mcp_toolset(toolsets: Iterable[AbstractToolset[Any]], toolset_id: str) -> Any:
    """The ``MCPToolset`` with this id, or None. Its module needs an optional package."""
    leaves: list[AbstractToolset[Any]] = []
    if (module := sys.modules.get("pydantic_ai.mcp")) is not None:
        for toolset in toolsets:
            toolset.apply(leaves.append)
    servers = (leaf for leaf in leaves if module and isinstance(leaf, module.MCPToolset))
    return next((server for server in servers if server.id == toolset_id), None)


async def with_live_session(toolset: Any, body: Body) -> object:
    """Execute a request to the toolset's server, with a new session if the shared one is dead."""
    if getattr(toolset, "capabilities", None) is None:  # the request opens the first session
        return await body()
    client = toolset.client
    sessions = _SESSIONS.setdefault(client, _Sessions())
    async with AsyncExitStack() as stack:
        async with sessions.lock:
            if not client.is_connected() or client.session in sessions.ended:
                with suppress(Exception):  # closing raises the error that has ended the session
                    await client.close()
            # The client counts its users, so a new session lasts until its last request has ended.
            await stack.enter_async_context(client)
            session = client.session
        try:
            return await body()
        except Exception as error:
            if _ENDED.search(str(error)):
                sessions.ended.add(session)
            raise
