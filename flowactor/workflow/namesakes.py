"""Tells when one function would run in place of another that has the same name.

Starts, schedules, children and the steps of workers keep only a function's name. If ``mail.send``
is listed and ``sms.send`` is started, a mail would be sent. So a call also notes its function,
which is compared wherever the app is at hand.

**Across processes.** A client tells the node the module and the *identity* of the called function,
and a node tells them to a worker. The identity is a digest of the module, the qualified name and
the captured values, so it also tells the functions of one factory apart. Another identity alone
proves nothing, because the function may have been moved since one side was deployed. So a call is
refused only if one side has both functions: it has imported them, or its source files declare them.

Two declarations are meant to be the same function if:

- They are in one file, with the same qualified name and the same captured values. A script can be
  imported twice, and a notebook can redefine them.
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
from hashlib import blake2b
from pathlib import Path
from typing import Any, Final, NamedTuple

from flowactor._support.source_search import source_file, written_in
from flowactor.levels import DECLARED_FUNCTIONS
from flowactor.limits import LEVEL
from flowactor.workflow.declarations import declared_as
from flowactor.workflow.definition import WorkflowDefinition
from flowactor.workflow.steps.call_data import data_digest, inputs_of

_TEST_FILE: Final = re.compile(r"test_.*|.*_test|tests|conftest|fakes|mocks")
_EMPTY_RESULTS: Final = ("None", "...", "NotImplemented", "''", "b''", "0", "0.0", "[]", "{}", "()")
_OTHERS_MAX: Final = 20
_NAMES_MAX: Final = 160
"""The identities and the characters in the description of a start, which must fit into a name."""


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
    is_built_in = str(called.module).startswith("flowactor.") and _is_one_file(called, listed)
    if is_built_in or _is_same(called, listed) or _is_stub(called.function):
        return ""
    return _refusal(name, called.module, called.python_name, listed)


def _refusal(name: str, module: str, python_name: str, listed: Declared) -> str:
    """The message for two different functions. Empty if the listed one is a fake."""
    has_taken_name = python_name == name != listed.python_name
    if has_taken_name or _TEST_FILE.fullmatch(_file_of(listed).stem):
        return ""
    is_twin = (module, python_name) == (listed.module, listed.python_name)
    return (
        f"{module}.{python_name} has the same name {name!r} as"
        f" {'another ' * is_twin}{listed.module}.{listed.python_name}, which the app lists and"
        " would run in its place. Give one of them another name with name=, and list both in the"
        " app"
    )


def wrong_workflow(
    listed: WorkflowDefinition | None, called: WorkflowDefinition | None, level: int = LEVEL
) -> str:
    """Like ``wrong_function``, for a start of ``called``, which is None for a start by name.
    ``level`` is that of the parent, if there is one.
    """
    if listed is None or called is None or listed.version != called.version:
        return ""
    if listed.run.function is called.run.function:
        return ""
    meant, found = _declared(called), _declared(listed)
    if level < DECLARED_FUNCTIONS and _is_one_file(meant, found):
        return ""
    return wrong_function(listed.name, meant, found)


def description_of_start(definition: WorkflowDefinition) -> str:
    """Tell a node which function a start means: ``IDENTITY,OTHER,... module:python_name``, with the
    identities of the other functions that have its name. Empty if any function will do.
    """
    called = _declared(definition)
    known = declared_as(definition.name, definition.version)
    return _description(called, tuple(known.items()))


@lru_cache(maxsize=1024)
def _description(called: Declared, known: tuple[tuple[Callable[..., Any], str], ...]) -> str:
    if _is_stub(called.function) or str(called.module).startswith("flowactor."):
        return ""
    others = (Declared(module, "", function) for function, module in known)
    identities = sorted({identity_of(each) for each in others if not _is_same(each, called)})
    names = f"{importable_name(called.module)}:{called.python_name}"
    return f"{','.join((identity_of(called), *identities[:_OTHERS_MAX]))} {names:.{_NAMES_MAX}}"


def wrong_description(listed: WorkflowDefinition, description: str) -> str:
    """Like ``wrong_function``, for a start with this ``description_of_start``."""
    return description and _wrong_start(listed.name, listed.version, _declared(listed), description)


@lru_cache(maxsize=1024)
def _wrong_start(name: str, version: int, listed: Declared, description: str) -> str:
    identities, _, names = description.partition(" ")
    identity, *others = identities.split(",")
    module, _, python_name = names.partition(":")
    if identity == identity_of(listed):
        return ""
    if identity_of(listed) in others or _has_other(name, version, listed, module, identity):
        return _refusal(name, module, python_name, listed)
    return ""


@lru_cache(maxsize=1024)
def wrong_step(name: str, listed: Declared, module: str, identity: str) -> str:
    """Like ``wrong_function``, on a worker that is told the module and the identity of the called
    step. Nodes of version 0.9.0 send no identity.
    """
    if identity == identity_of(listed):
        return ""
    python_name = _has_other(name, 1, listed, module, identity)
    return python_name and _refusal(name, module, python_name, listed)


def is_stub(definition: WorkflowDefinition) -> bool:
    """True if the workflow, or its single step, always raises an error or does nothing."""
    return _is_stub(definition.run.function)


def _has_other(name: str, version: int, listed: Declared, module: str, identity: str) -> str:
    """The Python name of the called function, if this side has it in addition to ``listed``, and it
    is not a stub.
    """
    for function, its_module in declared_as(name, version).items():
        other = Declared(its_module, function.__name__, function)
        is_elsewhere = its_module == module and not _is_one_file(other, listed)
        if (is_elsewhere or identity_of(other) == identity) and not _is_same(other, listed):
            return "" if _is_stub(function) else other.python_name
    file = None if module == "__main__" else source_file(module)
    # After a checkout, the files may already show a move that this process does not have yet.
    if file is None or file == _file_of(listed) or not written_in(_file_of(listed), name, version):
        return ""
    return next((each.name for each in written_in(file, name, version) if not _is_empty(each)), "")


@lru_cache(maxsize=1024)
def identity_of(declared: Declared) -> str:
    """A digest that is equal for the same declaration in every process."""
    parts = (importable_name(declared.module), *_within_file(declared.function))
    return blake2b(ascii(parts).encode(), digest_size=8).hexdigest()


@lru_cache(maxsize=1024)
def _within_file(function: Callable[..., Any]) -> tuple[str, bytes]:
    """The qualified name, and a digest of the values that the function has captured."""
    _, captured = inputs_of(inspect.unwrap(function), ())
    return function.__qualname__, data_digest(lambda: captured, ())  # large values count in part


def _is_same(first: Declared, second: Declared) -> bool:
    if first.module == second.module:
        return _within_file(first.function) == _within_file(second.function)
    # If a script is imported twice, even the classes of its captured values differ.
    is_alike = first.function.__qualname__ == second.function.__qualname__
    return is_alike and _is_one_file(first, second)


def importable_name(module: str) -> str:
    """The name under which another process would import this module, even if it is a script."""
    if module not in ("__main__", "__mp_main__"):
        return module
    spec, file = getattr(sys.modules.get(module), "__spec__", None), source_file(module)
    return str(spec.name) if spec else file.stem if file else module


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
    return _is_empty(declaration)


def _is_empty(declaration: ast.stmt) -> bool:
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
