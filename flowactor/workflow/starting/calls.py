"""Describes a start that is made later (``Call``), and the options that every start takes.

A call's encoded arguments may be wrapped in the caller's ``fa.context``, and may have a
description. A described value consists of ``HEAD``, the value and the description.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, Protocol, TypedDict

from attrs import evolve, field, frozen

from flowactor.codec import records
from flowactor.codec.changes.envelope import HEAD, split_description, without_descriptions
from flowactor.codec.old_wording import worded
from flowactor.codec.payloads.api import check_collections
from flowactor.codec.payloads.context_envelope import context_of, with_context, without_context
from flowactor.errors import InvalidInput
from flowactor.identity import BUILT_IN_TYPES
from flowactor.levels import DESCRIBED_VALUES
from flowactor.limits import REQUEST_NUMBER_MAX
from flowactor.machine.messages.kinds import StartChild
from flowactor.machine.retention.attributes import Attribute, Filing, check_filing, task_name
from flowactor.machine.start_policy import QueuePlace
from flowactor.workflow.attributes import Retention, encode_start_options
from flowactor.workflow.contexts import attach_context
from flowactor.workflow.definition import WorkflowDefinition
from flowactor.workflow.engine.run_level import has_level
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.names import checked_name
from flowactor.workflow.scopes import Span, timeout_ns
from flowactor.workflow.starting.checks import checked_count
from flowactor.workflow.starting.queues import Queue, place_of


class RunSettings(TypedDict, total=False):
    """Settings for a run. Every function that starts a run accepts them.

    Attributes:
        attributes: search attributes for ``Client.select``.
        retention: overrides the app's retention period.
        queue: the queue to wait in. The run is created immediately, and starts when it is admitted.
        key: the run's key in the queue. Keys take turns, and each is limited by ``per_key``.
        priority: the run's priority in the queue. Higher priorities start first; the default is 0.
    """

    attributes: Mapping[str, Attribute] | None
    retention: Retention | None
    queue: Queue | str | None
    key: str | None
    priority: int | None


class RunOptions(RunSettings, total=False):
    """``RunSettings``, plus the options that ``Client.start`` takes as separate parameters.

    Attributes:
        version: defaults to the class's version, or to the newest version if you pass a name.
        timeout: the run times out this many seconds after it is allowed to start.
    """

    version: int
    timeout: Span | None


def check_options(what: str, given: Collection[str], known: Collection[str]) -> None:
    """Raise ``TypeError``, as Python does, for a keyword that is not an option."""
    for name in given:
        if name not in known:
            raise TypeError(
                f"{what}() got an unexpected keyword argument {name!r}; its options are:"
                f" {', '.join(known)}. Other keywords must be parameters of the workflow. If you"
                " give only its name, pass its arguments by position"
            )


def describes_options(declared: str) -> bool:
    """True if ``Call.declared`` belongs to a start by name (``keywords.describe_options``)."""
    return declared.startswith("[")


@frozen(eq=False)
class Meant:
    """The workflow from which a call was made. A pickled call loses it, because a workflow that a
    factory has made cannot be pickled.
    """

    definition: WorkflowDefinition | None = None

    def __reduce__(self) -> tuple[type["Meant"], tuple[()]]:
        return Meant, ()


@frozen
class Call:
    """An encoded workflow call, together with its result type."""

    name: str
    arguments: bytes
    result_type: Any
    # A ``version`` of 0 means the newest version, and a ``timeout_ns`` of 0 means no timeout.
    version: int = 0
    filing: Filing | None = None  # its search attributes and retention
    timeout_ns: int = 0
    place: QueuePlace | None = None
    # If it is set, repeating the start with the same id gives the same run id, even after a
    # restore.
    start_key: str = field(default="", repr=False)
    """See ``extending.repeatable``."""
    # The workflow, unless it was given by name. It is not stored (``namesakes``).
    meant: Meant = field(default=Meant(), repr=False, eq=False, kw_only=True)
    # Tells the node which function is meant (``namesakes.description_of_start``), or which options
    # a start by name has (``keywords.describe_options``).
    declared: str = field(default="", repr=False, eq=False, kw_only=True)
    # Reads the arguments for a replay that compares them, if the workflow's own signature cannot.
    compared_by: Signature | None = field(default=None, repr=False, eq=False, kw_only=True)

    @property
    def module(self) -> str:
        """The module that declares its workflow, or an empty string if only the name is known."""
        return "" if self.meant.definition is None else self.meant.definition.cls.__module__

    @property
    def task(self) -> str:
        """The import path of its task, or an empty string if it calls something else."""
        return task_name(self.name, self.filing)

    def with_options(self, options: Mapping[str, Any]) -> "Call":
        """Return a copy of the call with the given ``RunOptions``. Raises ``InvalidInput`` if an
        option is invalid.
        """
        get = options.get
        filing = encode_start_options(get("attributes"), get("retention"))
        if filing and self.filing:
            merged = dict(self.filing.attributes) | dict(filing.attributes)
            filing = Filing(tuple(sorted(merged.items())), filing.keep or self.filing.keep)
        return Call(
            self.name,
            self.arguments,
            self.result_type,
            get("version") or self.version,
            filing or self.filing,
            timeout_ns(get("timeout")) or self.timeout_ns,
            place_of(get("queue"), get("key"), get("priority")) or self.place,
            self.start_key,
            meant=self.meant,
            declared=self.declared_for(get("version") or self.version),
            compared_by=self.compared_by,
        )

    def declared_for(self, version: int) -> str:
        """What to tell the node in a start of this version. With another version than the call's,
        the caller has chosen other code.
        """
        return self.declared if version == self.version or describes_options(self.declared) else ""

    def in_current_context(self) -> "Call":
        """Return the call with the caller's context. Values of the context in which the call was
        created take precedence.
        """
        arguments = attach_context(self.arguments)
        return self if arguments is self.arguments else evolve(self, arguments=arguments)

    def as_child(self) -> StartChild:
        """Return the message that starts this call as a child run."""
        arguments = self.arguments
        if not has_level(DESCRIBED_VALUES):  # the call may have been created outside the run
            arguments = without_descriptions(arguments)
        start = StartChild(self.name, self.version, arguments, self.timeout_ns)
        return evolve(start, filing=self.filing, place=self.place)

    def to_bytes(self, *, described: bool = False, declared: bool = False) -> bytes:
        """Serialize the call so that it can be sent and stored. The result type is not included.

        With ``described``, the arguments keep their meaning if their classes change while the call
        is stored. Version 0.3.0 cannot start such a call. With ``declared``, a node can check that
        it has the function that is meant.
        """
        start = evolve(self.as_child(), trace=self.declared) if declared else self.as_child()
        if not described:
            start = evolve(start, arguments=without_descriptions(start.arguments))
        return records.encode(start)

    def to_shared_bytes(self) -> bytes:
        """Like ``to_bytes(described=True)``, but version 0.3.0 can start the call too. It ignores
        the field that holds the description. Raises ``InvalidInput`` if the arguments have more
        collections than a node accepts.
        """
        start = self.as_child()
        check_collections(start.arguments, f"arguments of {self.name}")
        # Payloads inside the value, such as the arguments of a task, keep their own descriptions.
        value, description = split_description(without_context(start.arguments))
        arguments = with_context(value, context_of(start.arguments))
        return records.encode(
            evolve(start, arguments=arguments, digest=description, trace=self.declared)
        )

    @staticmethod
    def from_bytes(data: bytes) -> "Call":
        """The inverse of ``to_bytes``. The bytes are fully validated, because they may come from a
        client.
        """
        start = records.decode(data)
        if not isinstance(start, StartChild) or start.workflow_type in BUILT_IN_TYPES:
            raise InvalidInput(f"this {worded('is not a valid workflow call')}")
        check_filing(start.filing or Filing())
        place = start.place
        arguments = start.arguments
        if start.digest:  # not a digest here: ``to_shared_bytes`` stores the description in it
            value = HEAD + without_context(arguments) + start.digest
            arguments = with_context(value, context_of(arguments))
        return Call(
            checked_name(start.workflow_type, "workflow type"),
            arguments,
            Any,
            checked_count("version", start.version, 0, REQUEST_NUMBER_MAX),
            start.filing,
            checked_count("timeout", start.timeout_ns, 0, REQUEST_NUMBER_MAX),
            None if place is None else place_of(place.queue, place.key, place.priority),
            declared=start.trace,  # older code ignores this field, and would refuse a new one
        )


class Enqueueable(Protocol):
    """A task of another framework, such as Django's. Its integration uses ``adapt_calls``."""

    @property
    def enqueue(self) -> Callable[..., object]: ...


CallAdapter = Callable[[object, tuple[Any, ...], dict[str, Any]], Call | None]
_ADAPTERS: Final[list[CallAdapter]] = []


def adapt_calls(adapter: CallAdapter) -> CallAdapter:
    """A decorator that lets ``fa.call`` and ``fa.Schedule`` accept another framework's tasks.

    The function gets the target, its arguments and its keyword arguments. It returns the call of
    the workflow that executes the target, or None if it does not know the target.
    """
    _ADAPTERS.append(adapter)
    return adapter


def adapted_call(target: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call | None:
    """Return the call that an adapter makes of the target, if any does."""
    for adapter in _ADAPTERS:
        if call := adapter(target, args, kwargs):
            return call
    return None
