"""Finds out whether the calls in a block could raise an error, for ``ignored_timeouts``.

It follows names into the program's functions, into the methods of ``self``, and into the steps that
can give up. Any other step is retried forever, so its errors never reach the workflow.
"""

import inspect
from collections.abc import Collection, Iterator, Mapping
from types import CodeType, FrameType, FunctionType, MethodType, ModuleType
from typing import Any

from flowactor.workflow.engine.retries.call_matching import HasRepairOption
from flowactor.workflow.guards.sources import is_saved


def may_raise(error: str, names: Collection[str], frame: FrameType) -> bool:
    """True if a block of ``frame`` that calls or raises ``names`` may raise the class ``error``."""
    origins = {error, "fail_after", "fail_at"} if error == "TooSlowError" else {error}
    if not origins.isdisjoint(names):
        return True
    owner = type(frame.f_locals.get("self"))
    seen = {frame.f_code}
    waiting = list(_functions(names, frame.f_globals, owner, is_in_step=False))
    while waiting:
        function, is_in_step = waiting.pop()
        if function.__code__ in seen:
            continue
        seen.add(function.__code__)
        words = set(_words(function.__code__))
        # A library raises ``TimeoutError`` for a step that sets a timeout.
        has_timeout = is_in_step and any("timeout" in word.lower() for word in words)
        if not origins.isdisjoint(words) or (has_timeout and "Timeout" in error):
            return True
        waiting += _functions(words, function.__globals__, owner, is_in_step=is_in_step)
    return False


def _functions(
    names: Collection[str], namespace: Mapping[str, Any], owner: type, *, is_in_step: bool
) -> Iterator[tuple[FunctionType, bool]]:
    """Yield the program's functions that may be meant by ``names``, and if they run in a step."""
    values: list[Any] = [namespace.get(name) for name in names]
    # ``isinstance`` would make a lazy proxy load its object.
    holders = [owner, *(each for each in values if issubclass(type(each), ModuleType | type))]
    values += [inspect.getattr_static(holder, name, None) for holder in holders for name in names]
    for value in values:
        is_step = issubclass(type(value), HasRepairOption)
        if is_step and not (value._may_give_up or "options" in names):  # noqa: SLF001
            continue
        is_wrapper = is_step or type(value) in (FunctionType, MethodType, staticmethod, classmethod)
        function = inspect.unwrap(value) if is_wrapper else None
        if type(function) is FunctionType and is_saved(function.__code__.co_filename):
            yield function, is_in_step or is_step


def _words(code: CodeType) -> Iterator[str]:
    """The global names, attributes and keywords that a function uses."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _words(constant)
        elif isinstance(constant, tuple):
            yield from (each for each in constant if isinstance(each, str))
