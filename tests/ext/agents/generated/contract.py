"""Checks the ledger of a generated conversation against the contract in the guide."""

from collections import defaultdict
from collections.abc import Iterator

from tests.ext.agents.generated.conversations import HARMLESS_DEPLOYS, Conversation


def faults_of(conversation: Conversation) -> list[str]:
    checks = (_keys, _repetitions, _approvals, _customers, _ends)
    return sorted({fault for check in checks for fault in check(conversation)})


def _approvals(conversation: Conversation) -> Iterator[str]:
    shown = {event.draft for event in conversation.events(kind="shown")}
    if any(event.draft not in shown for event in conversation.events(kind="used")):
        yield "a text was used that nobody had approved"


def _customers(conversation: Conversation) -> Iterator[str]:
    for request in conversation.events(kind="request") if conversation.host == "loop" else ():
        if any(conversation.calls[number].turn != request.turn for number in request.done):
            yield "a customer got the results of another"


def _keys(conversation: Conversation) -> Iterator[str]:
    keys, calls = defaultdict(set), defaultdict(set)
    for effect in conversation.events(kind="effect"):
        keys[effect.call].add(effect.key)
        calls[effect.key].add(effect.call)
    if any(len(each) > 1 for each in keys.values()):
        yield "a call has two keys"
    if any(len(each) > 1 for each in calls.values()):
        yield "two calls share a key"


def _repetitions(conversation: Conversation) -> Iterator[str]:
    """An attempt was not lost if its error is in the history, because the error names it."""
    errors = " ".join(event.errors for event in conversation.events(kind="history"))
    attempts, recorded = {}, set()
    for event in _without_replaced_attempts(conversation):
        if event.kind in ("restore", "asked again"):
            attempts, recorded, errors = {}, set(), ""
        elif event.kind == "request":
            recorded.update(event.done)
        elif event.kind == "effect":
            if event.call in recorded:
                yield "a finished call ran again"
            if (before := attempts.get(event.call)) and before in errors:
                raised = conversation.events(kind="raised", call=event.call, attempt=before)
                if not raised:
                    yield "a sibling's error repeated a call"
            attempts[event.call] = event.attempt


def _without_replaced_attempts(conversation: Conversation):
    """A slow node may lose its attempt, and learn of that only after the next one has begun."""
    latest = defaultdict(int)
    for event in conversation.events():
        if hasattr(event, "attempt"):
            step, _, number = event.attempt.strip("<>").rpartition(" ")
            if int(number) < latest[event.phase, step]:
                continue
            latest[event.phase, step] = int(number)
        yield event


def _ends(conversation: Conversation) -> Iterator[str]:
    if conversation.events(kind="left running"):
        yield "a tool was not interrupted"
    ends = conversation.events(kind="end")
    for end in ends:
        if end.status == "stuck" or (end.status == "failed" and not _may_fail(conversation, end)):
            yield f"{end.status} in the phase {end.phase}: {end.error}"
    made = {effect.call for effect in conversation.events(kind="effect")}
    stopped = {event.turn for event in conversation.events(kind="stopped")}
    turns = set(conversation.turns_in(ends[-1].phase)) - stopped
    intended = {call.number for call in conversation.calls if call.turn in turns}
    if ends[-1].status == "completed" and intended - made:
        yield "an intended call was not made"


def _may_fail(conversation: Conversation, end) -> bool:
    if "timeout" in conversation.kinds and "StepTimedOut" in end.error:
        return True  # on a busy machine, any attempt may exceed the time limit
    if end.phase == "first":  # the death of a worker uses up an attempt
        planned = ("answer of the bank", "scripted", "output retries", "WorkerLost")
        return any(text in end.error for text in planned)
    is_risky = end.phase == "deploy" and conversation.deploy not in ("", *HARMLESS_DEPLOYS)
    culprit = "support" if conversation.deploy == "renamed agent" else conversation.changed_tool
    return is_risky and culprit in end.error and "retry the run" in end.error
