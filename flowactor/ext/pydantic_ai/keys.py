"""Gives each tool call of a pydantic-ai agent an idempotency key that survives a restore.

A checkpoint's own key would not do, because its name contains the random id that the model has
given to the call. So a call gets its key when the model asks for it. The key derives from a
``base`` that identifies the agent's run, the tool, its arguments, the data in ``deps``, and the
number of equal calls before it. It is recorded in the answer's metadata, and so reaches later
attempts, forks, and the step after an approval.

Equal calls are counted from the answers. The order in which tools start is random, and the list of
messages may have been compacted.

Services compare keys across upgrades, so their derivation must not change.
"""

import json
from collections import Counter
from contextlib import suppress
from hashlib import blake2b
from typing import Any, Final

from flowactor.ext.pydantic_ai.deps import DepsSnapshot, snapshot
from flowactor.extending import derived_key


class CallKeys:
    """The keys of the tool calls that answer one prompt, which may take several steps.

    Attributes:
        base: tells these calls from those for other prompts. Empty until the first answer.
    """

    def __init__(self) -> None:
        self.base = ""
        self._counts: Final = Counter[str]()
        self._calls: Final[dict[str, dict[str, str]]] = {}  # by call id
        self._arguments: Final[dict[str, str]] = {}  # the digests of the final arguments

    def new_note(self, calls: list[dict[str, Any]], deps: object) -> dict[str, Any]:
        """The note for a new answer with these calls."""
        counts = self._counts.copy()
        data = digest(_data_in(snapshot(deps))) if calls else ""
        noted = {}
        for part in calls:
            arguments = digest_of_arguments(part["args"])
            call = digest([part["tool_name"], arguments, data])
            counts[call] += 1
            key = _derived(self.base, f"{call} {counts[call]}")
            noted[part["tool_call_id"]] = {"arguments": arguments, "call": call, "key": key}
        return {"base": self.base, "total": counts.total(), "calls": noted}

    def adopt(self, note: dict[str, Any], call_ids: list[str]) -> None:
        """Take the keys from an answer. An answer without a note has none."""
        for call_id in call_ids:
            self._calls.pop(call_id, None)
        if note:
            self.base = note["base"]
            self._calls.update(note["calls"])
            self._counts.update(each["call"] for each in note["calls"].values())

    def resume(self, notes: list[dict[str, Any]], salt: str) -> None:
        """Continue after an approval, from the messages' notes. A ``salt`` changes all keys."""
        last = notes[-1]
        for note in notes:
            if note and note["base"] == last["base"]:
                self.adopt(note, [])
        self._calls.clear()
        for call_id, call in last["calls"].items():
            self._calls[call_id] = call | {"key": _derived(salt, call["key"])} if salt else call
        # If messages were removed, the counts could repeat.
        if salt or self._counts.total() != last["total"]:
            self.restart(_derived(self.base, f"{last['total']} {salt}"))

    def restart(self, base: str) -> None:
        """Count further calls from the beginning, under another base."""
        self.base = base
        self._counts.clear()

    def note_arguments(self, call_id: str, arguments: object) -> None:
        """Note a call's final arguments. If an approver has replaced them, it is a new call."""
        self._arguments[call_id] = digest_of_arguments(arguments)

    def key_of(self, call_id: str) -> str | None:
        """The key of a call, or None if it keeps the key of its checkpoint."""
        if (call := self._calls.get(call_id)) is None:
            return None
        arguments = self._arguments.get(call_id, call["arguments"])
        return call["key"] if arguments == call["arguments"] else _derived(call["key"], arguments)


def digest(value: object) -> str:
    """A digest of JSON data, which ignores the order of keys."""
    encoded = json.dumps(value, sort_keys=True, default=str).encode()
    return blake2b(encoded, digest_size=12).hexdigest()


def digest_of_arguments(arguments: object) -> str:
    """A digest of a call's arguments, which a model gives as a dict or as a JSON string."""
    if isinstance(arguments, str):
        with suppress(ValueError):
            arguments = json.loads(arguments)
    return digest(arguments or {})


def _derived(key: str, detail: str) -> str:
    return derived_key(key, f"{key} {detail}")


def _data_in(state: DepsSnapshot) -> object:
    if state.parts is None:
        return repr(state.data)
    return {repr(key): _data_in(part) for key, part in state.parts.items()}
