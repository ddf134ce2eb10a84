"""The decorators for workflows, signal handlers and queries.

A recorded call may outlive a change to its function. So runs, signals and updates use
``Signature.keeping_names``, which keeps track of parameter names and defaults. Queries are never
recorded, and do not need it. Creating a ``WorkflowDefinition`` also registers it in ``_IMPORTED``.
"""

import copy
import enum
import inspect
import types
from collections.abc import Callable, Coroutine, Iterable, Mapping
from functools import partial
from typing import Any, Final, Literal, ParamSpec, Protocol, Self, TypeVar, overload

from attrs import field

from flowactor._support.lazy_annotations import read_annotations, read_signature, set_annotations
from flowactor._support.lazy_classes import frozen
from flowactor.codec.old_wording import worded
from flowactor.errors import ConfigurationError, InvalidInput, NotFound
from flowactor.workflow.declarations import note_declared
from flowactor.workflow.engine.context import inside
from flowactor.workflow.engine.signatures import Signature, looks_async
from flowactor.workflow.functions import WorkflowFunction
from flowactor.workflow.names import checked_name
from flowactor.workflow.steps.hooks import Hook, Invocation, await_in_hooks, call_in_hooks
from flowactor.workflow.task_kinds import TaskKinds

C = TypeVar("C", bound=type)
P = ParamSpec("P")
R = TypeVar("R")
F = TypeVar("F", bound=Callable[..., Any])
Standby = Literal["hot", "warm", "cold"]

_Handlers = dict[str, "HandlerDefinition"]

DEFINITION: Final = "__flowactor_definition__"
"""The attribute in which a workflow and its ``run`` carry their ``WorkflowDefinition``."""
_HANDLER: Final = "__flowactor_handler__"
"""The attribute in which a decorated method carries its ``HandlerDefinition``."""
_IMPORTED: Final[dict[str, dict[tuple[int, str, str], "WorkflowDefinition"]]] = {}
"""The definitions of this process, by type, and then by version, module and name in the module."""


class HandlerKind(enum.Enum):
    SIGNAL = "signal"
    QUERY = "query"
    UPDATE = "update"


@frozen(eq=False)
class HandlerDefinition:
    """A method that handles a signal, a query or an update. Only queries must be plain methods.

    Attributes:
        validators: the validator of an update, if any. It is a list so that it can be added later.
        is_awaited: the run does not end until this update's handler has finished.
    """

    kind: HandlerKind
    name: str
    function: Callable[..., Any]
    signature: Signature
    is_async: bool
    validators: list[Callable[..., Any]] = field(factory=list)
    is_awaited: bool = False

    def call(
        self,
        around: tuple[Hook, ...],
        instance: Any,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
    ) -> Any:
        """Call a signal or update handler inside the hooks. An async one returns a coroutine."""
        if not around:
            return self.function(instance, *args, **kwargs)
        call = Invocation(
            "signal" if self.kind is HandlerKind.SIGNAL else "update", self.name, self.is_async
        )
        in_hooks = await_in_hooks if self.is_async else call_in_hooks
        return in_hooks(around, call, partial(self.function, instance, *args, **kwargs))


@frozen(eq=False)
class WorkflowDefinition:
    """The engine's description of a workflow; created by ``@workflow``.

    Attributes:
        name: the workflow type.
        version: a run keeps the version it was started with.
        cls: the class of the run's object. For a function, a class whose ``run`` is that function.
        standby: when nodes other than the owner also run the code: always, after a delay or never.
        run: the signature of the main method, without ``self``.
        around: the hooks of the app that this copy of the definition belongs to.
        listed: all definitions of that app, by type and version.
        is_job: it only calls one step, and gives its queue slot back while it is parked.
        is_task: it is a job that also gives its slot back during a backoff.
        steps: the variants of a job's step that workers must offer.
        kinds: see ``with_kinds``.
    """

    name: str
    version: int
    cls: type
    standby: Standby
    run: Signature
    signals: Mapping[str, HandlerDefinition] = field(repr=False)
    queries: Mapping[str, HandlerDefinition] = field(repr=False)
    updates: Mapping[str, HandlerDefinition] = field(repr=False, factory=dict)
    around: tuple[Hook, ...] = field(repr=False, default=(), init=False)
    listed: "ListedDefinitions" = field(repr=False, factory=dict, init=False)
    is_job: bool = field(repr=False, default=False, init=False)
    is_task: bool = field(repr=False, default=False, init=False)
    steps: tuple[Any, ...] = field(repr=False, default=(), init=False)
    kinds: TaskKinds | None = field(repr=False, default=None, init=False)

    def __attrs_post_init__(self) -> None:
        identity = (self.version, self.cls.__module__, self.cls.__qualname__)
        _IMPORTED.setdefault(self.name, {})[identity] = self
        note_declared(self.name, self.version, self.run.function, self.cls.__module__)

    def in_app(self, around: tuple[Hook, ...], listed: "ListedDefinitions") -> Self:
        """Return the definition for an app with these hooks and definitions."""
        own = copy.copy(self)
        object.__setattr__(own, "around", around)
        object.__setattr__(own, "listed", listed)
        return own

    def signal_named(self, name: str) -> HandlerDefinition:
        """The signal handler of this name.

        Raises:
            NotFound: lists the existing signals.
        """
        return self._named(self.signals, "signal", name)

    def query_named(self, name: str) -> HandlerDefinition:
        """The query of this name.

        Raises:
            NotFound: lists the existing queries.
        """
        return self._named(self.queries, "query", name)

    def update_named(self, name: str) -> HandlerDefinition:
        """The update handler of this name.

        Raises:
            NotFound: lists the existing updates.
        """
        return self._named(self.updates, "update", name)

    def resolve(self) -> None:
        """Resolve the type hints of all methods.

        Raises:
            ConfigurationError: a hint names a type that does not exist.
        """
        for signature in (
            self.run,
            *(h.signature for h in (*self.signals.values(), *self.queries.values())),
            *(handler.signature for handler in self.updates.values()),
        ):
            signature.resolve()

    def _named(
        self, handlers: Mapping[str, HandlerDefinition], kind: str, name: str
    ) -> HandlerDefinition:
        handler = handlers.get(name)
        if handler is None:
            known = ", ".join(sorted(key for key in handlers if key[:2] != "__")) or "none"
            kinds = {"a signal": self.signals, "a query": self.queries, "an update": self.updates}
            hint = "".join(f". {name} is {other}" for other in kinds if name in kinds[other])
            raise NotFound(f"{self.name} has no {kind} {name!r}; it has: {known}{hint}")
        return handler


# -- decorators ---------------------------------------------------------------------------------


class _Decorator(Protocol):
    @overload
    def __call__(self, cls: C, /) -> C: ...
    @overload
    def __call__(
        self, function: Callable[P, Coroutine[Any, Any, R]], /
    ) -> WorkflowFunction[P, R]: ...


@overload
def workflow(cls: C, /) -> C: ...
@overload
def workflow(cls: Callable[P, Coroutine[Any, Any, R]], /) -> WorkflowFunction[P, R]: ...
@overload
def workflow(
    *,
    version: int = 1,
    name: str | None = None,
    standby: Standby = "warm",
    may_change: Iterable[str] = (),
) -> _Decorator: ...
def workflow(
    cls: Any = None,
    /,
    *,
    version: int = 1,
    name: str | None = None,
    standby: Standby = "warm",
    may_change: Iterable[str] = (),
) -> Any:
    """Declare an async function or a class as a workflow type.

    A function is the short form, and becomes a ``WorkflowFunction``. Use a class if the workflow
    needs signals, queries or updates. The class's entry point is ``async def run(self, ...)``. Its
    ``__init__`` takes no arguments and sets up the state that ``run`` shares with the handlers.

    Args:
        cls: the function or class, when used without parentheses.
        version: 1 or higher. Several versions can be registered at once, and each run stays on its
            own version.
        name: the workflow type; defaults to the name of the function or class.
        standby: when nodes other than the owner also run the code and compare its commands. With
            ``"warm"``, they start once a run has been open for a second (immediately for one run in
            a hundred, and after up to ten seconds while it is busy with steps). With
            ``"hot"``, they always do. With ``"cold"``, they never do, which suits code that is
            expensive to run; after a failover, the new owner must replay the run first.
        may_change: parameters or fields that a deploy may change in the workflows that start this
            one as a child. It works as in ``step``.

    Raises:
        ConfigurationError: it is not a valid workflow; the message says what to change.
    """

    def decorate(cls: Any) -> Any:
        if inspect.isfunction(cls):
            cls = _define_function(cls, name or cls.__name__, version, standby)
        elif isinstance(cls, type):
            setattr(cls, DEFINITION, _define(cls, name or cls.__name__, version, standby))
        else:
            raise ConfigurationError(
                f"@workflow decorates a class or an 'async def' function, not {cls!r}"
            )
        definition_of(cls).run.declare_may_change("workflow", may_change)
        return cls

    return decorate if cls is None else decorate(cls)


@overload
def signal(function: F, /) -> F: ...
@overload
def signal(*, name: str | None = None, may_change: Iterable[str] = ()) -> Callable[[F], F]: ...
def signal(
    function: Any = None, /, *, name: str | None = None, may_change: Iterable[str] = ()
) -> Any:
    """Declare a method as a signal handler. It is called once for each signal sent to the run, in
    order.

    A synchronous method runs immediately. An async method runs as a branch, and the run does not
    finish until that branch has finished. An unhandled exception in the handler fails the run.

    ``may_change`` names the parameters or fields that a deploy may change in the workflows that
    send this signal. It works as in ``step``.
    """
    return _handler_decorator(HandlerKind.SIGNAL, function, name, may_change)


@overload
def query(function: F, /) -> F: ...
@overload
def query(*, name: str | None = None) -> Callable[[F], F]: ...
def query(function: Any = None, /, *, name: str | None = None) -> Any:
    """Declare a synchronous method as a query. A query reads the run's state, even after the run
    has finished.
    """
    return _handler_decorator(HandlerKind.QUERY, function, name)


def _handler_decorator(
    kind: HandlerKind, function: Any, name: str | None, may_change: Iterable[str] = ()
) -> Any:
    def decorate(function: F) -> F:
        declare_handler(kind, function, name, may_change=may_change)
        return function

    return decorate if function is None else decorate(function)


def declare_handler(
    kind: HandlerKind,
    function: Any,
    name: str | None,
    *,
    is_awaited: bool = False,
    may_change: Iterable[str] = (),
) -> HandlerDefinition:
    """Mark a method as a handler.

    Raises:
        ConfigurationError: it cannot be one.
    """
    called = checked_name(name or function.__name__, kind.value, ConfigurationError)
    is_async = looks_async(function)
    if kind is HandlerKind.QUERY and is_async:
        raise ConfigurationError(
            f"query {called} must be a plain method, because a query cannot wait"
        )
    _check_method(function, f"{kind.value} {called}")
    signature = Signature(function, f"arguments of {kind.value} {called}", skip_self=True)
    if kind is not HandlerKind.QUERY:
        # ``is_input`` tells the input of a run from the arguments of a handler.
        signature = signature.keeping_names(is_input=False)
        signature.declare_may_change(kind.value, may_change)
    handler = HandlerDefinition(kind, called, function, signature, is_async, is_awaited=is_awaited)
    setattr(function, _HANDLER, handler)
    return handler


def single_step(name: str, step: Callable[..., Coroutine[Any, Any, Any]], run: Signature) -> Any:
    """Define a workflow that only calls ``step`` and has its signature, and return its ``run``."""

    class SingleStep:
        async def run(self, *args: Any, **options: Any) -> Any:
            return await step(*args, **options)

    SingleStep.__qualname__, SingleStep.__module__ = name, step.__module__
    signature = run.keeping_names()
    signature.keeps_defaults = False  # the defaults of a step may change, like its body
    definition = WorkflowDefinition(
        name, version=1, cls=SingleStep, standby="warm", run=signature, signals={}, queries={}
    )
    setattr(SingleStep, DEFINITION, definition)
    setattr(SingleStep.run, DEFINITION, definition)
    return as_job(SingleStep.run)


def as_job(reference: R, *, is_task: bool = False, steps: Iterable[object] = ()) -> R:
    """Mark a workflow that does nothing but call one step, and return it.

    Such a run gives its queue slot back while it is parked. Other workflows keep their slots,
    because a slot may serve as a lock across several steps.

    Args:
        reference: the workflow.
        is_task: its runs are independent of each other, as in a task queue. They also give their
            slots back during a backoff, so that later runs can overtake them.
        steps: the variants of its step that workers must offer. They share one name, and differ
            in ``on`` and ``process``.
    """
    object.__setattr__(definition_of(reference), "is_job", True)
    object.__setattr__(definition_of(reference), "is_task", is_task)
    object.__setattr__(definition_of(reference), "steps", tuple(steps))
    return reference


def with_kinds(reference: R, kinds: TaskKinds) -> R:
    """Let the runs of a task's workflow begin and end without its code, and return the workflow."""
    object.__setattr__(definition_of(reference), "kinds", kinds)
    return reference


ListedDefinitions = Mapping[tuple[str, int], WorkflowDefinition]


def definition_of(reference: object) -> WorkflowDefinition:
    """The definition of a workflow function or class, which may be given by its ``run``.

    Raises:
        InvalidInput: ``reference`` is not a workflow.
    """
    definition = getattr(reference, DEFINITION, None)
    # An undecorated subclass inherits the attribute, but is not a workflow itself.
    if not isinstance(definition, WorkflowDefinition) or (
        isinstance(reference, type) and DEFINITION not in vars(reference)
    ):
        raise InvalidInput(_no_workflow(reference))
    return definition


def imported_definitions(name: str) -> list[WorkflowDefinition]:
    """The definitions of this workflow type in this process, whether or not an app has them."""
    return list(_IMPORTED.get(name, {}).values())


def handler_of(reference: object, kind: HandlerKind) -> HandlerDefinition:
    """The handler definition of a method (``ProcessOrder.add_note``).

    Raises:
        InvalidInput: the method is not a handler of that kind.
    """
    handler = getattr(reference, _HANDLER, None)
    if not isinstance(handler, HandlerDefinition) or handler.kind is not kind:
        shown = getattr(reference, "__qualname__", None) or repr(reference)
        hint = f", or use .{handler.kind.value}()" if isinstance(handler, HandlerDefinition) else ""
        raise InvalidInput(
            f"{shown} {worded('is not a valid')} {kind.value} of a workflow: decorate it with"
            f" @fa.{kind.value}{hint}"
        )
    return handler


def _no_workflow(reference: object) -> str:
    """Return the error message for something that is not a workflow, with the likeliest fix."""
    name: str = getattr(reference, "__qualname__", "")
    owner, _, method = name.rpartition(".")
    if isinstance(reference, type):
        return f"{name} {worded('is not a workflow')}: decorate it with @fa.workflow(version=1)"
    if method == "run" and not owner.endswith("<locals>"):
        return f"{name}: decorate {owner} with @fa.workflow(version=1)"
    # Replays compare error messages, so workflow code (``inside``) must keep getting the general
    # message at the end. For the same reason, ``worded`` gives older runs their original wording.
    if inspect.iscoroutinefunction(reference) and "." not in name and not inside():
        return f"{name} is not a workflow: decorate it with @fa.workflow"
    if DEFINITION in vars(getattr(reference, "run", None) or object):
        return f"{name} {worded('is not a workflow')}, but a step: start {name}.run"
    return (
        f"{name or repr(reference)} {worded('is not a workflow')}: give its class, or the"
        " run of its class"
    )


# -- eager checks -------------------------------------------------------------------------------


def _check_settings(name: str, version: int, standby: Standby) -> None:
    checked_name(name, "workflow type", ConfigurationError)
    if type(version) is not int or version < 1:
        raise ConfigurationError(
            f"{name}: version is {version!r}, but it must be a positive integer"
        )
    if standby not in ("hot", "warm", "cold"):
        raise ConfigurationError(
            f"{name}: standby is {standby!r}, but it must be 'hot', 'warm' or 'cold'"
        )


def _define_function(
    function: Callable[..., Any], name: str, version: int, standby: Standby
) -> WorkflowFunction[..., Any]:
    shown = function.__qualname__
    if not looks_async(function):
        raise ConfigurationError(
            f"{shown} cannot be a workflow: write it as 'async def', without yield, so that it can"
            " await its steps"
        )
    _check_settings(name, version, standby)
    signature = Signature(function, f"arguments of {name}").keeping_names()
    if signature.names[:1] == ("self",):
        raise ConfigurationError(f"{shown} is a method: put @fa.workflow on its class instead")
    # The interpreter and the guards then treat the function like the ``run`` of any other class.
    members = {"run": staticmethod(function), "__module__": function.__module__}
    cls = type(function.__name__, (), {**members, "__qualname__": shown})
    declared = WorkflowFunction(function, name)
    definition = WorkflowDefinition(name, version, cls, standby, signature, signals={}, queries={})
    for reference in (cls, declared, declared.run):
        setattr(reference, DEFINITION, definition)
    return declared


def _define(cls: type, name: str, version: int, standby: Standby) -> WorkflowDefinition:
    """Validate a workflow class, create its definition, and attach that to its ``run``."""
    _check_settings(name, version, standby)
    run = getattr(cls, "run", None)
    if not inspect.isfunction(run) or not looks_async(run):
        raise ConfigurationError(f"{name} needs its code as 'async def run(self, ...)'")
    _check_method(run, f"{name}.run")
    _check_init(cls, name)
    if DEFINITION in vars(run):
        # An inherited ``run`` belongs to the base class. A copy lets ``Sub.run`` refer to this
        # class.
        run = _copy_of(run)
        cls.run = run  # type: ignore[attr-defined]
    signature = Signature(run, f"arguments of {name}", skip_self=True).keeping_names()
    definition = WorkflowDefinition(name, version, cls, standby, signature, *handlers_of(cls, name))
    setattr(run, DEFINITION, definition)
    return definition


def _copy_of(function: types.FunctionType) -> types.FunctionType:
    copy = types.FunctionType(
        function.__code__,
        function.__globals__,
        function.__name__,
        function.__defaults__,
        function.__closure__,
    )
    copy.__kwdefaults__ = function.__kwdefaults__
    set_annotations(copy, read_annotations(function))
    copy.__qualname__, copy.__doc__ = function.__qualname__, function.__doc__
    copy.__module__ = function.__module__
    return copy


def _check_method(function: Any, what: str) -> None:
    if not inspect.isfunction(function) or not read_signature(function).parameters:
        raise ConfigurationError(f"{what} must be a method: its first parameter is self")


def _check_init(cls: type, name: str) -> None:
    for parameter in read_signature(cls).parameters.values():
        is_variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        if parameter.default is parameter.empty and not is_variadic:
            raise ConfigurationError(
                f"{name}.__init__ takes {parameter.name!r}, but it is called without arguments:"
                " move these parameters to run"
            )


def handlers_of(cls: type, name: str) -> tuple[_Handlers, _Handlers, _Handlers]:
    """The signal handlers, queries and updates of a class, by name."""
    by_kind: dict[HandlerKind, dict[str, HandlerDefinition]] = {kind: {} for kind in HandlerKind}
    attributes = dict.fromkeys(
        attribute for base in reversed(cls.__mro__) for attribute in vars(base)
    )
    for attribute in attributes:
        is_handler_in_any_base = any(
            _HANDLER in getattr(vars(base).get(attribute), "__dict__", ()) for base in cls.__mro__
        )
        if not is_handler_in_any_base:
            continue
        handler = getattr(getattr(cls, attribute), _HANDLER, None)
        if handler is None:
            raise ConfigurationError(
                f"{name}.{attribute} overrides a handler: decorate it like the original"
            )
        if any(handler.name in handlers for handlers in by_kind.values()):
            raise ConfigurationError(f"{name} has two handlers named {handler.name!r}")
        by_kind[handler.kind][handler.name] = handler
    return by_kind[HandlerKind.SIGNAL], by_kind[HandlerKind.QUERY], by_kind[HandlerKind.UPDATE]
