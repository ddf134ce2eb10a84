"""Refuses a keyword that names both an option of a call and a parameter of the called function.

Such a keyword always means the option, so the parameter would silently take its default:
``start(send_invoices.run, id="acme")`` would send the invoices of all customers. The keyword is
accepted only if it cannot have been meant for the parameter, or if that makes no difference.

In workflow code, the run is parked instead of getting an error. A deploy can add such a parameter
to another workflow, and the history of its callers must still replay.

A client may know a workflow or a handler only by its name. It then *describes* the options that it
was given, and the node that has the code applies the same rule. A parent does likewise for a child
whose workflow it has not imported, and the child is parked. If a run sends a message by name, the
run's owner checks it (``user_code.untyped_calls``).
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Final, TypeVar

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput
from flowactor.levels import AMBIGUOUS_KEYWORDS, REFUSED_MISTAKES
from flowactor.workflow.definition import (
    HandlerDefinition,
    HandlerKind,
    WorkflowDefinition,
    definition_of,
    handler_of,
    imported_definitions,
)
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.context import ACTIVE, current
from flowactor.workflow.engine.run_level import has_level
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.starting.calls import Call, describes_options

T = TypeVar("T")

_DESCRIBED_CHARACTERS_MAX: Final = 64
"""Of each string, so that the description of all options fits into a name."""
_SAMPLES: Final[dict[str, object]] = {
    "datetime": datetime.fromtimestamp(0, UTC),
    "dict": {},
    "timedelta": timedelta(seconds=1),
}
"""An option of one of these types is described only by the type. The node tries this value."""


@frozen(repr=False)
class _Omitted:
    """The default of an option. It tells an omitted option from one that was passed as None."""

    value: Any

    def __repr__(self) -> str:
        return repr(self.value)


OMITTED_NONE: Final[Any] = _Omitted(None)
OMITTED_ZERO: Final[Any] = _Omitted(0)
OMITTED_FALSE: Final[Any] = _Omitted(False)


def value_of(option: T) -> T:
    """The value that the caller has passed, or else the option's default."""
    value: T = option.value if isinstance(option, _Omitted) else option
    return value


def check_keywords(workflow: Any, args: tuple[Any, ...], options: Mapping[str, Any]) -> None:
    """Check the options of a start.

    Raises:
        TypeError: an option may be meant as an argument.
    """
    if isinstance(workflow, Call):
        return
    if not has_level(REFUSED_MISTAKES):
        if has_level(AMBIGUOUS_KEYWORDS) and not (args or isinstance(workflow, str)):
            _refuse_in_old_run(definition_of(workflow), options)
        return
    if isinstance(workflow, str):
        version = value_of(options.get("version")) or 0
        definitions = [x for x in imported_definitions(workflow) if version in (0, x.version)]
    else:
        definitions = [definition_of(workflow)]
    # A name may stand for several versions. The clash is certain only if all of them have it.
    clashes = [_swallowed(each.run, len(args), options) for each in definitions]
    if clashes and all(clashes):
        _refuse(clashes[0], definitions[0].name, "start")


def check_handler_keywords(
    kind: HandlerKind, handler: Any, args: tuple[Any, ...], **options: object
) -> None:
    """Like ``check_keywords``, for a signal or an update. An option that is None was omitted."""
    given = {name: value for name, value in options.items() if value is not None}
    if given and not isinstance(handler, str):
        found = handler_of(handler, kind)
        check_call_keywords(found.signature, found.name, args, given)


def check_call_keywords(
    signature: Signature, function: str, args: tuple[Any, ...], options: Mapping[str, Any]
) -> None:
    """Like ``check_keywords``, for any call of a function with this signature and name."""
    if has_level(REFUSED_MISTAKES) and (name := _swallowed(signature, len(args), options)):
        _refuse(name, function, "call")


def describe_options(args: tuple[Any, ...], options: Mapping[str, Any]) -> str:
    """Describe a call by name as the JSON ``[NUMBER OF ARGUMENTS, {OPTION: VALUE}]``. Return an
    empty string if it has no option that a parameter could take.
    """
    described: dict[str, object] = {}
    for name, value in options.items():
        if isinstance(value, str):
            described[name] = value[:_DESCRIBED_CHARACTERS_MAX].encode("ascii", "replace").decode()
        elif value is None or isinstance(value, int | float):
            described[name] = value
        elif kinds := [kind for kind, x in _SAMPLES.items() if isinstance(value, type(x))]:
            described[name] = kinds
    return json.dumps([len(args), described]) if described else ""


def check_described_options(definition: WorkflowDefinition, description: str) -> None:
    """Like ``check_keywords``, on a node that has received the result of ``describe_options``.

    Raises:
        InvalidInput: an option may be meant as an argument.
    """
    if problem := problem_with_options(definition.run, definition.name, description, "start"):
        raise InvalidInput(problem)


def check_described_handler_options(handler: HandlerDefinition, description: str) -> None:
    """Like ``check_described_options``, for a signal or an update."""
    if problem := problem_with_options(handler.signature, handler.name, description, "call"):
        raise InvalidInput(problem)


def problem_with_options(signature: Signature, function: str, description: str, what: str) -> str:
    """Explain which of the described options may be meant for a parameter, or return "".

    Raises:
        InvalidInput: the description is malformed.
    """
    name = _swallowed(signature, *_read_options(description)) if description else ""
    return _explained(name, function, what) if name else ""


def options_for_child(workflow: Any, args: tuple[Any, ...], options: Mapping[str, Any]) -> str:
    """Describe the options that only the child's node can check, or return ""."""
    if not has_level(REFUSED_MISTAKES):
        return ""
    if isinstance(workflow, Call):
        name, description = workflow.name, workflow.declared
    elif isinstance(workflow, str):
        name, description = workflow, describe_options(args, options)
    else:
        return ""
    return description if describes_options(description) and not imported_definitions(name) else ""


def refuse_options_of_parent(definition: WorkflowDefinition, description: str) -> None:
    """Park a child if its parent may have meant one of the described options as an argument."""
    if problem := problem_with_options(definition.run, definition.name, description, "start"):
        current("a child's start").refuse(
            f"in the parent's call, {problem}. Unless you rename the parameter, terminate this run"
        )


def _read_options(description: str) -> tuple[int, dict[str, object]]:
    with suppress(ValueError, LookupError, TypeError, RecursionError):
        match json.loads(description):
            case [int(count), dict(described)] if count >= 0:
                return count, {
                    name: _SAMPLES[value[0]] if isinstance(value, list) else value
                    for name, value in described.items()
                }
    raise InvalidInput(f"the options of the start are malformed: {description:.80}")


def _swallowed(signature: Signature, positional: int, options: Mapping[str, Any]) -> str:
    """The name of an option that may be meant for a parameter, or "" if there is none."""
    for name in signature.names[positional:]:
        value = options.get(name, OMITTED_NONE)
        # Without a default, the missing argument is an error anyway.
        if isinstance(value, _Omitted) or name not in signature.defaults:
            continue
        default = signature.defaults[name]
        if default is value or (type(default) in (str, int, float) and default == value):
            continue  # the parameter gets this value all the same
        # Hints often say ``int`` where any number will do.
        if _fits(value, signature.hints[name]) or (
            type(value) is float and _fits(0, signature.hints[name])
        ):
            return name
    return ""


def _explained(name: str, function: str, what: str) -> str:
    return (
        f"{name!r} is both a parameter of {function} and an option of the {what}, so the parameter"
        " would not get this value. Pass the argument by position, or rename the parameter. If you"
        " mean the option, pass the parameter's default by position"
    )


def _refuse(name: str, function: str, what: str) -> None:
    text = _explained(name, function, what)
    if ACTIVE.scheduler is None:
        raise TypeError(text)
    site = call_sites.described(call_sites.here(""))
    ACTIVE.scheduler.refuse(f"{site}: {text}" if site else text)


def _refuse_in_old_run(definition: WorkflowDefinition, options: Mapping[str, Any]) -> None:
    """Raise the error that older runs get for a start without any argument. Replays compare it."""
    signature = definition.run
    for name, default in signature.defaults.items():
        value = options.get(name, OMITTED_NONE)
        is_given = not isinstance(value, _Omitted) and value is not default
        if is_given and _fits(value, signature.hints[name]):
            raise TypeError(
                f"{name!r} is both a parameter of {definition.name} and an option of the start, so"
                " the parameter does not get this value. Pass the argument by position, or rename"
                " the parameter. If you mean the option, pass the parameter's default by position"
            )


def _fits(value: Any, hint: Any) -> bool:
    try:
        payloads.encode_exact(value, hint, "the keyword")
    except InvalidInput:
        return False
    return True
