"""Judges the differences between stored values and new classes, for ``check_deployment``.

A stored value may still decode after its class has changed, and yet cause trouble later:

- A new field has an *unstable default*, such as ``default_factory=uuid.uuid4``. Old values lack the
  field, so every replay would fill in something different.
- The new class lacks a stored field. Passing the value to ``continue_as_new`` could lose that data,
  so the run would be parked.
"""

import inspect
from collections.abc import Callable
from functools import partial
from typing import Any

from flowactor.codec.changes.defaults import default_factory_of
from flowactor.codec.changes.descriptions import description_of, stored_types
from flowactor.codec.changes.differences import Differences
from flowactor.codec.payloads import api as payloads
from flowactor.errors import UnencodableValue
from flowactor.identity import RunId
from flowactor.limits import LEVEL
from flowactor.workflow import RunInfo
from flowactor.workflow.definition import WorkflowDefinition
from flowactor.workflow.engine.interpreter import ActiveRun
from flowactor.workflow.engine.scheduler import Scheduler
from flowactor.workflow.guards.nondeterminism import is_nondeterministic
from flowactor.workflow.guards.program_code import names_in


def has_unstable_default(cls: Any, name: str) -> bool | None:
    """True if the default factory of a field returns different values, or uses the clock or random
    numbers. None if it cannot be tried, for example because it needs the other fields.
    """
    factory = default_factory_of(cls, name)
    if factory is None:
        return False
    values: list[Any] = []
    try:
        values += [_in_run(factory), _in_run(factory)]
        if _in_run(partial(is_nondeterministic, factory)):
            return True
        first, second = (payloads.encode_bare(value, Any, "the default") for value in values)
    except UnencodableValue:  # its class is local, for example
        # Unequal objects prove nothing, because their class may not define ``==``.
        return False if values and values[0] == values[1] else None
    except Exception:  # noqa: BLE001  # runs users' code
        return None
    return first != second


def unstable_default(cls: type, name: str, *, is_certain: bool) -> str:
    """Return the message that reports a field with an unstable default."""
    return (
        f"{cls.__qualname__} was stored without the field {name!r}, whose default factory"
        f" {'returns' if is_certain else 'may return'} another value each time that the stored"
        " value is read. Give the field a constant default, such as None, and set it where the"
        " object is created"
    )


def _in_run(function: Callable[[], Any]) -> Any:
    """Call it as workflow code, where ``fa.now`` and ``fa.uuid4`` give repeatable results."""
    # This is a dummy run of version 1 that started at time 0, under the newest rules.
    scheduler = Scheduler(RunInfo("check", RunId("check"), "check", 1, 0))
    scheduler.set_level(LEVEL)
    with ActiveRun(scheduler):
        return function()


def loss_at_continuation(definition: WorkflowDefinition, found: Differences) -> str:
    """Describe the loss of data that will park a run when it calls ``continue_as_new``.

    ``found`` has the differences between the run's stored values and the new classes. The result is
    empty unless a class that loses data occurs in the workflow's parameters, and one of the
    workflow's methods mentions ``continue_as_new``.
    """
    # The tail is the encoded description of the classes in the workflow's parameters.
    tail = description_of((*definition.run.hints.values(),)).tail
    # For each frozen class that lacks stored fields, the description of what would be lost.
    losses = found.kept.losses(frozen=True)
    affected_classes = [name for name in losses if tail and name in stored_types(tail).by_name]
    members = (inspect.unwrap(each) for _, each in inspect.getmembers(definition.cls, callable))
    codes = (each.__code__ for each in members if inspect.isfunction(each))
    if affected_classes and any("continue_as_new" in names_in(code) for code in codes):
        return f"continue_as_new: {losses[affected_classes[0]]}"
    return ""
