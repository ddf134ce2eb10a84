"""Tools for integrations that record a library's calls with ``fa.compute``."""

from collections.abc import Iterator
from typing import Any

from attrs import frozen

from flowactor.codec import payloads
from flowactor.machine.level import CHECKPOINT_POSITIONS
from flowactor.workflow.checkpoints import Checkpoints
from flowactor.workflow.step_calls import step_info

__all__ = ["CheckpointScope", "checkpoint_scope", "decode_value", "encode_value"]


def encode_value(value: object, hint: Any = None, where: str = "value") -> bytes:
    """Encode a value like the result of a step that has the return type ``hint``.

    Raises:
        InvalidInput: the value cannot be stored. The message begins with ``where``.
    """
    return payloads.encode_exact(value, hint, where)


def decode_value(data: bytes, hint: Any = None, where: str = "value") -> Any:
    """The inverse of ``encode_value``. It may run constructors, so pass only your own data.

    Raises:
        InvalidInput: the value does not fit ``hint``, or its class is unknown.
    """
    return payloads.decode_payload(data, hint, where)


@frozen
class CheckpointScope:
    """The calls of ``fa.compute`` that are counted together: those of an attempt, those inside
    another call, or those of one task of a graph.

    Attributes:
        task: names the task of a graph, in the same way in every attempt. Empty for other scopes.
    """

    _checkpoints: Checkpoints
    task: str

    @property
    def identity(self) -> object:
        """An object that lives as long as the scope, for use as a weak key."""
        return self._checkpoints

    @property
    def is_legacy(self) -> bool:
        """True if the run started under the rules of flowactor 0.3.0 or an earlier version."""
        return self._checkpoints.level < CHECKPOINT_POSITIONS

    def upcoming(self, ending: str) -> Iterator[Any]:
        """For each name with this ending, the recorded result that its next call will return, if
        any. Results are available once the attempt has called ``fa.compute``.
        """
        return map(decode_value, self._checkpoints.upcoming(ending))


def checkpoint_scope() -> CheckpointScope | None:
    """The scope of the caller. None in a step that cannot have checkpoints.

    Raises:
        WorkflowMisuse: the caller is not the body of a step.
    """
    outer = step_info().checkpoints
    if outer is None:
        return None
    inner = outer.here()
    return CheckpointScope(inner, "" if inner is outer else inner.prefix)
