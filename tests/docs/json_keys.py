"""Finds the keys of the JSON that commands print, by calling the functions that build it.

Each function gets records in which every field is set, so that its optional keys appear too.
"""

import enum
import types
import typing
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from functools import cache

import attrs

import flowactor as fa
from flowactor.cli.commands import backup, check, replay
from flowactor.client.views import cluster, health, runs, starting
from flowactor.client.views.family import Branch
from flowactor.machine.retention.attributes import Filing
from flowactor.protocol.family import ChildView
from flowactor.simulation.campaign import Campaign, FailedSeed
from flowactor.simulation.coverage import Coverage
from tests.docs import docstrings

FUNCTIONS = {
    "start": runs.started,
    "result": runs.ended,
    "failure": runs.failure,
    "run": runs.run,
    "show": runs.run_in_full,
    "step": runs.step,
    "failed message": runs.failed_message,
    "event": runs.event,
    "status": cluster.cluster,
    "node": cluster.node,
    "group": cluster.group,
    "placement": cluster.placement,
    "move": cluster.move,
    "workers": cluster.workers,
    "readiness": health.node_health,
    "stop safety": health.stop_safety,
    "queue": starting.queue,
    "queue key": starting.queue_key,
    "schedule": starting.schedule,
    "replay": replay.document,
    "check": check.report_document,
    "backup": backup._document,
    "simulation": Campaign.as_dict,
    "failed seed": FailedSeed.as_dict,
}
EXTENDS = {"show": "run"}
"""The table of an object that extends another has only the additional keys."""


@fa.workflow
async def report() -> None:
    pass


SAMPLES = {
    bool: True,
    int: 1,
    float: 1.0,
    str: "a",
    bytes: b"",
    datetime: datetime(2030, 1, 1, tzinfo=UTC),
    Filing: Filing(),
    Coverage: Coverage(),
    Branch: Branch(ChildView("a", "a", "a", pending=True)),
    fa.Schedule: fa.Schedule("a", fa.call(report), every=60),
    fa.Queue: fa.Queue("a", rate=fa.Rate(1, per=1), rate_per_key=fa.Rate(1, per=1)),
}


def sample(hint, enclosing=()):
    """A value of this type, in which every field is set and every tuple has an item."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if hint in SAMPLES:
        return SAMPLES[hint]
    if isinstance(hint, typing.NewType):
        return sample(hint.__supertype__)
    if origin in (typing.Annotated, typing.Union, types.UnionType):
        return sample(arguments[0], enclosing)
    if origin is typing.Literal:
        return arguments[0]
    if origin is Mapping:
        return {}
    if origin in (Collection, Sequence, tuple):
        return tuple(sample(each, enclosing) for each in arguments if each is not ...)
    if isinstance(hint, enum.EnumType):
        return next(iter(hint))
    if hint in enclosing or not attrs.has(hint):
        return None
    record = object.__new__(hint)  # without its validators, which these values would not pass
    for field in attrs.fields(hint):
        object.__setattr__(record, field.name, sample(field.type, (*enclosing, hint)))
    return record


@cache
def document(name: str) -> dict[str, object]:
    """The object of this name, with all its keys."""
    function = FUNCTIONS[name]
    hints = typing.get_type_hints(function)
    del hints["return"]
    if owner := function.__qualname__.rpartition(".")[0]:
        hints["self"] = function.__globals__[owner]
    return function(**{parameter: sample(hint) for parameter, hint in hints.items()})


def inner_keys(value: object) -> str:
    """A sentence that names the keys of a nested object, or the table that has them."""
    is_list = isinstance(value, list) and value
    inner = value[0] if is_list else value
    if not isinstance(inner, dict) or inner.keys() <= {SAMPLES[str], str(SAMPLES[int])}:
        return ""  # such keys are data, like the names of variables
    for name in FUNCTIONS:
        if inner.keys() == document(name).keys():
            return f" See [{name}](#{name.replace(' ', '-')})."
    return f" {'Each' if is_list else 'It'} has {', '.join(f'`{key}`' for key in inner)}."


def rows(name: str) -> list[tuple[tuple[str, ...], str]]:
    """The keys of an object with their meanings, from the section ``Keys:`` of its function."""
    function, printed = FUNCTIONS[name], document(name)
    inherited = document(EXTENDS[name]).keys() if name in EXTENDS else set()
    explained = docstrings.entries(function, "Keys")
    different = (printed.keys() - inherited) ^ {key for keys in explained for key in keys}
    assert not different, f"the docstring of {function.__qualname__} is wrong about {different}"
    return [(keys, text + inner_keys(printed[keys[0]])) for keys, text in explained.items()]
