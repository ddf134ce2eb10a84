"""Links each run to the distributed trace that started it.

A run stores the context of the span that started it, as a string. The id of the run's own span is
derived from its run id, so every node knows it without another log entry. The messages that a keyed
actor sends belong to the trace of the message that it is handling.

The id is derived because a span is an object in one process, but a run can last for days and change
owners. With a span for each owner, a killed owner would leave its steps without a parent. The owner
records the span when the run ends, because a span recorded at the start could show neither duration
nor outcome. It is lost if the owner dies just then.

**Tracing a new feature** needs no change to this module:

- For a span around a request, give its class ``span = "signal {0.name}"``.
- To pass the caller's trace to an operation, give it a ``trace`` field, which
  ``RunSpans.with_trace`` fills.
- To put a run below another run, start it with ``child_trace(live.trace_of(parent), parent)``.
"""

import re
from collections.abc import Sequence
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, Self

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.machine.actors.state import ACTORS
from flowactor.machine.commands import BeginMessage, Command, EndMessage, Send
from flowactor.machine.events import RunEvent
from flowactor.machine.messages.kinds import SendSignal, SendUpdate, StartChild
from flowactor.machine.operations import Advance, InboxRef

if TYPE_CHECKING:
    from flowactor.machine.live_state import LiveState


_STATE_MAX: Final = 512
"""W3C Trace Context requires this many characters of ``tracestate`` to be propagated."""
# The groups are the trace id, the span id, the flags and the state.
_TEXT: Final = re.compile(r"00-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})?(?: ([ -~]*))?")


@frozen
class TraceContext:
    """Identifies a span. As a string it is a W3C ``traceparent`` and an optional ``tracestate``.

    Attributes:
        span_id: 0 if the trace has no span yet.
        flags: None if no caller has decided whether the trace is sampled.
    """

    trace_id: int
    span_id: int = 0
    flags: int | None = None
    state: str = ""

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Return None for an empty or invalid string: a trace never makes a request fail."""
        match = _TEXT.fullmatch(text)
        if match is None:
            return None
        trace_hex, span_hex, flags_hex, state = match.groups()
        trace_id = int(trace_hex, 16)
        if not trace_id:  # the standard forbids an id of all zeros
            return None
        flags = int(flags_hex, 16) if flags_hex else None
        return cls(trace_id, int(span_hex, 16), flags, state or "")

    @classmethod
    def root(cls, name: str) -> Self:
        """A new trace, which is the same on every node for the same ``name``."""
        return cls(_derived_id(name, 16))

    def child(self, name: str) -> Self:
        """A child span of this span. It is the same on every node for the same ``name``."""
        return evolve(self, span_id=_derived_id(name, 8))

    def __str__(self) -> str:
        flags = "" if self.flags is None else f"{self.flags:02x}"
        state = f" {self.state}" if 0 < len(self.state) <= _STATE_MAX else ""
        return f"00-{self.trace_id:032x}-{self.span_id:016x}-{flags}{state}"


def child_trace(trace: str, run_id: str) -> str:
    """The trace context for a run that is started by the run ``run_id``, which has ``trace``."""
    context = TraceContext.parse(trace)
    return "" if context is None else str(context.child(run_id))


def _derived_id(name: str, size: int) -> int:
    """Hash a name to an id of ``size`` bytes. The result is never 0, which is not a valid id."""
    return int.from_bytes(blake2b(name.encode(), digest_size=size).digest()) or 1


def traced_commands(
    live: "LiveState", advance: Advance, events: Sequence[RunEvent]
) -> Sequence[Command]:
    """Add trace contexts to the commands of an actor's activation that consumed ``events``.

    It can handle several messages in a row. The commands of each finished message are followed by
    its ``EndMessage``. Only a message that is still unfinished at the end gets a ``BeginMessage``.
    For example::

        Send a, EndMessage 7, Send b, EndMessage 8, BeginMessage 9, Send c

    Here a gets the trace of message 7, b of message 8, and c of message 9. A finished message is
    named only after its commands, so the list is walked backwards.
    """
    if not any(isinstance(command, Send) for command in advance.commands):
        return advance.commands
    consumed = zip(advance.consumed, events, strict=True)
    messages = {item.number: event for item, event in consumed if isinstance(item, InboxRef)}
    # The message that an earlier activation has left unfinished, if any.
    unfinished = live.records.table(ACTORS).require(advance.run_id).current
    if unfinished is not None:
        messages[unfinished.number] = unfinished.event
    # A command belongs to the message that ends next, or else to the one that keeps waiting.
    waiting = next(
        (each for each in advance.commands if isinstance(each, BeginMessage)), unfinished
    )
    message = None if waiting is None else waiting.event
    commands = []
    for command in reversed(advance.commands):
        if isinstance(command, EndMessage):
            message = messages.get(command.number)
        commands.append(_traced(command, getattr(message, "trace", "")))
    return commands[::-1]


def _traced(command: Command, trace: str) -> Command:
    match command:
        case Send(message=StartChild() | SendSignal() | SendUpdate() as message) if trace:
            return evolve(command, message=evolve(message, trace=trace))
        case _:
            return command
