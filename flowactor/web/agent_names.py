"""Parses the names that pydantic-ai gives to the checkpoints of an agent.

The detail of such an event is the step, any enclosing checkpoints, the agent and its operation::

    support#1: drafter__model.request_stream:2
    support#1: research/drafter__function_toolset__<agent>.call_tool:refund:call_7

These names are stored in histories, so they do not change. The dashboard never imports pydantic-ai.
"""

import re
from hashlib import blake2b
from typing import Final, NamedTuple
from urllib.parse import unquote

_OPERATION: Final = re.compile(
    r"__(?:model\.|(?:function_toolset|dynamic_toolset|mcp_server|capability)__"
    r"|(?=event_stream_handler|refused_answers))"
)


class AgentCheckpoint(NamedTuple):
    """The parts of a checkpoint's name.

    Attributes:
        scope: the enclosing checkpoints, such as the tool call in which this agent has run.
        operation: such as ``request``, ``call_tool`` or ``get_tools``.
        tool: the name of the tool. It is empty for the tools of an MCP server.
    """

    step: str
    scope: str
    agent: str
    operation: str
    tool: str = ""
    call_id: str = ""

    @property
    def title(self) -> str:
        """A short name for people."""
        if self.operation == "call_tool":
            return f"tool {self.tool or 'of an MCP server'}"
        return "model request" if self.operation == "request" else self.operation.replace("_", " ")


def agent_checkpoint(detail: str) -> AgentCheckpoint | None:
    """Parse the detail of a checkpoint's event. Returns None unless an agent has recorded it."""
    step, _, key = detail.partition(": ")
    scope, _, numbered_name = key.rpartition("/")
    name = unquote(numbered_name.partition("#")[0])
    found = _OPERATION.search(name)
    if found is None:
        return None
    agent, rest = name[: found.start()], name[found.end() :]
    if found[0] == "__model.":  # the operation may be followed by the id of a model
        operation = re.split(r"[.:]", rest)[0].removesuffix("_stream")
        return AgentCheckpoint(step, scope, agent, operation)
    _, is_tool, call = rest.partition(".call_tool:")
    if not is_tool:
        return AgentCheckpoint(step, scope, agent, rest.rpartition(".")[2].partition(":")[0])
    tool, _, call_id = ("", "", call) if found[0] == "__mcp_server__" else call.partition(":")
    return AgentCheckpoint(step, scope, agent, "call_tool", tool, call_id)


def recorded_ids(call_id: str) -> tuple[str, str]:
    """The forms of a tool call's id in a checkpoint's name. An id that does not fit is a digest."""
    digest = blake2b(call_id.encode(errors="replace"), digest_size=16).hexdigest()
    return call_id, f"long-id-{digest}"


def checkpoint_title(detail: str) -> str:
    """The detail of a checkpoint's event, with the names of an agent's operations made readable."""
    step, _, key = detail.partition(": ")
    titles = []
    for name in key.split("/"):
        parsed = agent_checkpoint(f"{step}: {name}")
        titles.append(parsed.title if parsed else name)
    return f"{step}: {'/'.join(titles)}"
