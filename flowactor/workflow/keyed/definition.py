"""The decorator for actor classes."""

import typing
from collections.abc import Callable
from dataclasses import InitVar
from typing import Any, ClassVar, Final, TypeVar, overload

from attrs import field

from flowactor._support.lazy_annotations import read_signature
from flowactor._support.lazy_classes import frozen
from flowactor.codec.old_wording import worded
from flowactor.errors import ConfigurationError, InvalidInput
from flowactor.identity import ACTOR_VERSION
from flowactor.limits import ACTOR_IDLE_SECONDS
from flowactor.workflow.definition import (
    DEFINITION,
    HandlerKind,
    WorkflowDefinition,
    handler_of,
    handlers_of,
)
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.keyed.collections import Log, Map
from flowactor.workflow.keyed.key_types import annotations_in_init, has_source_of_init
from flowactor.workflow.messaging.updates import update
from flowactor.workflow.names import checked_name
from flowactor.workflow.scopes import Span, span_ns

C = TypeVar("C", bound=type)

DELETE: Final = "__delete__"
"""The update that every actor has."""


@update(name=DELETE)
def delete(_actor: Any) -> bool:
    """Declares the update that removes an actor's state. It returns whether there was any."""
    raise AssertionError("the interpreter deletes the state without making an object of it")


@frozen(eq=False, kw_only=True)
class ActorDefinition(WorkflowDefinition):
    """The engine's description of an actor class; created by ``@actor``.

    Attributes:
        takes_key: ``__init__`` is called with the key.
        hints: the types of the annotated attributes, once they are resolved.
        init_hints: the annotations inside ``__init__``. They only give the keys of a ``Map`` their
            type.
    """

    idle_ns: int
    takes_key: bool
    hints: dict[str, Any] = field(factory=dict, repr=False)
    init_hints: dict[str, Any] = field(factory=dict, repr=False)

    def resolve(self) -> None:
        """Resolve the handlers' type hints, and fill in ``hints`` and ``init_hints``."""
        super().resolve()
        # A decorator that was applied later, such as ``@dataclass``, has replaced the constructor.
        if self.takes_key != _takes_key(self.cls):
            raise ConfigurationError(f"{self.name}: write @fa.actor above its other decorators")
        try:
            hints = typing.get_type_hints(self.cls, include_extras=True)
        except NameError as error:
            raise ConfigurationError(
                f"{self.name}: {error}; a type hint must name something at the top of its module"
            ) from error
        for name, hint in hints.items():
            if ClassVar not in (hint, typing.get_origin(hint)) and not isinstance(hint, InitVar):
                self.hints[name] = hint
        self.init_hints.update(annotations_in_init(self.cls))
        has_source_of_init(self.cls)  # it is cached, so workflow code opens no file
        for name, value in vars(self.cls).items():
            is_empty = isinstance(value, list | dict | set | Map | Log) and not value
            if is_empty and name not in hints and not name.startswith("__"):
                raise ConfigurationError(
                    f"all keys would share {self.name}.{name}: annotate it with its type"
                )


@overload
def actor(cls: C, /) -> C: ...
@overload
def actor(*, idle: Span = ACTOR_IDLE_SECONDS, name: str | None = None) -> Callable[[C], C]: ...
def actor(cls: Any = None, /, *, idle: Span = ACTOR_IDLE_SECONDS, name: str | None = None) -> Any:
    """Declare a class as an actor type. There is one actor for each key, and its attributes are its
    state. ``__init__`` takes the key or nothing.

    An actor handles its updates and signals one at a time. Queries run concurrently with them. A
    handler that raises leaves the state unchanged.

    For each message, flowactor calls ``__init__``, loads the attributes and writes back the ones
    that changed. Their types are checked only if they are annotated in the class body. A child that
    a handler starts with ``fa.call(...)`` returns an untyped result, so pass the workflow and its
    arguments directly to keep the type.

    A message's id is remembered for four days, which for an update begin with its answer. After
    that, a message with the same id counts as new, so its steps need new idempotency keys. The
    cluster derives these keys from how often the id has been used, and forgets that count after 39
    days without a use.

    An actor keeps at least 100 rows of history, so a slow reader of ``client.events()`` can miss
    older events. By default, it is unloaded after 60 idle seconds, or earlier if its group has more
    than 2,000 idle actors.

    Args:
        cls: the class, when used without parentheses.
        idle: how long an actor stays in memory without receiving a message. It may be evicted
            sooner if many actors are idle.
        name: the actor type; defaults to the name of the class.

    Raises:
        ConfigurationError: the class is not a valid actor; the message says what to change.
    """

    def decorate(cls: C) -> C:
        setattr(cls, DEFINITION, _define(cls, name, idle))
        return cls

    return decorate if cls is None else decorate(cls)


def actor_id(actor: object, key: object) -> str:
    """The id of an actor, given by its class or the name of its type: ``Cart/alice``.

    Raises:
        InvalidInput: the class is not an actor, or the key is not a string.
    """
    if not isinstance(actor, str):
        found = vars(actor).get(DEFINITION) if isinstance(actor, type) else None
        if not isinstance(found, ActorDefinition):
            shown = getattr(actor, "__qualname__", repr(actor))
            raise InvalidInput(
                f"{shown} {worded('is not an actor type')}: give a class decorated with @fa.actor"
            )
        actor = found.name
    if not isinstance(key, str) or not key:
        raise InvalidInput(f"the key of {actor} must be a str that is not empty, not {key!r:.80}")
    return checked_name(f"{actor}/{key}", "keyed actor")


def _define(cls: object, name: str | None, idle: Span) -> ActorDefinition:
    if not isinstance(cls, type):
        raise ConfigurationError(f"@actor decorates a class, not {cls!r}")
    name = checked_name(name or cls.__name__, "keyed actor", ConfigurationError)
    if "/" in name:
        raise ConfigurationError(f"actor type {name!r} has a '/', which separates type and key")
    if hasattr(cls, "__pydantic_fields__"):
        raise ConfigurationError(
            f"{name}: make it a dataclass; its attributes may be Pydantic models"
        )
    try:
        idle_ns = span_ns(idle)
    except (TypeError, ValueError):
        idle_ns = 0
    if idle_ns <= 0:
        raise ConfigurationError(
            f"{name}: idle is {idle!r}, {worded('but it must be')} more than 0 seconds"
        )
    signals, queries, updates = handlers_of(cls, name)
    if not signals and not updates:
        raise ConfigurationError(f"{name} handles no message: decorate a method with @fa.update")
    updates[DELETE] = handler_of(delete, HandlerKind.UPDATE)
    no_input = Signature(lambda: None, f"arguments of {name}")
    return ActorDefinition(
        name=name,
        version=ACTOR_VERSION,
        cls=cls,
        standby="cold",
        run=no_input,
        signals=signals,
        queries=queries,
        updates=updates,
        idle_ns=idle_ns,
        takes_key=_takes_key(cls),
    )


def _takes_key(cls: type) -> bool:
    """True if the constructor requires the key. Any other required parameter is an error."""
    required = [
        each
        for each in read_signature(cls).parameters.values()
        if each.default is each.empty and each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)
    ]
    for number, each in enumerate(required):
        may_be_string = not isinstance(each.annotation, type) or each.annotation in (
            str,
            each.empty,
        )
        if number > 0 or each.kind is each.KEYWORD_ONLY or not may_be_string:
            raise ConfigurationError(
                f"{cls.__name__}.__init__ takes the key, a str by position, or nothing: give"
                f" {each.name!r} a default"
            )
    return bool(required)
