"""Finds the starts and messages that can lead to an at-most-once step, by reading an app's code.

Here, *at most once* describes every step or task that an interruption does not repeat
(``RetryRule.is_repeatable``), so it includes those with a single attempt.
"""

import ast
import gc
import inspect
import textwrap
from collections.abc import Iterator
from functools import partial
from types import CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import Any, Final

from flowactor.workflow.app import App
from flowactor.workflow.guards.program_code import Program, names_in
from flowactor.workflow.starting.calls import Call
from flowactor.workflow.steps.definition import RetryPolicy, Step

_OPTIONS: Final = "options"
"""The method that gives one call of a step another policy."""


class AtMostOnceWork:
    """The at-most-once work of an app.

    Attributes:
        types: the workflow and actor types whose code, or whose children's code, names such a step.
        signals: the signals that these types handle.
        has_promises: one of these types may wait for a promise.
    """

    def __init__(self, app: App) -> None:
        self._app: Final = app
        self.types: Final = {step.name for step in app.steps if self._is_at_most_once(step)}
        self.signals: Final[set[str]] = set()
        self.has_promises = False
        self._known: Final = {definition.name for definition in app.definitions}
        for definition in app.definitions:
            program = _ProgramWithData(definition.cls, app)
            names_such_work = any(map(self._is_at_most_once, program.objects))
            if names_such_work or any(map(_may_choose_single_attempt, program.functions)):
                self.types.add(definition.name)
                self.signals.update(definition.signals)
                names = (names_in(function.__code__) for function in program.functions)
                self.has_promises |= any("promise" in each for each in names)

    def may_include(self, call: Call | None) -> bool:
        """True if the run of this call may call such a step or be such a task, or if only other
        nodes can tell. None stands for a call that cannot be read.
        """
        if self._app._is_at_most_once_task(call):  # noqa: SLF001  # hidden only from users
            return True
        if call is None:
            return bool(self.types)
        return call.name in self.types or call.name not in self._known

    def _is_at_most_once(self, item: object) -> bool:
        """True for such a step or task, and for a policy that gives a call a single attempt."""
        if of_task := inspect.getattr_static(type(item), "__flowactor_at_most_once__", None):
            return bool(of_task(item))
        # ``isinstance`` would evaluate lazy objects, such as Django's settings.
        if issubclass(type(item), Step):
            return not vars(item)["_plan"].retry_of_new_calls.is_repeatable
        if type(item) is RetryPolicy:
            return not item.rule().is_repeatable
        return self._app._is_at_most_once_framework_task(item)  # noqa: SLF001  # hidden from users


class _ProgramWithData(Program):
    """Also searches the attributes of the program's objects, the default arguments of its
    functions, and the children that it starts by name. ``Program`` must not, because replays depend
    on it.
    """

    def __init__(self, cls: type, app: App) -> None:
        self._named: Final = [
            *((each.name, each.cls) for each in app.definitions),
            *((each.name, each) for each in app.steps),
        ]
        super().__init__(cls, cls.__mro__)

    def _visit(self, item: Any) -> Iterator[Any]:
        yield from super()._visit(item)
        kind = type(item)
        is_own_object = not issubclass(kind, type) and self.owns(kind.__module__)
        if is_own_object or kind in (SimpleNamespace, partial):
            yield from gc.get_referents(item)  # unlike ``getattr``, this runs none of its code

    def _visit_function(self, function: FunctionType) -> Iterator[Any]:
        yield from super()._visit_function(function)
        yield from (function.__defaults__, function.__kwdefaults__)
        strings = set(_strings_in(function.__code__))
        yield from (work for name, work in self._named if name in strings)


def _strings_in(code: CodeType) -> Iterator[str]:
    for constant in code.co_consts:
        if isinstance(constant, str):
            yield constant
        elif isinstance(constant, CodeType):
            yield from _strings_in(constant)


def _may_choose_single_attempt(function: FunctionType) -> bool:
    """True if the function may create a policy with a single attempt, or gives ``Step.options`` a
    policy that only the run can tell.
    """
    used = set(names_in(function.__code__))
    # The class is found by its name, because ``fa.RetryPolicy`` is only imported at its first use.
    names = {
        name
        for name in used
        if name == RetryPolicy.__name__ or function.__globals__.get(name) is RetryPolicy
    }
    if not names and _OPTIONS not in used:
        return False
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(function.__code__)))
    except (OSError, SyntaxError):
        return True  # the source is missing, or is only a part of a statement
    calls = [node for node in ast.walk(tree) if isinstance(node, ast.Call)]
    created = [call for call in calls if _called_name(call) in names]
    options = (each for call in calls if _called_name(call) == _OPTIONS for each in call.keywords)
    return any(map(_may_be_single, created)) or any(
        each.value not in created and _is_uncertain(each, function, tree) for each in options
    )


def _called_name(call: ast.Call) -> str:
    return ast.unparse(call.func).rpartition(".")[2]


def _is_uncertain(option: ast.keyword, function: FunctionType, tree: ast.AST) -> bool:
    """True unless this keyword of ``Step.options`` evidently leaves the step repeatable."""
    if option.arg not in ("retry", "at_most_once", None):  # None stands for ``**``
        return False
    if isinstance(option.value, ast.Constant):
        return bool(option.value.value)
    first, *attributes = ast.unparse(option.value).split(".")
    is_local = any(
        (isinstance(node, ast.arg) and node.arg == first)
        or (isinstance(node, ast.Name) and node.id == first and isinstance(node.ctx, ast.Store))
        for node in ast.walk(tree)
    )
    value = None if is_local else function.__globals__.get(first)
    for name in attributes:
        value = getattr(value, name, None) if type(value) is ModuleType else None
    return not (type(value) is RetryPolicy and value.rule().is_repeatable)


def _may_be_single(call: ast.Call) -> bool:
    """False if the literal arguments of this call of ``RetryPolicy`` rule out a single attempt."""
    given = {keyword.arg: keyword.value for keyword in call.keywords}
    match given.get("repeats_interrupted"), given.get("maximum_attempts"):
        case ast.Constant(value=True), _:
            return False
        case _, ast.Constant(value=limit):
            return limit == 1
        case _, None:
            return bool(call.args) or None in given  # the limit may be positional, or in ``**``
    return True
