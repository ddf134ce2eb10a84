"""Lists the comparisons with old levels whose old side no test of released data reaches.

Run ``python -m tests.released.gates``. Further arguments go to pytest, in place of ``TESTS``.
Code that a test runs in another process is not traced.
"""

import ast
import runpy
import sys
from collections import Counter
from collections.abc import Iterator
from importlib.abc import MetaPathFinder
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path

import pytest

from tests.released.releases import HERE, LATEST_FORMAT

PACKAGE = HERE.parents[1] / "flowactor"
TESTS = [*sorted(HERE.glob("test_data*.py")), HERE.parent / "ext" / "test_released.py"]
LEVELS = {
    name: level
    for name, level in runpy.run_path(str(PACKAGE / "levels.py")).items()
    if name.isupper() and isinstance(level, int) and level <= LATEST_FORMAT
}
REACHED: set[str] = set()


def gates_in(tree: ast.AST, path: Path) -> Iterator[tuple[ast.Compare, str]]:
    """Yield each comparison with a constant of a released level, and its place."""
    imported = {
        each.name
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom) and node.module == "flowactor.levels"
        for each in node.names
    }
    for node in ast.walk(tree):
        match node:
            case ast.Compare(comparators=[ast.Name(name)]) if name in imported and name in LEVELS:
                yield node, f"{path.relative_to(PACKAGE)}:{node.lineno} {name}"


def note(level: int, place: str) -> int:
    if level < LEVELS[place.rpartition(" ")[2]]:
        REACHED.add(place)
    return level


class TracingLoader(SourceFileLoader):
    """Compiles ``level >= NAME`` as ``note(level, place) >= NAME``."""

    def get_code(self, fullname):
        tree = ast.parse(self.get_source(fullname))
        gates = list(gates_in(tree, Path(self.path)))
        if not gates:
            return super().get_code(fullname)
        for node, place in gates:
            node.left = ast.Call(ast.Name("NOTE", ast.Load()), [node.left, ast.Constant(place)], [])
        return compile(ast.fix_missing_locations(tree), self.path, "exec")

    def exec_module(self, module):
        module.NOTE = note
        super().exec_module(module)


class TracingFinder(MetaPathFinder):
    def find_spec(self, fullname, path, target=None):
        spec = fullname.startswith("flowactor.") and PathFinder.find_spec(fullname, path, target)
        if not spec or not spec.origin:
            return None
        spec.loader = TracingLoader(fullname, spec.origin)
        return spec


def main() -> int:
    sys.meta_path.insert(0, TracingFinder())
    code = pytest.main(["-q", "-n0", "-m", "", *map(str, sys.argv[1:] or TESTS)])
    places = {
        place
        for path in PACKAGE.rglob("*.py")
        for _, place in gates_in(ast.parse(path.read_text()), path)
    }
    lines = sorted(places - REACHED)
    reached = Counter(place.partition("/")[0] for place in REACHED)
    for package, count in sorted(Counter(place.partition("/")[0] for place in places).items()):
        lines.append(f"{package}: {reached[package]} of {count}")
    lines.append(f"The old side of {len(REACHED)} of {len(places)} comparisons was reached.")
    sys.stdout.writelines(f"{line}\n" for line in lines)
    return code


if __name__ == "__main__":
    sys.exit(main())
