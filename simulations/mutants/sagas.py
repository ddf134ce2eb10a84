"""Mutants of sagas."""

from typing import Any

from flowactor.library.saga import Saga
from simulations.mutants.messages import ONE_GROUP
from simulations.mutants.mutant import Original, mutant


@mutant(Saga.__aexit__, rule="saga_undoes_last_first", workload=ONE_GROUP)
async def first_step_is_undone_first(
    original: Original, saga: Saga, kind: Any, error: Any, traceback: Any
) -> None:
    """The steps are undone in the order in which they were done."""
    saga._undo.reverse()
    await original(saga, kind, error, traceback)


@mutant(Saga.__aexit__, rule="saga_undoes_last_first", workload=ONE_GROUP)
async def last_step_is_not_undone(
    original: Original, saga: Saga, kind: Any, error: Any, traceback: Any
) -> None:
    """The undo that was registered last is left out."""
    del saga._undo[-1:]
    await original(saga, kind, error, traceback)
