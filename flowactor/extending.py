"""Tools for writing integrations, such as the modules of ``flowactor.ext``."""

from collections.abc import Iterator
from typing import Any

from attrs import evolve, frozen

from flowactor.codec import payloads
from flowactor.errors import InvalidInput
from flowactor.machine.level import CHECKPOINT_POSITIONS
from flowactor.workflow.checkpoints import Checkpoints
from flowactor.workflow.starting.calls import Call
from flowactor.workflow.step_calls import step_info

__all__ = ["CheckpointScope", "checkpoint_scope", "decode_value", "encode_value", "repeatable"]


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


def repeatable(call: Call, key: str) -> Call:
    """Return a call whose run is the same run whenever a client starts it with the same ``id``.

    Use it for a start that you send again after the cluster was restored from a backup. The run
    then has the same run id as before, and its steps have the same idempotency keys.

    Args:
        call: the result of ``fa.call``, for ``Client.start`` or the option ``start=``.
        key: identifies this one start, and is never used for another. It must be hard to guess,
            like a random UUID, because the tokens of the run's promises are derived from it.
            ``Call.to_bytes`` does not store it.

    Raises:
        InvalidInput: ``call`` is not a call, or ``key`` is empty or not a string.
    """
    given: tuple[object, object] = (call, key)  # callers need not respect the annotations
    if not (isinstance(given[0], Call) and isinstance(given[1], str) and key):
        raise InvalidInput("repeatable takes the result of fa.call and a string that is not empty")
    return evolve(call, start_key=key)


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
