"""Finds the starts and messages that can lead to an at-most-once step, by reading an app's code.

Here, *at most once* describes every step or task that an interruption does not repeat
(``RetryRule.is_repeatable``), so it includes those with a single attempt.
"""

import ast
import inspect
import textwrap
from types import FunctionType
from typing import Final

from flowactor.workflow.app import App
from flowactor.workflow.guards.program_code import Program, names_in
from flowactor.workflow.starting.calls import Call
from flowactor.workflow.steps.definition import RetryPolicy, Step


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
            program = Program(definition.cls, definition.cls.__mro__)
            names_such_work = any(map(self._is_at_most_once, program.objects))
            if names_such_work or any(map(_may_create_single_policy, program.functions)):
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
        if of_task := getattr(type(item), "__flowactor_at_most_once__", None):
            return bool(of_task(item))
        # ``isinstance`` would evaluate lazy objects, such as Django's settings.
        if issubclass(type(item), Step):
            return not vars(item)["_plan"].retry_of_new_calls.is_repeatable
        if type(item) is RetryPolicy:
            return not item.rule().is_repeatable
        return self._app._is_at_most_once_framework_task(item)  # noqa: SLF001  # hidden from users


def _may_create_single_policy(function: FunctionType) -> bool:
    """True if the function may create a policy with a single attempt, as for ``Step.options``."""
    # The class is found by its name, because ``fa.RetryPolicy`` is only imported at its first use.
    names = {
        name
        for name in names_in(function.__code__)
        if name == RetryPolicy.__name__ or function.__globals__.get(name) is RetryPolicy
    }
    if not names:
        return False
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(function.__code__)))
    except (OSError, SyntaxError):
        return True  # the source is missing, or is only a part of a statement
    return any(
        _may_be_single(node)
        for node in ast.walk(tree)
        if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] in names
    )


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
