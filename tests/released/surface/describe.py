"""The public surface of the Python code as plain data: signatures, and what users get back.

``modules`` has the names that programs import, ``classes`` what these are made of. A class is also
there if a user only meets it as a result or an attribute; how such a class is called, and where it
lives, may change.
"""

import ast
import enum
import inspect
import types
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache
from importlib import import_module
from typing import Any

from attrs import NOTHING, define, field

Document = dict[str, Any]

MADE_BY_FLOWACTOR = frozenset(
    {
        "ActorHandle",
        "ActorRef",
        "BulkOperation",
        "BulkReport",
        "Call",
        "CheckpointScope",
        "Client",
        "Cluster",
        "ClusterVariable",
        "Connection",
        "DeploymentReport",
        "Edge",
        "ExportedHistory",
        "FlowWorkflow",
        "GraphWorkflow",
        "Ledger",
        "Message",
        "NodeFunction",
        "Nursery",
        "PlainStep",
        "Promise",
        "QueueKeyView",
        "QueueView",
        "Replayed",
        "Report",
        "RunHandle",
        "RunView",
        "ScheduleView",
        "Selection",
        "SimulatedCluster",
        "Step",
        "StepAttempt",
        "StepInfo",
        "StreamReader",
        "Variable",
        "VersionUse",
        "WorkflowHandle",
        "actor_handle.ActorHandle",
        "bulk.BulkOperation",
        "client.Client",
        "cluster.Cluster",
        "cluster_variable.ClusterVariable",
        "handle.WorkflowHandle",
        "selection.Selection",
        "streams.StreamReader",
        "world.World",
    }
)
"""Public classes whose objects users are given and never make: how they are made may change."""

INNER = frozenset(
    {
        "App.declarations",
        "App.is_blank",
        "App.definitions",
        "App.find",
        "App.get",
        "App.handler",
        "App.housekeeping_types",
        "App.keep",
        "App.registered",
        "Call.as_child",
        "Call.filing",
        "Call.place",
        "Call.start_key",
        "Call.timeout_ns",
        "Call.with_options",
        "CancelScope.leave",
        "Client.manage",
        "Connection.after_fork",
        "Connection.manage",
        "ExportedHistory.activations",
        "ExportedHistory.rows",
        "GraphThread.is_delta",
        "Node.controller",
        "Node.gone",
        "Node.group",
        "Node.drain_by",
        "Node.groups",
        "Node.instances",
        "Node.membership",
        "Node.on_long_wait",
        "Node.open_resources",
        "Node.serve",
        "Node.steps",
        "Node.steward",
        "Node.stop_wait",
        "Node.task_wait",
        "Node.winds_down",
        "NodeConfig.check",
        "NodeConfig.code_limits",
        "NodeConfig.core",
        "NodeFunction.form",
        "NodeFunction.gives",
        "NodeFunction.inner",
        "NodeFunction.takes",
        "Nursery.child_finished",
        "Nursery.fail",
        "PlainStep.signature",
        "QueueView.has_key_limits",
        "RetryPolicy.rule",
        "Schedule.has_bounds",
        "Schedule.has_default_timezone",
        "Selection.reached_by",
        "SimulatedCluster.begin",
        "SimulatedCluster.close",
        "SimulatedCluster.mend",
        "Step.signature",
        "StepInfo.around",
        "StepInfo.cluster",
        "StepInfo.level",
        "StepInfo.non_retryable",
        "StepInfo.reporter",
        "StepInfo.stopped_at",
        "WorkflowHandle.control",
        "World.code",
        "World.compaction",
        "World.level",
        "World.pace",
        "World.raft",
        "World.watch",
        "client.Client.manage",
        "handle.WorkflowHandle.control",
        "selection.Selection.reached_by",
        "world.World.ended",
    }
)
"""Public by their spelling alone: parts of flowactor call them, and no page tells users of them."""

OPEN_MODULES = (
    "flowactor",
    "flowactor.errors",
    "flowactor.extending",
    "flowactor.testing",
    "flowactor.testing.replay",
    "flowactor.flows",
    "flowactor.sync",
    "flowactor.testing.strategies",
)

SPOKEN_TO = frozenset(
    f"__{name}__"
    for name in ("enter", "exit", "aenter", "aexit", "iter", "aiter", "anext", "await", "call")
)
"""Methods that syntax calls: ``with``, ``async for``, ``await``, a call."""

RESULTS = (
    "flowactor.client",
    "flowactor.protocol",
    "flowactor.library",
    "flowactor.machine.events",
    "flowactor.machine.retention.attributes",
    "flowactor.machine.replies",
    "flowactor.observability",
    "flowactor.simulation",
    "flowactor.sync",
    "flowactor.testing",
    "flowactor.workflow.engine.command_matching",
    "flowactor.workflow.logs",
    "flowactor.workflow.engine.scheduler",
    "flowactor.workflow.starting",
)
"""The modules whose classes users get as results, at the latest release. Other classes pass through
their hands without being looked into.
"""


INTEGRATIONS = (
    "flowactor.ext.django",
    "flowactor.ext.langgraph",
    "flowactor.ext.pydantic_ai",
    "flowactor.ext.sqlalchemy",
)


def names_of(module: str, *, only_classes: bool = False) -> tuple[str, ...]:
    """What a module exports."""
    found = import_module(module)
    return tuple(
        name for name in found.__all__ if not only_classes or inspect.isclass(getattr(found, name))
    )


def wanted() -> dict[str, tuple[str, ...]]:
    """What programs written against this flowactor may import: ``docs/reference/api.md``, what it
    says of errors and of tests, and what ``simulate`` prints into scripts.
    """
    simulation = ("changes", "faults", "orders", "scenario", "strike")
    return {
        **{module: names_of(module) for module in OPEN_MODULES},
        "flowactor.metrics": ("asgi",),
        "flowactor.web": ("api", "asgi"),
        "flowactor.simulation.run": ("simulate",),
        **{
            module: names_of(module, only_classes=True)
            for module in map("flowactor.simulation.{}".format, simulation)
        },
    }


def wanted_of_integrations() -> dict[str, tuple[str, ...]]:
    """The same for ``flowactor.ext``. Django must have been set up."""
    return {
        **{module: names_of(module) for module in INTEGRATIONS},
        "flowactor.ext.django.testing": ("local_node",),
    }


def describe(
    wanted: Mapping[str, Iterable[str]], results: tuple[str, ...] = ("flowactor",)
) -> Document:
    """Describe these names of these modules; a name that is not there is left out.

    Args:
        wanted: module -> names.
        results: where the classes are that are looked into when they are met on the way.
    """
    return _describe(wanted, _Description(results))


def classes_met(wanted: Mapping[str, Iterable[str]], results: tuple[str, ...]) -> list[type]:
    """The classes that ``describe`` describes."""
    description = _Description(results)
    _describe(wanted, description)
    return list(description._keys)


def _describe(wanted: Mapping[str, Iterable[str]], description: "_Description") -> Document:
    modules = {
        module: {
            name: description.entry(getattr(found, name)) for name in names if hasattr(found, name)
        }
        for module, names in wanted.items()
        if (found := _module(module)) is not None
    }
    told = _hints(import_module("flowactor").NodeConfig).get("on_event")
    events = typing.get_args(typing.get_args(told)[0][0])
    modules["log events"] = {event.__name__: description.met(event) for event in events}
    return {"modules": modules, "classes": description.classes()}


def _module(name: str) -> types.ModuleType | None:
    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        if not name.startswith(str(error.name)):
            raise
        return None


@define
class _Description:
    """Describes classes as they are met, each once."""

    _results: tuple[str, ...]
    _keys: dict[type, str] = field(factory=dict)
    _given: set[type] = field(factory=set)

    def entry(self, value: Any) -> str:
        """One name of a module: ``class NAME``, a signature, or the type of an object."""
        if inspect.isclass(value):
            self._given.add(value)
            return self.met(value)
        if inspect.isroutine(value):
            return self._signature(value)
        if isinstance(value, types.UnionType):
            return ": UnionType"  # Python 3.14 has another name for it
        return f": {self._type(type(value))}"

    def met(self, cls: type) -> str:
        """A class that users are given objects of."""
        return f"class {self._key(cls)}"

    def classes(self) -> Document:
        """All that were met, and those met on the way."""
        described: Document = {}
        while missing := [cls for cls in self._keys if self._keys[cls] not in described]:
            for cls in missing:
                described[self._keys[cls]] = self._class(cls)
        return dict(sorted(described.items()))

    def _key(self, cls: type) -> str:
        if cls not in self._keys:
            name = cls.__name__
            taken = name in self._keys.values()
            self._keys[cls] = f"{cls.__module__.rpartition('.')[2]}.{name}" if taken else name
        return self._keys[cls]

    def _class(self, cls: type) -> Document:
        about: Document = {}
        bases = [base.__name__ for base in cls.__mro__[1:] if self._is_told(base)]
        if bases:
            about["bases"] = bases
        if issubclass(cls, enum.Enum):
            return about | {"values": {member.name: member.value for member in cls}}
        key = self._keys[cls]
        if cls in self._given and key not in MADE_BY_FLOWACTOR:
            plain = cls.__init__ in {BaseException.__init__, Exception.__init__}
            about["call"] = "(*args)" if plain else self._signature(cls)
        members = sorted({name for name in _members(cls) if f"{key}.{name}" not in INNER})
        return about | {"has": {name: self._member(cls, name) for name in members}}

    def _is_told(self, base: type) -> bool:
        if _is_ours(base):
            return base in self._given
        return base not in {object, typing.Generic, typing.Protocol}

    def _member(self, cls: type, name: str) -> str:
        value = inspect.getattr_static(cls, name, None)
        if isinstance(value, property):
            return f": {self._type(_hints(value.fget).get('return', Any))}"
        if isinstance(value, staticmethod | classmethod):
            return self._signature(getattr(cls, name))
        if inspect.isfunction(value):
            return self._signature(value, bound=True)
        shown = f": {self._type(_hints(cls).get(name, Any))}"
        return f"{shown} = {value}" if isinstance(value, bool) else shown

    def _signature(self, function: Callable[..., Any], *, bound: bool = False) -> str:
        """As ``inspect`` shows it, without the types of parameters."""
        signature = inspect.signature(function)
        parameters = [
            each.replace(annotation=each.empty, default=_Shown.of(each.default))
            for each in signature.parameters.values()
            if f"{self._keys.get(function)}.{each.name}" not in INNER
        ]
        bare = signature.replace(
            parameters=parameters[bound:], return_annotation=inspect.Signature.empty
        )
        if inspect.isclass(function):
            return str(bare)
        returned = self._type(_hints(inspect.unwrap(function)).get("return", Any))
        return f"{_call_word(function)}{bare} -> {returned}"

    def _type(self, hint: Any) -> str:
        """An annotation in short; type variables, and what cannot be told, are ``Any``."""
        origin, args = typing.get_origin(hint), typing.get_args(hint)
        if origin in {typing.Final, typing.ClassVar}:
            return self._type(args[0]) if args else "Any"
        if origin in {typing.Union, types.UnionType}:
            return " | ".join(dict.fromkeys(map(self._type, args)))
        if origin is typing.Literal:
            return f"Literal[{', '.join(map(repr, args))}]"
        if isinstance(hint, list):
            return f"[{', '.join(map(self._type, hint))}]"
        if origin is not None:
            inner = ", ".join(map(self._type, args))
            return f"{self._type(origin)}[{inner}]" if inner else self._type(origin)
        if hint in {None, types.NoneType}:
            return "None"
        if hint is ...:
            return "..."
        if isinstance(hint, typing.NewType):
            return self._type(hint.__supertype__)
        if not inspect.isclass(hint):
            return "Any"
        if not _is_ours(hint):
            return hint.__name__
        return (
            self._key(hint)
            if hint in self._given or hint.__module__.startswith(self._results)
            else "Any"
        )


class _Shown:
    """A default as source code; ``...`` is one that source code cannot say."""

    def __init__(self, value: Any) -> None:
        self._value = value

    @classmethod
    def of(cls, value: Any) -> Any:
        return value if value is inspect.Parameter.empty else cls(value)

    def __repr__(self) -> str:
        value = self._value
        if value is NOTHING or callable(value) or repr(value) == "<factory>":
            return "..."
        return str(value) if isinstance(value, enum.Enum) else repr(value)


def _call_word(function: Callable[..., Any]) -> str:
    """How a call is used: awaited, or entered."""
    body = inspect.unwrap(function)
    if inspect.iscoroutinefunction(function):
        return "async "
    if body is function:
        return ""
    if inspect.isasyncgenfunction(body):
        return "async with "
    return "with " if inspect.isgeneratorfunction(body) else ""


def _is_ours(cls: type) -> bool:
    return cls.__module__.partition(".")[0] == "flowactor"


def _members(cls: type) -> Iterator[str]:
    """Public attributes and methods that flowactor defines, in the class or in its objects."""
    for base in filter(_is_ours, cls.__mro__):
        names = {*vars(base), *inspect.get_annotations(base), *_assigned(base)}
        yield from (name for name in names if not name.startswith("_") or name in SPOKEN_TO)


def _assigned(cls: type) -> set[str]:
    """What methods assign to ``self``."""
    return {
        node.attr
        for node in ast.walk(_classes(cls.__module__).get(cls.__name__, ast.Pass()))
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and isinstance(node.value, ast.Name)
        and node.value.id == "self"
    }


@cache
def _classes(module: str) -> dict[str, ast.AST]:
    """The classes that a module defines, as source."""
    tree = ast.parse(inspect.getsource(import_module(module)))
    return {node.name: node for node in tree.body if isinstance(node, ast.ClassDef)}


def _hints(thing: Any) -> dict[str, Any]:
    try:
        return typing.get_type_hints(thing)
    except (NameError, TypeError):
        return {}
