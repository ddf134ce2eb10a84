"""What the workflow of tasks tells the engine, so that its runs can do without its code.

``machine.execution.task_patterns`` explains the rule.
"""

from typing import Any, NamedTuple, Protocol


class TaskKind(NamedTuple):
    """The inputs that a process treats alike. If it can call one of them, it can call them all, and
    passes each to the same step with the same options.

    Attributes:
        is_local: users' classes decide whether the input fits, so this only holds for the process
            that has checked the input.
    """

    name: str
    is_local: bool


class TaskKinds(Protocol):
    """Sorts the inputs of the workflow into kinds."""

    def of(self, job: Any) -> TaskKind | None:
        """Return the kind of an input, or None if only the workflow's code can handle it."""

    def is_own(self, name: str) -> bool:
        """True if the workflow's code has called a task in this process, and has found it to be of
        this kind. A process with other code may give the same task another kind.
        """
