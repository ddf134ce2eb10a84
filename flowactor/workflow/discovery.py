"""Builds an ``App`` for a program that does not define one (``fa.run``, ``flowactor dev``)."""

from collections import Counter
from collections.abc import Iterable, Iterator
from types import FunctionType, ModuleType
from typing import Any, TypeVar

from flowactor.identity import BUILT_IN_TYPES
from flowactor.workflow.app import App
from flowactor.workflow.definition import DEFINITION, WorkflowDefinition, definition_of
from flowactor.workflow.functions import WorkflowFunction
from flowactor.workflow.guards.program_code import Program, names_in
from flowactor.workflow.starting.queues import Queue
from flowactor.workflow.starting.schedules import Schedule
from flowactor.workflow.steps.definition import Step, has_options

T = TypeVar("T")


def collect_app(module: ModuleType | None, *workflows: object, schedules: bool = True) -> App:
    """An app with everything that a module's workflows need. Its async steps run under asyncio.

    The app has the workflows, actors and queues that the module defines or imports, and those that
    their code refers to, such as children in other modules.

    Args:
        module: the module to search, if any.
        workflows: more workflows to include. They replace the module's workflows that have the same
            type and version.
        schedules: whether to include the module's schedules.

    Raises:
        InvalidInput: one of ``workflows`` is not a workflow.
        ConfigurationError: two workflows have the same type and version; see also ``App``.
    """
    members = [] if module is None else list(vars(module).values())
    found = [definition_of(each) for each in workflows]
    given = {(each.name, each.version) for each in found}
    found += [each for each in _definitions(members) if (each.name, each.version) not in given]
    found = list(dict.fromkeys(found))
    referenced: list[Any] = []
    steps: list[Step[..., Any]] = []
    for definition in found:  # the list grows as the loop finds more
        # ``Program`` finds the functions and objects to which the workflow's code refers.
        program = Program(definition.cls, definition.cls.__mro__)
        referenced += program.objects
        found += [each for each in _definitions(program.objects) if each not in found]
        if any("run" in names_in(function.__code__) for function in program.functions):
            steps += _of_type(program.objects, Step)  # it may start ``step.run`` as a child
    # Leave out the variants from ``Step.options``, which share the name of their declared step.
    steps = [each for each in _of_type(steps, Step) if not has_options(each)]
    # A step is registered as a workflow type only if its name is unambiguous.
    names = Counter([*(each.name for each in found), *(each.name for each in steps)])
    return App(
        [*(each.cls for each in found), *(each for each in steps if names[each.name] == 1)],
        loop="asyncio",
        queues=_of_type([*members, *referenced], Queue),
        schedules=_of_type(members, Schedule) if schedules else (),
    )


def _of_type(objects: Iterable[Any], kind: type[T]) -> list[T]:
    """The instances of ``kind``, each once. ``isinstance`` would evaluate lazy objects."""
    return list({id(each): each for each in objects if issubclass(type(each), kind)}.values())


def _definitions(objects: Iterable[Any]) -> Iterator[WorkflowDefinition]:
    """The definitions of the user's workflows and actors among ``objects``, each once."""
    kinds = (type, FunctionType, WorkflowFunction)
    definitions = (vars(each).get(DEFINITION) for each in objects if issubclass(type(each), kinds))
    return (each for each in dict.fromkeys(definitions) if each and each.name not in BUILT_IN_TYPES)
