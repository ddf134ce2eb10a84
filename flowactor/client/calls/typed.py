"""Converts ``ProcessOrder.run`` and its arguments to a name and an encoded payload.

Arguments are encoded with the type hints of the function. A wrong argument is therefore rejected
before anything is sent, with the path of the field.

``payloads.for_request`` calls an encoder so that a node can read the result without running the
code of undeclared classes.
"""

from collections.abc import Callable, Collection, Coroutine, Mapping
from typing import Any, Concatenate, ParamSpec, TypeVarTuple, Unpack, overload

from attrs import evolve

from flowactor.client.calls.start_policy import StartOptions
from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput
from flowactor.identity import NodeId, RunId, repeatable_run_id
from flowactor.levels import REFUSED_MISTAKES
from flowactor.limits import LEVEL
from flowactor.machine.failures import Failure
from flowactor.machine.replies import RunStatus
from flowactor.machine.requests import StartRun
from flowactor.machine.start_policy import StartPolicy
from flowactor.ports import Entropy
from flowactor.workflow import (
    HandlerKind,
    Stream,
    attach_context,
    definition_of,
    encode_failure,
    handler_of,
)
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.engine.run_level import has_level
from flowactor.workflow.functions import InlineCall, Startable
from flowactor.workflow.namesakes import description_of_start
from flowactor.workflow.starting.calls import (
    Call,
    Enqueueable,
    Meant,
    RunOptions,
    adapted_call,
    check_options,
)
from flowactor.workflow.starting.keywords import (
    check_handler_keywords,
    check_keywords,
    describe_options,
    value_of,
)

P = ParamSpec("P")
Ts = TypeVarTuple("Ts")


@overload
def call(
    workflow: Startable[*Ts, Any],
    /,
    *args: *Ts,
    **options: Unpack[RunOptions],
) -> Call: ...
@overload
def call(
    workflow: type[object] | str,
    /,
    *args: object,
    **options: Unpack[RunOptions],
) -> Call: ...
@overload
def call(
    workflow: Callable[Concatenate[Any, P], Coroutine[Any, Any, Any]]
    | Callable[P, InlineCall[Any]],
    /,
    *args: P.args,
    **kwargs: P.kwargs,
) -> Call: ...
@overload
def call(workflow: Enqueueable, /, *args: object, **kwargs: object) -> Call: ...
def call(  # type: ignore[misc]  # mypy compares *Ts with *Any
    workflow: Any,
    /,
    *args: Any,
    **options: Unpack[RunOptions],
) -> Call:
    """Bundle a workflow with its arguments, to be started later:
    ``fa.call(ProcessOrder.run, order)``. Keywords that are not options are passed to the workflow.

    It also takes a task. All keywords are then passed to the task, as with ``enqueue``.

    Raises:
        InvalidInput: it is not a workflow, or does not accept the arguments.
    """
    others: dict[str, Any] = dict(options)
    if adapted := adapted_call(workflow, args, others):
        return adapted
    kwargs = take_keywords(workflow, args, others, RunOptions.__annotations__)
    check_options("call", others, RunOptions.__annotations__)
    return _checked_call(workflow, args, kwargs, others).with_options(others)


def _checked_call(
    workflow: Any, args: tuple[Any, ...], kwargs: Mapping[str, Any], options: Mapping[str, Any]
) -> Call:
    """Like ``workflow_call``, but refuses an option that may be meant as an argument."""
    check_keywords(workflow, args, options)
    encoded = workflow_call(workflow, args, kwargs)
    return with_described_options(encoded, args, options) if isinstance(workflow, str) else encoded


def with_described_options(given: Call, args: tuple[Any, ...], options: Mapping[str, Any]) -> Call:
    """Let the node check the options of a start by name, since only it may know the parameters."""
    if not has_level(REFUSED_MISTAKES):  # an older run may have recorded the call without them
        return given
    return evolve(given, declared=describe_options(args, options))


def take_keywords(
    workflow: Any, args: tuple[Any, ...], given: dict[str, Any], options: Collection[str]
) -> dict[str, Any]:
    """Remove the workflow's own keyword arguments from ``given``, and return them. The name of an
    option always means the option, so a call that could mean either is refused.
    """
    if isinstance(workflow, str | Call) or not given.keys() - options:
        return {}
    definition = definition_of(workflow)
    names = definition.run.names
    not_positional = names[len(args) :]
    if both := [name for name in not_positional if name in given and name in options]:
        raise TypeError(
            f"{both[0]!r} is both a parameter of {definition.name} and an option of the start:"
            " pass the argument by position, or rename the parameter"
        )
    return {name: given.pop(name) for name in names if name in given and name not in options}


def new_run_id(given: Call, workflow_id: str, entropy: Entropy) -> RunId:
    """The id of the run that a start of this call creates."""
    if given.start_key:
        return repeatable_run_id(workflow_id, given.start_key)
    return RunId(entropy.token_hex(16))


def start_of(given: object, workflow_id: str, entropy: Entropy) -> StartRun | None:
    """The request for the option ``start``.

    Raises:
        InvalidInput: it was not made by ``call``.
    """
    if given is None:
        return None
    if not isinstance(given, Call):
        raise InvalidInput(f"start is {given!r:.80}: write start=fa.call(Workflow.run, arguments)")
    return StartRun(
        workflow_id,
        new_run_id(given, workflow_id, entropy),
        given.name,
        given.version,
        attach_context(given.arguments),
        # The node that receives the request fills in its own id here.
        NodeId(0),
        given.timeout_ns,
        filing=given.filing,
        policy=StartPolicy(place=given.place) if given.place else None,
        declared=given.declared,
    )


def call_to_start(workflow: Any, args: tuple[Any, ...], given: Any, **named: object) -> Call:
    """Like ``workflow_call``, but also accepts the result of ``call``. The workflow's keyword
    arguments are removed from the options in ``given``. ``named`` has the other options.

    Raises:
        TypeError: an option may be meant for the workflow's parameter of the same name.
    """
    if not isinstance(workflow, Call):
        used = {name: value for name, value in named.items() if value_of(value)} | given
        kwargs = take_keywords(workflow, args, used, {*named, *StartOptions.__annotations__})
        for name in kwargs:
            del given[name]
        return _checked_call(workflow, args, kwargs, named | given)
    if args:
        raise InvalidInput(
            f"the call of {workflow.name} already has its arguments: pass all of them to fa.call"
        )
    return workflow.in_current_context()


def workflow_call(
    workflow: Callable[..., Any] | type | str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
) -> Call:
    """Encode the start of a workflow, given as a class, its ``run``, or the name of its type.

    Raises:
        InvalidInput: it is not a workflow, or does not accept the arguments.
    """
    if isinstance(workflow, str):
        return _untyped(workflow, args, f"arguments of {workflow}")
    definition = definition_of(workflow)
    signature = definition.run
    arguments = attach_context(payloads.for_request(signature.encode, args, kwargs))
    return Call(
        definition.name,
        arguments,
        signature.returns,
        definition.version,
        meant=Meant(definition),
        # Workflow code must not read source files, and its children are checked by ``meant``.
        declared=description_of_start(definition) if ACTIVE.scheduler is None else "",
    )


def handler_call(
    kind: HandlerKind, handler: Callable[..., Any] | str, args: tuple[Any, ...], **options: object
) -> Call:
    """Encode the call of a signal handler or query, given as a method or by name.

    Raises:
        InvalidInput: it is not a handler of this kind, or does not accept the arguments.
        TypeError: one of the caller's ``options`` may be meant for a parameter of the same name.
    """
    check_handler_keywords(kind, handler, args, **options)
    if isinstance(handler, str):
        by_name = _untyped(handler, args, f"arguments of {kind.value} {handler}")
        given = {name: value for name, value in options.items() if value is not None}
        return evolve(by_name, declared=describe_options(args, given)) if given else by_name
    found = handler_of(handler, kind)
    arguments = attach_context(payloads.for_request(found.signature.encode, args, {}))
    return Call(found.name, arguments, found.signature.returns)


def rejection(error: object) -> Failure:
    """Encode the error with which a promise is rejected.

    Raises:
        InvalidInput: it is not an exception.
    """
    if not isinstance(error, Exception):
        raise InvalidInput(
            f"reject takes an exception, such as ValueError('no'), not {error!r:.80}"
        )
    return payloads.for_request(encode_failure, error, (), LEVEL)


def decoder_of(stream: object) -> Callable[[bytes], Any]:
    """The function that reads the values of a stream.

    Raises:
        InvalidInput: it is not a stream.
    """
    if not isinstance(stream, Stream):
        raise InvalidInput(f"{stream!r:.80} is not a stream: pass fa.Stream(name, type)")
    hint = stream.type
    where = f"value of stream {stream.name}"
    return lambda data: payloads.decode_payload(data, hint, where)


def status_name(status: object) -> str:
    """The stored name of a status.

    Raises:
        InvalidInput: it is something else, such as its text.
    """
    if not isinstance(status, RunStatus):
        known = ", ".join(f"fa.RunStatus.{each.name}" for each in RunStatus)
        raise InvalidInput(f"status is {status!r}, but it must be one of {known}")
    return status.value


def workflow_name(workflow: Callable[..., Any] | type | str) -> str:
    """The name of a workflow type."""
    return workflow if isinstance(workflow, str) else definition_of(workflow).name


def _untyped(name: str, args: tuple[Any, ...], where: str) -> Call:
    """Encode a call by name. The types are unknown here, so the node checks the arguments."""
    arguments = payloads.for_request(payloads.encode_exact, list(args), Any, where)
    return Call(name, attach_context(arguments), Any)
