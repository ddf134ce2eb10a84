"""The integrations in ``flowactor.ext`` are written as a user could write them."""

import ast
import sys
from importlib import import_module
from pathlib import Path

import pytest

import flowactor as fa
from flowactor.ext.extras import require

FOLDER = Path(fa.__file__).parent / "ext"
PUBLIC_MODULES = {
    "flowactor",
    "flowactor.errors",
    "flowactor.extending",
    "flowactor.sync",
    "flowactor.testing",
}
ENTRY_POINTS = {"flowactor.cli.main"}
"""The function behind the ``flowactor`` command, which ``manage.py flowactor`` calls."""
SHARED_RULES = {"flowactor.tasks.adapters"}
"""The rules of tasks, which the core shares with Django's backend without making them public."""
STANDALONE = (
    "flowactor.ext.",
    "flowactor._support.database_facts.",
    "flowactor._support.durations.",
    "flowactor._support.fork_safety.",
    "flowactor._support.import_decimals.",
    "flowactor._support.lasting_settings.",
    "flowactor._support.lazy_annotations.",
    "flowactor._support.silent_sockets.",
    "flowactor._support.thread_errors.",
    "flowactor._support.timed_queue.",
    "flowactor._support.under_test.",
)
"""The integrations themselves, and wrappers of the standard library that know no flowactor."""


def is_public(path):
    module, _, name = path.rpartition(".")
    if path in PUBLIC_MODULES | ENTRY_POINTS or f"{path}.".startswith(STANDALONE):
        return True
    return module in PUBLIC_MODULES | SHARED_RULES and name in import_module(module).__all__


def private_names(source):
    """The names of flowactor that this code uses, but that are not part of the public API."""
    used = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            used.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            used.update(f"{node.module}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Attribute) and ast.unparse(node.value) in {"fa", "fa.sync"}:
            used.add(ast.unparse(node).replace("fa", "flowactor", 1))
    return {path for path in used if path.split(".")[0] == "flowactor" and not is_public(path)}


def test_integrations_use_only_the_public_api():
    """Every name that an integration takes from flowactor is public."""
    found = {
        path.relative_to(FOLDER).as_posix(): names
        for path in FOLDER.rglob("*.py")
        if (names := private_names(path.read_text()))
    }
    assert found == {}


def test_private_names_are_recognized():
    """The check finds private imports and attributes, and accepts public ones."""
    source = (
        "import flowactor as fa, flowactor.limits\n"
        "from flowactor.codec import records\n"
        "from flowactor.ext.extras import require\n"
        "fa.step, fa.sync.connect, fa.machine.level, fa.sync.request_sender"
    )
    assert private_names(source) == {
        "flowactor.limits",
        "flowactor.codec.records",
        "flowactor.machine",
        "flowactor.sync.request_sender",
    }


def test_a_missing_library_names_its_extra(monkeypatch):
    """The error says which package is missing and what to install."""
    monkeypatch.setitem(sys.modules, "pydantic_ai", None)
    with pytest.raises(ModuleNotFoundError) as caught:
        require("pydantic-ai", "attrs", "pydantic_ai")
    assert str(caught.value) == (
        "flowactor.ext.pydantic_ai needs the package pydantic_ai:"
        " pip install 'flowactor[pydantic-ai]'"
    )


@pytest.mark.parametrize("name", ["sqlalchemy", "langgraph"])
def test_importing_an_integration_checks_its_extra(name, monkeypatch):
    """The check comes before the first import of the library."""
    monkeypatch.setitem(sys.modules, name, None)
    monkeypatch.delitem(sys.modules, f"flowactor.ext.{name}", raising=False)
    with pytest.raises(ModuleNotFoundError, match=rf"pip install 'flowactor\[{name}\]'"):
        import_module(f"flowactor.ext.{name}")
