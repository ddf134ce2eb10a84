"""An index of the model answers and tool calls that earlier attempts of a step have recorded.

pydantic-ai derives the name of a checkpoint from things that a deploy or a fallback can change: the
model, streaming, and the toolset. This index finds a record regardless of them, and knows which
records are *pending*, which means that this attempt has not reached them yet.

**Refused answers.** An agent that fails on answers that no tool has acted on lists them in a
checkpoint. Later attempts of the same run still get these answers, but a fork skips them, and so
asks the model again. A run withdraws its list before it makes use of the answers after all.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime
from functools import cached_property
from hashlib import blake2b
from typing import Any, Final

import flowactor as fa
from flowactor.extending import CheckpointScope

NOTE: Final = "flowactor"
"""The key of our note in an answer's metadata. Notes are stored, and must stay readable."""

CheckpointKey = tuple[str, int]
"""The name of a checkpoint, and its number among the checkpoints with that name."""

_NAME_BYTES_MAX: Final = 1024
"""The longest name that ``fa.compute`` accepts. Stored names depend on this number."""
_ANSWER: Final = re.compile(r"(.+?)__model\.request(?:_stream)?(?:\..*)?:(\d+)", re.DOTALL)
_TOOL: Final = re.compile(r"(.+?)__(?:[a-z]+_toolset|mcp_server)__.*?\.call_tool:(.*)", re.DOTALL)
_REFUSED: Final = re.compile(r"(.+)__refused_answers:(\d+)", re.DOTALL)


class Answer:
    """The JSON of a model's response. The result of a streamed request may be wrapped."""

    def __init__(self, payload: Any) -> None:
        self.data: Final[dict[str, Any]] = payload.get("response", payload)

    @property
    def note(self) -> dict[str, Any]:
        """Our note. It is empty if version 0.7.0 or an earlier one has recorded the answer."""
        return (self.data.get("metadata") or {}).get(NOTE) or {}

    @cached_property
    def calls(self) -> list[dict[str, Any]]:
        """The parts that ask for a tool."""
        return [part for part in self.data["parts"] if part["part_kind"] == "tool-call"]


class AgentRecords:
    """The records of one agent in one scope of checkpoints.

    The methods take the scope as an argument, because a reference to it would keep it alive.

    Attributes:
        has_started: set when the agent begins its first run in this attempt.
        bases: the bases of idempotency keys that the agent's runs have used.
        refused: the answers that this run has listed as refused, with their rejected calls.
    """

    def __init__(self, agent: str) -> None:
        self.agent: Final = agent
        self.has_started: Final = asyncio.Event()
        self.bases: Final[set[str]] = set()
        self.refused: list[CheckpointKey] = []
        self.answers: Final[dict[CheckpointKey, Answer]] = {}
        # The names of the answers, by the number of the request within its run.
        self._requests: Final = defaultdict[str, set[str]](set)
        # The tool calls, by the end of their names: the tool and the id, or only the id for MCP.
        self._calls: Final = defaultdict[str, list[CheckpointKey]](list)
        self._lists = 0  # how many lists of refused answers are recorded

    def request_name(self, scope: CheckpointScope, name: str) -> str:
        """The name under which the answer to this request is recorded, or else ``name``."""
        if scope.has_resumed:  # only the call itself finds out which records it skips
            return name
        names = sorted(self._requests[name.rpartition(":")[2]], key=lambda x: (x != name, x))
        times = {
            each: datetime.fromisoformat(answer.data["timestamp"]).timestamp()
            for each in names
            if (answer := self.answers.get((each, scope.next_number(each))))
        }
        return min(times, key=times.__getitem__, default=name)

    def call_name(self, name: str, tool: str, call_id: str) -> str:
        """The name for a tool call's checkpoint. The tool may have moved to another toolset."""
        names = {each for each, _ in self.calls_with(tool, call_id)}
        return name if name in names else min(names, default=name)

    def calls_with(self, tool: str, call_id: str) -> list[CheckpointKey]:
        """The records of this call. Some models use the same id in several answers."""
        endings = (end for form in forms_of_id(call_id) for end in (f"{tool}:{form}", form))
        return [each for ending in endings for each in self._calls.get(ending, ())]

    def pending_answers(self, scope: CheckpointScope) -> Iterator[Answer]:
        """The answers that this attempt has not reached."""
        return (
            answer
            for checkpoint_key, answer in self.answers.items()
            if scope.is_pending(*checkpoint_key)
        )

    def pending_calls(self, scope: CheckpointScope) -> Iterator[str]:
        """The tool calls that this attempt has not reached, as ``tool:id``."""
        for call, checkpoint_keys in self._calls.items():
            if any(scope.is_pending(*checkpoint_key) for checkpoint_key in checkpoint_keys):
                yield call

    async def refuse(self, checkpoint_keys: list[CheckpointKey]) -> None:
        """Replace this run's list of refused answers."""
        if checkpoint_keys != self.refused:
            name = f"{self.agent}__refused_answers:{self._lists}"
            self._lists += 1
            await fa.compute(name, lambda: {"run": fa.step_info().run_id, "calls": checkpoint_keys})
            self.refused = checkpoint_keys

    def read(self, scope: CheckpointScope, checkpoint_keys: list[CheckpointKey]) -> None:
        """Index the agent's checkpoints, and skip those that an earlier run has refused."""
        lists = {int(x[2]): name for name, _ in checkpoint_keys if (x := _REFUSED.fullmatch(name))}
        self._lists = max(lists, default=-1) + 1
        latest = {}
        for number in sorted(lists):
            listed = scope.result(lists[number], 0)
            latest[listed["run"]] = [(name, count) for name, count in listed["calls"]]
        self.refused = latest.pop(fa.step_info().run_id, [])
        skipped = {checkpoint_key for listed in latest.values() for checkpoint_key in listed}
        for checkpoint_key in checkpoint_keys:
            if checkpoint_key in skipped:
                continue
            if found := _TOOL.fullmatch(checkpoint_key[0]):
                self._calls[found[2]].append(checkpoint_key)
            elif (found := _ANSWER.fullmatch(checkpoint_key[0])) and (
                payload := scope.result(*checkpoint_key)
            ):
                answer = self.answers[checkpoint_key] = Answer(payload)
                self._requests[found[2]].add(checkpoint_key[0])
                if answer.note:
                    self.bases.add(answer.note["base"])
        for checkpoint_key in skipped:
            scope.skip(*checkpoint_key)


def forms_of_id(call_id: str) -> tuple[str, str]:
    """The two ways in which a checkpoint's name may contain a call's id: whole, or as a digest."""
    return call_id, "long-id-" + blake2b(call_id.encode(), digest_size=16).hexdigest()


def checkpoint_name(operation: str, call_id: str) -> str:
    """The name of a unit's checkpoint. Some gateways put kilobytes of data into a call's id."""
    whole, short = (f"{operation}:{form}" for form in forms_of_id(call_id))
    return whole if len(whole.encode()) <= _NAME_BYTES_MAX else short


def is_tool_call(name: str) -> bool:
    """True if this is the name of a tool call's checkpoint."""
    return _TOOL.fullmatch(name) is not None


async def read_records(scope: CheckpointScope) -> dict[str, AgentRecords]:
    """The records in this scope, by the name of their agent."""
    by_agent = defaultdict[str, list[CheckpointKey]](list)
    for name, number in await scope.recorded():
        if found := _TOOL.fullmatch(name) or _ANSWER.fullmatch(name) or _REFUSED.fullmatch(name):
            by_agent[found[1]].append((name, number))
    records = {agent: AgentRecords(agent) for agent in by_agent}
    for agent, checkpoint_keys in by_agent.items():
        records[agent].read(scope, checkpoint_keys)
    return records
