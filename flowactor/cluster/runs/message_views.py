"""Messages and children, as clients see them."""

from flowactor.identity import StepKey
from flowactor.machine.commands import Send
from flowactor.machine.events import MessageAnswered, ReplyReceived
from flowactor.machine.message_kinds import StartChild, describe_message, payload_of
from flowactor.machine.replies import Rejected
from flowactor.workflow import summary

__all__ = ["message_fact"]


def message_fact(fact: Send | MessageAnswered | ReplyReceived) -> tuple[str, str, bytes]:
    """Kind, detail and payload of an event in a history. The detail begins with the other run."""
    match fact:
        case Send(message=StartChild() as start):
            return "child_requested", f"{fact.target}: {start.workflow_type}", start.arguments
        case Send(message=message):
            return (
                "message_sent",
                f"{fact.target}: {describe_message(message)}",
                payload_of(message),
            )
        case MessageAnswered(answer=Rejected(code, text)):
            kind = "child_refused" if _is_start(fact.key) else "message_refused"
            return kind, f"{fact.target}: {code}: {text}", b""
        case MessageAnswered():
            return "child_started" if _is_start(fact.key) else "message_delivered", fact.target, b""
        case ReplyReceived(outcome=outcome):
            why = summary(outcome.failure) if outcome.failure else outcome.reason
            detail = ": ".join(filter(None, (fact.workflow_id, outcome.status.value, why)))
            return (
                "child_ended" if _is_start(fact.key) else "reply_received",
                detail,
                outcome.result,
            )


def _is_start(key: StepKey) -> bool:
    return key[1].startswith("start ")
