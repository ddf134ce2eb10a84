"""Decides what happens to new input that has a field which the node's class lacks.

The caller may have been deployed before the node, and the call must not run without that field. So
the input is refused. A node cannot tell a newer class from an older one, which is why a field that
callers still send has to be declared as removed.

This applies only to fields of the caller's class. JSON and dicts have no class, and are left to
``payloads.decoder`` and to Pydantic.
"""

from collections.abc import Collection, Mapping
from typing import Any

from flowactor.codec.changes.defaults import NOT_EMPTY, emptiness
from flowactor.codec.changes.differences import note_unknown_extras
from flowactor.codec.payloads.types import TypeMismatch, is_model, type_name


def check_unknown_fields(cls: Any, fields: Mapping[str, Any], unset: Collection[str]) -> None:
    """Raise ``TypeMismatch`` if an object of ``cls`` would lose data from its caller.

    Args:
        cls: the node's class. A Pydantic model may have an explicit setting for unknown fields.
        fields: the wire forms of the fields that it lacks.
        unset: the fields that have taken their defaults, which only a model records. An empty
            default says nothing that older code did not assume.
    """
    lost = [name for name, x in fields.items() if name not in unset or emptiness(x) is NOT_EMPTY]
    setting = cls.model_config.get("extra") if is_model(cls) else None
    if not lost or setting == "ignore":
        return
    if setting == "allow":
        note_unknown_extras()
        return
    names = ", ".join(f'"{name}"' for name in lost)
    raise TypeMismatch(
        f"{type_name(cls)} has no field {lost[0]!r}. If you have removed it, decorate the class"
        f" with @fa.changed(removed=[{names}]). If it is new, deploy to the nodes first"
    )
