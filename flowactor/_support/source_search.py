"""Finds the steps and workflows that a source file declares, without importing it."""

import ast
import os
import sys
from pathlib import Path

Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef


def source_file(module: str) -> Path | None:
    """The file of a module, if it has one. This imports nothing, not even its packages."""
    if module in sys.modules:
        file = getattr(sys.modules[module], "__file__", None)
        return Path(file).resolve() if file else None
    package, *parts = module.split(".")
    if not all(part.isidentifier() for part in (package, *parts)):
        return None
    folders = getattr(sys.modules.get(package), "__path__", None)
    for folder in folders or (Path(each, package) for each in sys.path):
        path = Path(folder, *parts)
        for file in (path / "__init__.py", path.with_suffix(".py")):
            if os.path.isfile(file):  # noqa: PTH113  # unlike ``Path.is_file``, it never raises
                return file.resolve()
    return None


def written_in(file: Path, name: str, version: int = 1) -> list[Definition]:
    """The steps and workflows that a file declares under the name, as far as its text shows."""
    try:
        tree = ast.parse(file.read_bytes())
    except (OSError, SyntaxError, ValueError):
        return []
    return [
        node
        for node in ast.walk(tree)
        if isinstance(node, Definition)
        and any(_declares(each, node.name) == (name, version) for each in node.decorator_list)
    ]


def _declares(decorator: ast.expr, python_name: str) -> tuple[object, object] | None:
    """The name and the version that ``@fa.step`` or ``@fa.workflow`` gives, if they are literal."""
    called, options = decorator, {}
    if isinstance(decorator, ast.Call):
        called = decorator.func
        options = {each.arg: getattr(each.value, "value", None) for each in decorator.keywords}
    if ast.unparse(called).rpartition(".")[2] not in ("step", "workflow"):
        return None
    return options.get("name", python_name), options.get("version", 1)
