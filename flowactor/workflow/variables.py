"""Lets a run publish replicated variables. Each change is recorded, and clients can read it."""

from collections.abc import Callable
from typing import Final, Generic, TypeVar

from flowactor.codec.payloads import api as payloads
from flowactor.machine.commands import SetVariable
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.context import ACTIVE, current
from flowactor.workflow.guards.awaits import must_await
from flowactor.workflow.names import checked_name

T = TypeVar("T")
_IMMUTABLE: Final = frozenset({str, int, float, bool, bytes, type(None)})


class Variable(Generic[T]):
    """A variable of this run. Other runs can have variables of the same name.

    Attributes:
        name: the variable's name, which is unique within the run.
        value: the last value set. Change it with ``set``: changes made in place are not recorded.
    """

    def __init__(self, name: str, value: T) -> None:
        self.name = name
        self.value = value

    @must_await
    async def get(self) -> T:
        # This never waits, so count it towards the limit that detects endless loops.
        if ACTIVE.scheduler is not None:
            await ACTIVE.scheduler.count_turn()
        return self.value

    @must_await
    async def set(self, value: T) -> None:
        """Record a new value. All changes between two steps are recorded together.

        Raises:
            InvalidInput: the value cannot be stored.
        """
        await _record(self, value)

    @must_await
    async def update(self, function: Callable[[T], T]) -> T:
        """Set the variable to ``function(value)`` and return the new value."""
        await _record(self, function(self.value))
        return self.value


@must_await
async def variable(name: str, initial: T) -> Variable[T]:
    """Return the run's variable with this name, creating it with the value ``initial`` if it does
    not exist.

    Raises:
        InvalidInput: the name or the value cannot be stored.
    """
    scheduler = current("variable")
    scheduler.check_not_actor("fa.variable", "use an attribute")
    checked_name(name, "variable")
    existing: Variable[T] | None = scheduler.variables.get(name)
    if existing is not None:
        await scheduler.count_turn()
        return existing
    created = Variable(name, initial)
    await _record(created, initial)
    scheduler.variables[name] = created
    return created


async def _record(changed: Variable[T], value: T) -> None:
    """Set the variable, and issue the command that records its value in the history."""
    scheduler = current("variable")
    task = await scheduler.passing_task("variable")
    where = f"value of variable {changed.name!r}"
    data = payloads.encode_exact(value, None, where, level=scheduler.level)
    # Keep a copy, like the recorded value: the run must not see later changes of the original
    # object.
    changed.value = (
        value if type(value) in _IMMUTABLE else payloads.decode_payload(data, None, where)
    )
    scheduler.emit(SetVariable(changed.name, data, call_sites.here(task.site)), len(data))
    await scheduler.flush_if_full()
