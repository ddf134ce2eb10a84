"""Finds the starts and messages that can lead to an at-most-once step, by reading an app's code."""

from typing import Final

from flowactor.workflow.app import App
from flowactor.workflow.guards.program_code import Program, names_in
from flowactor.workflow.starting.calls import Call
from flowactor.workflow.steps.definition import Step


class AtMostOnceWork:
    """The at-most-once work of an app.

    Attributes:
        types: the workflow and actor types whose code, or whose children's code, names such a step.
        signals: the signals that these types handle.
        has_promises: one of these types may wait for a promise.
    """

    def __init__(self, app: App) -> None:
        self._app: Final = app
        self.types: Final = {step.name for step in app.steps if _is_at_most_once(step)}
        self.signals: Final[set[str]] = set()
        self.has_promises = False
        self._known: Final = {definition.name for definition in app.definitions}
        for definition in app.definitions:
            program = Program(definition.cls, definition.cls.__mro__)
            if any(map(_is_at_most_once, program.objects)):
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


def _is_at_most_once(item: object) -> bool:
    if of_task := getattr(type(item), "__flowactor_at_most_once__", None):
        return bool(of_task(item))
    # ``isinstance`` would evaluate lazy objects, such as Django's settings.
    return issubclass(type(item), Step) and vars(item)["_plan"].retry.at_most_once
