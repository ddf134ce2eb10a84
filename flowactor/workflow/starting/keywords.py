"""Reports a keyword that names both an option of a start and a parameter of its workflow.

Such a keyword always means the option. Programs rely on that, so it usually gets only a warning.
It is refused if the workflow would get no argument at all, although the value fits the parameter:
``start(send_invoices.run, id="acme")`` would send the invoices of all customers.
"""

import inspect
import warnings
from collections.abc import Mapping
from typing import Any, Final, TypeVar

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput
from flowactor.levels import AMBIGUOUS_KEYWORDS
from flowactor.workflow.definition import definition_of, imported_definitions
from flowactor.workflow.engine.context import inside
from flowactor.workflow.engine.run_level import has_level
from flowactor.workflow.logs import logger
from flowactor.workflow.starting.calls import Call

T = TypeVar("T")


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


def check_keywords(
    workflow: Any, args: tuple[Any, ...], options: Mapping[str, Any], *, may_refuse: bool = True
) -> None:
    """Warn about each option whose name is also a parameter that would take its default.

    Raises:
        TypeError: the workflow would get no argument at all, although the value fits its parameter.
    """
    if isinstance(workflow, Call):
        return
    is_named = isinstance(workflow, str)  # the node may have other code under this name
    for definition in imported_definitions(workflow) if is_named else [definition_of(workflow)]:
        signature = definition.run
        for name in signature.names[len(args) :]:
            value = options.get(name, OMITTED_NONE)
            if isinstance(value, _Omitted):
                continue
            if name not in signature.defaults:
                continue  # the missing argument is an error anyway
            if signature.defaults[name] is value:
                continue  # the parameter gets this value all the same
            text = (
                f"{name!r} is both a parameter of {definition.name} and an option of the start, so"
                " the parameter does not get this value. Pass the argument by position, or rename"
                " the parameter. If you mean the option, pass the parameter's default by position"
            )
            # Older runs were not refused, and must replay that way.
            is_strict = may_refuse and not args and not is_named and has_level(AMBIGUOUS_KEYWORDS)
            if is_strict and _fits(value, signature.hints[name]):
                raise TypeError(text)
            if inside():  # a warning filter could raise an error on some nodes only
                logger.warning("%s", text)
            else:
                warnings.warn(text, RuntimeWarning, stacklevel=_caller_level())


def _fits(value: Any, hint: Any) -> bool:
    try:
        payloads.encode_exact(value, hint, "the keyword")
    except InvalidInput:
        return False
    return True


def _caller_level() -> int:
    """The ``stacklevel`` of the first frame outside flowactor."""
    level = 0
    frame = inspect.currentframe()
    while frame is not None and frame.f_globals.get("__name__", "").startswith("flowactor."):
        level = level + 1
        frame = frame.f_back
    return level
