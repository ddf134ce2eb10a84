"""``Versioned``: the value of a cluster variable with its version."""

from typing import Any, Generic, TypeVar

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads import api as payloads
from flowactor.protocol.requests import VariableView

T = TypeVar("T")


@frozen
class Versioned(Generic[T]):
    """The value and version of a variable. If it does not exist, they are None and 0."""

    value: T | None
    version: int


def versioned(view: VariableView, value_type: Any) -> Versioned[Any]:
    """Decode the value of a variable and pair it with its version.

    The value is stored data, so ``payloads.guard`` does not apply: older versions wrote objects
    that only their constructor can rebuild.
    """
    if view.value is None:
        return Versioned(None, 0)
    where = f"variable {view.name!r}"
    return Versioned(payloads.decode_payload(view.value, value_type, where), view.version)
