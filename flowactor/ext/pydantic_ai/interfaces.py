"""The types that callers of an agent's workflow see."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import (
    Any,
    Generic,
    TypeVar,
)

from pydantic_ai.messages import (
    UserContent,
)

DepsT = TypeVar("DepsT")
OutputT = TypeVar("OutputT")
Prompt = str | Sequence[UserContent]


@dataclass(frozen=True)
class Approval:
    """A tool call that waits for a person. Answer it with ``client.resolve(token, True)``, or deny
    it with False.

    Attributes:
        token: the token of the promise.
        tool: the name of the tool.
        arguments: the arguments that the tool would receive.
    """

    token: str
    tool: str
    arguments: dict[str, Any]


class TurnStopped(Exception):
    """The error of a chat's ``say`` whose turn was ended by ``stop``."""


class AgentWorkflow(Generic[DepsT, OutputT]):
    """The interface of the workflow types that ``agent_workflow`` returns."""

    async def run(self, prompt: Prompt, deps: DepsT | None = None, messages: str = "") -> OutputT:
        """Run the agent and return its output.

        Args:
            prompt: the user's prompt: a string, or a list of strings, images and other files.
            deps: the agent's dependencies. They are stored, so they must be data.
            messages: the earlier conversation, as the query ``messages`` returns it.
        """
        raise NotImplementedError

    def approvals(self) -> list[Approval]:
        """Query: the tool calls that wait for a person."""
        raise NotImplementedError

    def messages(self) -> str:
        """Query: the conversation in pydantic-ai's JSON format, as of the last finished step."""
        raise NotImplementedError


class ChatWorkflow(Generic[DepsT, OutputT]):
    """The interface of the workflow types that ``chat_workflow`` returns."""

    async def run(self, deps: DepsT | None = None, messages: str = "") -> None:
        """Answer prompts until the chat is idle. The arguments are as in ``AgentWorkflow``."""
        raise NotImplementedError

    async def say(self, prompt: Prompt) -> OutputT:
        """Update: return the agent's output. If it fails, the conversation stays as it was."""
        raise NotImplementedError

    async def stop(self) -> bool:
        """Update: cancel the current turn, whose ``say`` fails with ``TurnStopped``. The earlier
        turns and their ``deps`` are kept. Returns False if no turn was in progress.
        """
        raise NotImplementedError

    def approvals(self) -> list[Approval]:
        """Query: the tool calls that wait for a person."""
        raise NotImplementedError

    def messages(self) -> str:
        """Query: the conversation in pydantic-ai's JSON format, as of the last finished step."""
        raise NotImplementedError
