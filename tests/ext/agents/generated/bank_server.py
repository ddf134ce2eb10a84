"""A real MCP server, whose tool has its effect in the ledger of a generated conversation.

python -m tests.ext.agents.generated.bank_server FOLDER ADDRESS

It begins to listen when its standard input ends.
"""

import asyncio
import sys
from pathlib import Path

from mcp.server.mcpserver import Context, MCPServer

from tests.ext.agents.generated.conversations import Conversation

server = MCPServer("bank", log_level="WARNING")


@server.tool()
async def mcp(cents: int, context: Context) -> str:
    """Pay an amount. The caller sends the key, and what the checker needs to know."""
    sent = context.request_context.meta
    conversation = Conversation(sent["seed"], Path(sys.argv[1]))
    seconds = conversation.pay(sent["call"], sent["key"], sent["attempt"], sent["phase"])
    await asyncio.sleep(seconds)
    return "done"


if __name__ == "__main__":
    sys.stdin.read()
    host, _, port = sys.argv[2].rpartition(":")
    server.run("streamable-http", host=host, port=int(port))
