"""Keeps ``kind is fa.Cancelled`` true, as a context manager may test it in ``__aexit__``.

A cancellation is usually an instance of a subclass, which ``except asyncio.CancelledError`` catches
too. No class can satisfy both idioms, so a workflow whose code compares classes gets ``Cancelled``
itself. Its code is its own module, and the modules of the program from which that imports.
"""

import ast
import sys
from functools import cache
from types import FunctionType, ModuleType
from typing import NamedTuple

from flowactor.workflow.guards.sources import is_saved, versions_of


class Idioms(NamedTuple):
    """How some code recognizes a cancellation.

    Attributes:
        comparison: the ``file:line`` at which it compares a class with ``Cancelled``, or "".
        names_asyncio: it uses ``CancelledError``.
    """

    comparison: str = ""
    names_asyncio: bool = False


@cache
def idioms_of(module_name: str) -> Idioms:
    """The idioms of a module, together with those of its imports."""
    module = sys.modules.get(module_name)
    if module is None:
        return Idioms()
    names = {module_name}
    for value in list(vars(module).values()):
        if type(value) is ModuleType:
            names.add(value.__name__)
        elif issubclass(type(value), type | FunctionType):
            names.add(str(value.__module__))
    found = [_idioms_in(name) for name in sorted(names)]
    comparison = next((each.comparison for each in found if each.comparison), "")
    return Idioms(comparison, any(each.names_asyncio for each in found))


@cache
def _idioms_in(module_name: str) -> Idioms:
    module = sys.modules.get(module_name)
    namespace = vars(module) if type(module) is ModuleType else {}
    filename = str(namespace.get("__file__"))
    source = next(versions_of(filename, namespace), "") if is_saved(filename) else ""
    try:
        nodes = list(ast.walk(ast.parse(source))) if "Cancelled" in source else []
    except (SyntaxError, ValueError, RecursionError):
        return Idioms()
    lines = [node.lineno for node in nodes if isinstance(node, ast.Compare) and _is_exact(node)]
    return Idioms(
        f"{filename}:{min(lines)}" if lines else "",
        any(_name(node) == "CancelledError" for node in nodes),
    )


def _is_exact(comparison: ast.Compare) -> bool:
    operands = [comparison.left, *comparison.comparators]
    members = (each for operand in operands for each in getattr(operand, "elts", [operand]))
    return any(
        _name(each) in ("Cancelled", "fa.Cancelled", "flowactor.Cancelled") for each in members
    )


def _name(node: ast.AST) -> str:
    """A name as it is written, except that ``CancelledError`` loses its module."""
    match node:
        case ast.Attribute(attr="CancelledError") | ast.alias(name="CancelledError"):
            return "CancelledError"
        case ast.Attribute(ast.Name(module), name):
            return f"{module}.{name}"
        case ast.Name(name):
            return name
        case _:
            return ""
