"""Handles requests about cluster variables. Each request goes through the variable's actor.

To update a variable, a client reads it, computes a new value, and writes it with compare-and-set.
Concurrent updaters would keep invalidating each other's reads, so ``begin_update`` and
``end_update`` let them take turns. Turns only reduce conflicts: an updater that has waited too long
proceeds anyway, and compare-and-set keeps the result correct.
"""

from functools import partial
from typing import Final, get_args

import trio

from flowactor.cluster.service.context import RequestContext, check_complete, handler_table
from flowactor.codec.cbor import HARMLESS_BYTES
from flowactor.codec.payloads.api import check_collections
from flowactor.errors import Unavailable
from flowactor.identity import Slot
from flowactor.limits import LARGE_BYTES_MIN, PAGE_ITEMS_MAX, SLOTS
from flowactor.machine.clients.cluster_variables import VARIABLES
from flowactor.machine.migration.slots import SlotState
from flowactor.machine.replies import Done
from flowactor.machine.requests import (
    CompareAndSetVariable,
    WriteVariable,
)
from flowactor.machine.state import VariableState
from flowactor.protocol.requests import (
    Answer,
    BeginVariableUpdate,
    EndVariableUpdate,
    ReadVariable,
    Request,
    VariableRequest,
    VariableView,
    WatchVariable,
)
from flowactor.protocol.variable_names import ListVariables, VariableNames

OWN_TIMEOUT: Final = frozenset({WriteVariable, CompareAndSetVariable})
"""These requests only wait for the log, which enforces their timeout. They need no cancel scope."""

_WAIT_SHARE: Final = 0.8
"""The share of a request's timeout that an updater may wait for its turn."""
_ROWS_AT_ONCE: Final = 16
"""How many rows a listing reads at a time. Each row includes its value, which may be large."""


async def write(
    context: RequestContext, request: Request, body: WriteVariable | CompareAndSetVariable
) -> Answer:
    """Propose the new value, unless it would exhaust the memory of its readers."""
    if body.value is not None and len(body.value) > HARMLESS_BYTES:
        check = partial(check_collections, body.value, f"variable {body.name!r}")
        if len(body.value) < LARGE_BYTES_MIN:
            check()
        else:
            await context.code.call(check)
    return await context.change(request, body)


async def read(context: RequestContext, request: Request, body: ReadVariable) -> Answer:
    """Return the current value. The read is linearizable."""
    await context.barrier(request)
    return _view(context, body.name, await context.variables.read(body.name))


async def watch(context: RequestContext, request: Request, body: WatchVariable) -> Answer:
    """Return the value once its version differs from the one that the client knows."""
    await context.barrier(request)
    variable = await context.variables.watch(body.name, body.version, body.wait_ms / 1000)
    return _view(context, body.name, variable)


async def begin_update(
    context: RequestContext, request: Request, body: BeginVariableUpdate
) -> Answer:
    """Return the current value when it is the updater's turn, or when it has waited too long."""
    wait_ms = min(body.wait_ms, request.timeout_ms * _WAIT_SHARE)
    deadline = trio.current_time() + wait_ms / 1000
    has_turn = False
    turn = context.variables.begin_update(body.name, body.ticket)
    try:
        await context.barrier(request)
        with trio.move_on_at(deadline):
            await turn.wait()
        view = _view(context, body.name, await context.variables.read(body.name))
        has_turn = turn.done
    finally:
        if not has_turn:
            context.variables.end_update(body.name, body.ticket)
    return view


async def end_update(context: RequestContext, _request: Request, body: EndVariableUpdate) -> Answer:
    """Let the next updater proceed."""
    context.variables.end_update(body.name, body.ticket)
    await trio.lowlevel.checkpoint()
    return Done()


async def list_names(context: RequestContext, request: Request, body: ListVariables) -> Answer:
    """Return the names in the asked slot, and in the following slots that this group serves.

    The answer also has the hash slot and the name at which the next page begins.
    """
    await context.barrier(request)
    context.group.hand_over_rows()  # so that ``group.state`` has the latest changes

    def serves(slot: int) -> bool:
        return (
            slot < SLOTS and context.group.machine.placement(Slot(slot)).state is SlotState.SERVED
        )

    names = list[str]()
    slot = body.slot
    first = body.first
    if not serves(slot):
        raise Unavailable(f"{context.group.name} does not serve hash slot {slot}: try again")
    while serves(slot) and len(names) < PAGE_ITEMS_MAX:
        rows = context.group.state.page(VARIABLES.name, (slot,), first, _ROWS_AT_ONCE + 1)
        names += [name for _, name, *_ in rows[:_ROWS_AT_ONCE]]
        if len(rows) > _ROWS_AT_ONCE:
            first = rows[-1][1]  # the name in the extra row, where the next read begins
        else:
            slot += 1
            first = ""
    return VariableNames(tuple(names), slot, first)


def _view(context: RequestContext, name: str, variable: VariableState) -> VariableView:
    context.check_here(name)  # the variable may have moved while the request was waiting
    return VariableView(name, variable.value, variable.version)


_BY_NAME: Final = (write, read, watch, begin_update, end_update)
HANDLERS: Final = (*_BY_NAME, list_names)

# The router finds the group of a variable only for the classes in ``VariableRequest``.
check_complete(handler_table(*_BY_NAME), get_args(VariableRequest), "cluster/service/variables.py")
