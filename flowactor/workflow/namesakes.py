"""Tells when one function would run in place of another that has the same name.

Starts, schedules, children and the steps of workers keep only a function's name. If ``mail.send``
is listed and ``sms.send`` is started, a mail would be sent. So a call also notes the module of its
function, which is compared wherever the app is at hand.

Two declarations are meant to be the same function if:

- They are in one module or file. A script can be imported twice, and a test can redefine them.
- The called one is a stub, whose body always raises an error or does nothing.
- The listed one is a fake. It has taken the called function's own name with ``name=``, or it is
  declared in a test file.

**Rejected alternative.** Adding the module to the name would break open runs whenever a function
is moved.
"""

import ast
import inspect
import re
import sys
import textwrap
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple

from flowactor.workflow.definition import WorkflowDefinition, imported_definitions

_TEST_FILE: Final = re.compile(r"test_.*|.*_test|tests|conftest|fakes|mocks")
_EMPTY_RESULTS: Final = ("None", "...", "NotImplemented", "''", "b''", "0", "0.0", "[]", "{}", "()")


class Declared(NamedTuple):
    """A step or a workflow: its module, its name in Python, and the function with its code."""

    module: str
    python_name: str
    function: Callable[..., Any]

    @classmethod
    def of(cls, function: Callable[..., Any]) -> "Declared":
        """Describe the function of a step."""
        return cls(function.__module__, function.__name__, function)


def wrong_function(name: str, called: Declared, listed: Declared) -> str:
    """Explain that ``listed`` would run in place of ``called``. Empty if that is intended."""
    has_taken_name = called.python_name == name != listed.python_name
    is_fake = has_taken_name or _TEST_FILE.fullmatch(_file_of(listed).stem)
    if is_fake or _is_one_file(called, listed) or _is_stub(called.function):
        return ""
    return (
        f"{called.module}.{called.python_name} has the same name {name!r} as"
        f" {listed.module}.{listed.python_name}, which the app lists and would run in its place."
        " Give one of them another name with name=, and list both in the app"
    )


def wrong_workflow(listed: WorkflowDefinition | None, module: str) -> str:
    """Like ``wrong_function``, for a start of the workflow with this type and version in
    ``module``. That is empty for a start by name.
    """
    if listed is None or module in ("", listed.cls.__module__):
        return ""
    for called in imported_definitions(listed.name):
        if (called.cls.__module__, called.version) == (module, listed.version):
            return wrong_function(listed.name, _declared(called), _declared(listed))
    return ""


def _declared(definition: WorkflowDefinition) -> Declared:
    function = definition.run.function
    own_name = getattr(function, "__name__", "run")
    python_name = definition.cls.__name__ if own_name == "run" else own_name
    return Declared(definition.cls.__module__, python_name, function)


def _is_one_file(first: Declared, second: Declared) -> bool:
    return first.module == second.module or _file_of(first) == _file_of(second)


@lru_cache(maxsize=256)
def _file_of(declared: Declared) -> Path:
    file = getattr(sys.modules.get(declared.module), "__file__", None)
    code = getattr(inspect.unwrap(declared.function), "__code__", None)
    return Path(file or (code.co_filename if code else declared.module)).resolve()


@lru_cache(maxsize=256)
def _is_stub(function: Callable[..., Any]) -> bool:
    """True if the body always raises an error, does nothing, or cannot be read."""
    try:
        (declaration,) = ast.parse(textwrap.dedent(inspect.getsource(function))).body
    except (OSError, TypeError, SyntaxError, ValueError):
        return True
    body: list[ast.stmt] = getattr(declaration, "body", [])
    if all(map(_does_nothing, body)):
        return True
    may_return = any(isinstance(node, ast.Return) for node in ast.walk(declaration))
    return _always_raises(body[-1]) and not may_return


def _does_nothing(statement: ast.stmt) -> bool:
    match statement:
        case ast.Pass() | ast.Expr(ast.Constant()) | ast.Return(None):
            return True
        case ast.Return(ast.expr() as value):
            return ast.unparse(value) in _EMPTY_RESULTS
    return False


def _always_raises(statement: ast.stmt) -> bool:
    match statement:
        case ast.Raise() | ast.Assert(ast.Constant(False)):
            return True
    return False
