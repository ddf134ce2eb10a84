"""Random client requests: starts, signals, updates and queries for one workflow, and accesses to a
few variables.

The variables serve the linearizability checker. It needs values that are written only once, so
every write has its own value.
"""

import enum
import types
import typing
from collections.abc import Iterator
from datetime import date, datetime
from decimal import Decimal
from random import Random
from typing import Any, Final
from uuid import UUID

from attrs import evolve

from flowactor.codec.payloads.fields import field_hints, layout_of
from flowactor.codec.payloads.types import is_fielded, is_model, is_typed_dict, origin_of
from flowactor.errors import InvalidInput
from flowactor.identity import ACTOR_VERSION
from flowactor.simulation.scenario import (
    Act,
    AskQuery,
    Cancel,
    CompareAndSet,
    Read,
    Resolve,
    Signal,
    Start,
    Terminate,
    Update,
    Write,
)
from flowactor.workflow import Signature, WorkflowDefinition

CLIENTS: Final = (1, 2, 3, 4)
KEYS: Final = ("x", "y", "z")
_SAMPLES: Final = {
    Decimal: "1.50",
    UUID: "00000000-0000-4000-8000-000000000001",
    date: "2024-01-01",
    datetime: "2024-01-01T00:00:00+00:00",
}
_DEPTH_MAX: Final = 5
"""The limit for nesting in generated values. It ends the recursion if a class contains itself."""


def draw_acts(
    rng: Random,
    definition: WorkflowDefinition,
    arguments: tuple[Any, ...],
    *,
    seconds: float,
    cancels: bool = False,
) -> tuple[Act, ...]:
    """Draw the requests of all clients, sorted by time.

    Args:
        rng: source of randomness.
        definition: the workflow; at least one run is started.
        arguments: arguments of every run.
        seconds: period in which requests are made, in virtual time.
        cancels: also cancel or terminate some runs.
    """
    acts: list[Act] = []
    runs_max = rng.choice((1, 1, 3, 8))
    run_count = rng.randint(1, runs_max)
    for number in range(1, run_count + 1):
        acts += _one_run(rng, definition, f"run-{number}", arguments, seconds, cancels=cancels)
    if rng.random() < 0.5:
        acts += _variables(rng, seconds)
    return _addressed(definition, sorted(acts, key=lambda act: act.at))


def draw_run(
    rng: Random, definition: WorkflowDefinition, arguments: tuple[Any, ...], seconds: float
) -> tuple[Act, ...]:
    """One run, started at time 0, with each signal and update whose arguments can be generated.

    Args:
        rng: generates the arguments of signals.
        definition: the workflow.
        arguments: arguments of the run.
        seconds: length of the period, in virtual time. Signals are sent in the middle of it.
    """
    acts: list[Act] = [Start(0.0, definition.name, "run-1", arguments)]
    for name, handler in definition.signals.items():
        made_up = made_up_arguments(handler.signature, rng)
        if made_up is not None:
            acts.append(Signal(seconds / 2, "run-1", name, made_up))
    for name, handler in definition.updates.items():
        made_up = made_up_arguments(handler.signature, rng)
        if made_up is not None:
            acts.append(Update(seconds / 4, "run-1", name, made_up))
    return _addressed(definition, acts)


def draw_answers(rng: Random, acts: tuple[Act, ...], value: Any, seconds: float) -> tuple[Act, ...]:
    """Add an answer to the first promise of each run that ``acts`` start. It comes from a client
    of its own, as it waits for the promise.
    """
    # Reversed, so that the first start of a workflow id overwrites its later starts.
    starts = {act.id: act.at for act in reversed(acts) if isinstance(act, Start)}
    client = max(CLIENTS) + 1
    answers = [
        Resolve(_between(rng, at, seconds), id_, value, client) for id_, at in starts.items()
    ]
    return tuple(sorted((*acts, *answers), key=lambda act: act.at))


def _addressed(definition: WorkflowDefinition, acts: list[Act]) -> tuple[Act, ...]:
    """For an actor type, the ids become keys. Actors are neither started nor ended."""
    if definition.version != ACTOR_VERSION:
        return tuple(acts)
    calls = (act for act in acts if isinstance(act, Signal | Update | AskQuery))
    return tuple(evolve(act, id=f"{definition.name}/{act.id}") for act in calls)


def _one_run(
    rng: Random,
    definition: WorkflowDefinition,
    workflow_id: str,
    arguments: tuple[Any, ...],
    seconds: float,
    *,
    cancels: bool,
) -> Iterator[Act]:
    """Draw the requests for one workflow id: a start, which may be repeated, and later calls."""
    client = rng.choice(CLIENTS)
    begin = rng.choice((0.0, _between(rng, 0, min(1, seconds)), _between(rng, 0, seconds)))
    yield Start(begin, definition.name, workflow_id, arguments, client=client)
    if rng.random() < 1 / 4:
        again = _between(rng, begin, min(begin + 0.5, seconds))
        yield Start(again, definition.name, workflow_id, arguments, client=rng.choice(CLIENTS))
    for name, handler in definition.signals.items():
        for at in _moments(rng, begin, seconds, least=1):
            made_up = made_up_arguments(handler.signature, rng)
            if made_up is not None:
                yield Signal(at, workflow_id, name, made_up, client)
    for name, handler in definition.queries.items():
        for at in _moments(rng, begin, seconds, least=0):
            made_up = made_up_arguments(handler.signature, rng)
            if made_up is not None:
                yield AskQuery(at, workflow_id, name, made_up, rng.choice(CLIENTS))
    for name, handler in definition.updates.items():
        for at in _moments(rng, begin, seconds, least=1):
            made_up = made_up_arguments(handler.signature, rng)
            if made_up is not None:
                yield Update(at, workflow_id, name, made_up, client=rng.choice(CLIENTS))
    if cancels and rng.random() < 1 / 6:
        kind = rng.choice((Cancel, Cancel, Terminate))
        yield kind(_between(rng, begin, seconds), workflow_id, rng.choice(CLIENTS))


def _variables(rng: Random, seconds: float) -> Iterator[Act]:
    """Few clients on few variables, so that their requests conflict."""
    names = KEYS[: rng.randint(1, len(KEYS))]
    clients = CLIENTS[: rng.randint(1, len(CLIENTS))]
    for value in range(1, rng.randint(2, 40) + 1):
        at = _between(rng, 0, seconds)
        name = rng.choice(names)
        client = rng.choice(clients)
        match rng.choices(("read", "write", "compare", "delete"), (8, 5, 4, 1))[0]:
            case "read":
                yield Read(at, name, client)
            case "write":
                yield Write(at, name, value, client)
            case "compare":
                yield CompareAndSet(at, name, value, client)
            case _:
                yield Write(at, name, None, client)


def _between(rng: Random, low: float, high: float) -> float:
    """Draw a time in this range, rounded to milliseconds."""
    return max(low, min(round(rng.uniform(low, high), 3), high))


def _moments(rng: Random, begin: float, seconds: float, *, least: int) -> list[float]:
    """Draw between ``least`` and three times, from ``begin`` to the time ``seconds``."""
    count = rng.randint(least, rng.choice((1, 1, 3)))
    return [_between(rng, begin, seconds) for _ in range(count)]


# -- arguments ----------------------------------------------------------------------------------


def made_up_arguments(signature: Signature, rng: Random) -> tuple[Any, ...] | None:
    """Generate plain values for the required parameters of a handler.

    Returns None if a type is not supported. Supported are numbers, strings, bools, None, enum
    members, literals, dates, UUIDs, empty lists, and unions, classes and models of these.
    """
    required = list(signature.hints.values())[: signature.required]
    try:
        values = tuple(_made_up(hint, rng) for hint in required)
        signature.encode_json(list(values))
    except InvalidInput:
        return None
    return values


def _required_fields(hint: Any) -> dict[str, Any] | None:
    """The types of the fields without a default. None if it is not a class with fields."""
    if is_model(hint):
        fields = hint.model_fields.items()
        return {f.alias or name: f.annotation for name, f in fields if f.is_required()}
    if is_fielded(hint):
        hints = field_hints(hint)
        layout = layout_of(origin_of(hint))
        # ``f.default`` is a function that returns the default, so None means that there is none.
        names = [f.name for f in layout.fields if f.is_parameter and f.default is None]
        return {name: hints.get(name, Any) for name in names}
    return field_hints(hint) if is_typed_dict(hint) else None


def _made_up(hint: Any, rng: Random, depth: int = 0) -> Any:
    """Generate a JSON-like value of the type ``hint``.

    Raises:
        InvalidInput: no value can be generated for this type.
    """
    origin = typing.get_origin(hint)
    if origin in (typing.Union, types.UnionType):
        return _made_up(rng.choice(typing.get_args(hint)), rng, depth)
    if depth < _DEPTH_MAX and (fields := _required_fields(hint)) is not None:
        return {name: _made_up(field, rng, depth + 1) for name, field in fields.items()}
    return _plain_value(hint, rng)


def _plain_value(hint: Any, rng: Random) -> Any:
    origin = typing.get_origin(hint)
    if isinstance(hint, type) and hint in _SAMPLES:
        return _SAMPLES[hint]
    if origin is typing.Literal:
        return rng.choice(typing.get_args(hint))
    if hint is bool:
        return rng.random() < 0.5
    if hint in (int, float, Any):
        return rng.randint(0, 9)
    if hint is str:
        return rng.choice("abc")
    if hint is type(None):
        return None
    if origin in (list, tuple, set, frozenset) or hint is list:
        return []
    if dict in (origin, hint):
        return {}
    if isinstance(hint, type) and issubclass(hint, enum.Enum):
        return rng.choice([member.value for member in hint])
    raise InvalidInput(f"no value can be generated for {hint}")
