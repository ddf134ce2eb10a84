"""Sends the model's text to a stream of the run as it arrives."""

from collections.abc import AsyncIterable
from dataclasses import dataclass
from typing import (
    Any,
    Final,
)

from pydantic_ai import (
    RunContext,
)
from pydantic_ai.agent import EventStreamHandler
from pydantic_ai.messages import (
    AgentStreamEvent,
    PartDeltaEvent,
    PartStartEvent,
    TextPart,
    TextPartDelta,
)

import flowactor as fa


@dataclass(frozen=True)
class Text:
    """A piece of the model's answer.

    Attributes:
        request: identifies the model request. It is the same in all attempts.
        attempt: the attempt of the step. If a request is repeated after a crash, discard the pieces
            that it sent in earlier attempts.
        text: the new text.
    """

    request: str
    attempt: int
    text: str


TEXT: Final = fa.Stream("text", Text)
"""The stream to which ``Durable(stream=True)`` sends the model's text."""


async def send_text(
    handler: EventStreamHandler[Any] | None,
    context: RunContext[Any],
    events: AsyncIterable[AgentStreamEvent],
) -> None:
    """Send the text in these events to ``TEXT``, and pass all of them on to the user's handler."""

    async def passing() -> AsyncIterable[AgentStreamEvent]:
        async for event in events:
            if (text := _text_in(event)) and fa.in_step():
                info = fa.step_info()  # its key names the model request
                branch_path, _, _ = info.step
                scope = ".".join(map(str, branch_path))
                # The part of the key after its first slash names the call within its branch.
                request = f"{scope}/{info.idempotency_key.partition('/')[2]}"
                TEXT.send(Text(request, info.attempt, text))
            yield event

    passed = passing()
    if handler is not None:
        await handler(context, passed)
    # Consume the events that the handler has left, so that all text is sent.
    async for _ in passed:
        pass


def _text_in(event: AgentStreamEvent) -> str:
    if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart):
        return event.part.content
    if isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta):
        return event.delta.content_delta
    return ""
