"""Names the tasks and the tool calls of a graph, so that each gets its own idempotency key.

A name must be the same whenever the same work is repeated, and LangGraph's ids are not. Its own
retry of a task continues to count the task's subgraphs and ``@task`` calls, whereas a new attempt
of the step counts from zero. A model that is asked again makes up other ids for its tool calls.
"""

import json
from collections import Counter
from hashlib import blake2b
from typing import Any, Final


def _name(*parts: object) -> str:
    return blake2b(ascii(parts).encode(), digest_size=12).hexdigest()


def outer_name(metadata: dict[str, Any], step: int) -> str:
    """The name of a task of the graph that ``invoke`` was given."""
    return _name(metadata["langgraph_node"], metadata["langgraph_path"], step)


class InnerNames:
    """Names the inner tasks and the tool calls of one execution of the task ``caller``.

    Args:
        is_retry: LangGraph has executed the task before in this attempt of the step.
    """

    def __init__(self, caller: str, *, is_retry: bool) -> None:
        self._caller: Final = caller
        self._is_retry: Final = is_retry
        self._first_numbers: Final[dict[str, int]] = {}
        self._uses: Final = Counter[str]()

    def of_task(self, metadata: dict[str, Any], step: int, *, has_own_thread: bool) -> str:
        """The name of an inner task that begins now."""
        node, path = metadata["langgraph_node"], metadata["langgraph_path"]
        if has_own_thread:  # it starts from scratch with its caller, but its steps may count on
            return self._numbered(_name(node, path))
        if path[-1] is True:  # a ``@task``, whose path ends with its number
            return _name(self._caller, node, self._from_zero("task", path[-2]))
        # The second subgraph that a task runs has the namespace ``caller:id|1|node:id``.
        before = metadata["langgraph_checkpoint_ns"].split("|")[-2]
        number = self._from_zero("subgraph", int(before) if before.isdecimal() else 0)
        return _name(self._caller, number, node, path, step)

    def of_tool(self, tool: str, arguments: object) -> str:
        """The name of a tool call that begins now. Equal calls may swap their names, which is
        harmless.
        """
        # A node may build a call itself, with keys that can be sorted only as strings.
        text = json.dumps(arguments, skipkeys=True, default=lambda value: type(value).__name__)
        return self._numbered(_name(tool, json.dumps(json.loads(text), sort_keys=True)))

    def _numbered(self, name: str) -> str:
        self._uses[name] += 1
        return _name(self._caller, name, self._uses[name])

    def _from_zero(self, counter: str, number: int) -> int:
        """The number that the first execution had in this place."""
        first = self._first_numbers.setdefault(counter, number) if self._is_retry else 0
        return number - first
