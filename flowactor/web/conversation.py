"""Turns the history of a pydantic-ai agent into a conversation that a person can read.

The model's answers and the results of tools are checkpoints (``agent_names``). A tool's arguments
are part of the answer that asks for it, so each result is attached to that answer. Values are
decoded lazily, because a page shows only a part of a long conversation.

A value may be encrypted, too large to keep in memory, or of an unknown shape. The page then shows
it like any other value. This module does no I/O.
"""

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cached_property
from typing import Any, Final, NamedTuple

from flowactor.client.views.json_shapes import payload
from flowactor.web.agent_names import AgentCheckpoint, agent_checkpoint, recorded_ids
from flowactor.web.history_rows import DisplayRows, Row, Value, split_key

_LINE_LENGTH_MAX: Final = 100
"""JSON that does not fit into a line of this length is indented."""
_STATUSES: Final = {
    "model_retry": "rejected",
    "validation_error": "rejected",
    "tool_failed": "failed",
    "approval_required": "needs approval",
    "call_deferred": "deferred",
}
"""The kinds of recorded outcomes in which a tool has returned no result."""


class ToolCall(NamedTuple):
    """A call of a tool. ``status`` is empty while it has no outcome, and ``raw`` is set if its
    outcome could not be read.
    """

    name: str
    arguments: str
    status: str = ""
    result: str = ""
    raw: Value | None = None


class Prompt(NamedTuple):
    """The start of a step in which an agent runs."""

    stamp_ns: int
    step_key: str
    arguments: Value | None
    kind: str = "prompt"

    @property
    def text(self) -> str:
        """The user's prompt. Only the steps of agent workflows and chats are known to have one."""
        match _decoded(self.arguments):
            case [str() | list() as prompt, _, str(), dict(), *_]:
                return _as_text(prompt)
        return ""


class FailedAttempt(NamedTuple):
    """An attempt of an agent's step that has failed or was lost."""

    stamp_ns: int
    step_key: str
    attempt: int
    error: str
    kind: str = "failure"


class Answer:
    """The answer to a model request. ``value`` is None if it is not in this run's history.

    Attributes:
        results: the name and the recorded outcome of each of its tool calls, by the call's id.
    """

    kind: Final = "answer"

    def __init__(self, name: AgentCheckpoint, stamp_ns: int, value: Value | None) -> None:
        self.name: Final = name
        self.step_key: Final = name.step
        self.stamp_ns: Final = stamp_ns
        self.value: Final = value
        self.results: Final[dict[str, tuple[str, Value | None]]] = {}

    @cached_property
    def response(self) -> dict[str, Any]:
        """The JSON of pydantic-ai's ``ModelResponse``. It is empty if it cannot be read."""
        match _decoded(self.value):
            case {"response": {"parts": list()} as response} | ({"parts": list()} as response):
                return dict(response)
        return {}

    @property
    def caption(self) -> str:
        """The model, and the tokens that the request has used."""
        match self.response:
            case {"usage": {"input_tokens": int(read), "output_tokens": int(written)}}:
                model = self.response.get("model_name") or "model"
                return f"{model}, {read:,} tokens in, {written:,} out"
        return ""

    def text(self, kind: str) -> str:
        """The content of the parts of one kind, which is ``text`` or ``thinking``."""
        return "\n\n".join(str(part.get("content", "")) for part in self._parts(kind)).strip()

    def asks_for(self, call_id: str) -> bool:
        """True if the answer has a tool call with this id."""
        parts = self._parts("tool-call")
        return any(call_id in recorded_ids(str(part.get("tool_call_id"))) for part in parts)

    def calls(self) -> Iterator[ToolCall]:
        """Yield the tool calls in the model's order, whichever finished first."""
        results = dict(self.results)
        for part in self._parts("tool-call"):
            whole, short = recorded_ids(str(part.get("tool_call_id")))
            _, outcome = results.pop(whole if whole in results else short, ("", None))
            yield _with_outcome(ToolCall(str(part.get("tool_name")), _arguments(part)), outcome)
        for call_id, (tool, outcome) in results.items():
            yield _with_outcome(ToolCall(tool or call_id, ""), outcome)

    def _parts(self, kind: str) -> list[dict[str, Any]]:
        parts = self.response.get("parts", ())
        return [part for part in parts if isinstance(part, dict) and part.get("part_kind") == kind]


def conversation_in(history: DisplayRows) -> list[Prompt | Answer | FailedAttempt]:
    """The prompts, answers and failed attempts in order. Empty if no agent has recorded a call."""
    answers = _answers_in(history.rows)
    first_ns = {answer.name.step: answer.stamp_ns for answer in reversed(answers)}
    step_names = {split_key(step)[1] for step in first_ns}
    steps = [row for row in history.rows if row.kind == "step" and row.subject in step_names]
    entries: list[Prompt | Answer | FailedAttempt] = [
        # A fork inherits its checkpoints before it calls their step.
        *(
            Prompt(min(row.start_ns, first_ns.get(row.name, row.start_ns)), row.name, row.input)
            for row in steps
        ),
        *answers,
        *(
            FailedAttempt(bar.end_ns, row.name, bar.attempt, bar.note)
            for row in steps
            for bar in row.attempts
            if bar.kind in ("failed", "lost")
        ),
    ]
    # Everything that a fork has copied has the same time, so the order of the steps breaks ties.
    numbers = {row.name: row.number for row in steps}
    return sorted(entries, key=lambda x: (x.stamp_ns, numbers.get(x.step_key, len(history.rows))))


def _answers_in(rows: Iterable[Row]) -> list[Answer]:
    """The answers of all agents, each with the results of its tool calls."""
    answers: list[Answer] = []
    latest: dict[tuple[str, str, str], Answer] = {}
    for row in rows:
        name = agent_checkpoint(row.name) if row.kind == "checkpoint" else None
        if name is None:
            continue
        agent_run = (name.step, name.scope, name.agent)
        if name.operation == "request":
            latest[agent_run] = Answer(name, row.start_ns, row.result)
            answers.append(latest[agent_run])
        elif name.operation == "call_tool":
            answer = latest.get(agent_run) or _before_approval(name, list(latest.values()))
            if answer is None:
                answer = latest[agent_run] = Answer(name, row.start_ns, None)
                answers.append(answer)
            answer.results[name.call_id] = (name.tool, row.result)
    return answers


def _before_approval(call: AgentCheckpoint, last_answers: list[Answer]) -> Answer | None:
    """The answer that has asked for an approved call. It ended the agent's previous step."""
    branch, _ = split_key(call.step)
    for answer in reversed(last_answers):
        if answer.name.agent == call.agent and split_key(answer.name.step)[0] == branch:
            return answer if answer.asks_for(call.call_id) else None
    return None


def _arguments(part: dict[str, Any]) -> str:
    """A model sends the arguments either as an object or as a string of JSON."""
    arguments = part.get("args") or {}
    if isinstance(arguments, str):
        with suppress(ValueError, RecursionError):
            return _as_text(json.loads(arguments))
    return _as_text(arguments)


def _with_outcome(call: ToolCall, value: Value | None) -> ToolCall:
    if value is None:
        return call
    outcome = _decoded(value)
    if isinstance(outcome, dict) and "flowactor.deps" in outcome:  # the tool has changed ``deps``
        outcome = outcome.get("result")
    match outcome:
        case {"kind": str(kind)} if kind in _STATUSES:
            reason = outcome.get("message") or outcome.get("errors") or ""
            return call._replace(status=_STATUSES[kind], result=_as_text(reason))
        case {"kind": str(), "result": result}:
            return call._replace(status="done", result=_as_text(result))
    return call._replace(status="recorded", raw=value)


def _decoded(value: Value | None) -> Any:
    return None if value is None else payload(value.data)


def _as_text(value: object) -> str:
    if isinstance(value, str):
        return value
    line = json.dumps(value, ensure_ascii=False)
    is_short = len(line) <= _LINE_LENGTH_MAX
    return line if is_short else json.dumps(value, ensure_ascii=False, indent=2)


def streamed_text(values: Iterable[object]) -> str | None:
    """Join the pieces of an agent's stream ``TEXT``, with a paragraph for each model request.

    If a request was repeated, only its last attempt counts. Returns None for any other stream.
    """
    requests: dict[str, dict[int, list[str]]] = {}
    for value in values:
        match value:
            case {"request": str(request), "attempt": int(attempt), "text": str(text), **more}:
                if more:
                    return None
                requests.setdefault(request, {}).setdefault(attempt, []).append(text)
            case _:
                return None
    return "\n\n".join("".join(attempts[max(attempts)]).strip() for attempts in requests.values())
