"""Code for older peers is deleted when its time is over, and does not come back."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from flowactor import levels
from flowactor.limits import LEVEL, OLDEST_LEVEL, OLDEST_RELEASE
from tests.released.releases import RELEASES

PACKAGE = Path(levels.__file__).parent
NUMBERS = {name: value for name, value in vars(levels).items() if type(value) is int}
REQUEST_PATH = ("cli", "client", "cluster", "node", "protocol", "transport", "web", "worker")
READS_STORED_DATA = {
    # These read the level at which a run started.
    "client/forks/checkpoints.py": {"RESUMED_STEPS"},
    "client/forks/planning.py": {"FAITHFUL_FORKS"},
    "cluster/attempts/step_reports.py": {"FAILING_STEPS"},
    "cluster/user_code/hosted_run.py": {"RECORDED_READINGS"},
    "cluster/user_code/untyped_calls.py": {"COMPLETED_CALLS"},
    "cluster/workers/connected.py": {"STEP_HOLDERS"},
    "cluster/workers/values.py": {"COMPACT_VALUES"},
    # These read the level of the management group, which a lost node keeps down.
    "cluster/api/cluster_status.py": {"NEW_MACHINES_WAIT"},
    "node/identity.py": {"MACHINES"},
}
"""The old levels that the request path may use, besides those in modules named ``old_*.py``."""


def constants_in(tree: ast.Module) -> set[str]:
    """The level constants that a module uses, except where they only date a field."""
    nodes = list(ast.walk(tree))
    imported = {
        each.asname or each.name: each.name
        for node in nodes
        if isinstance(node, ast.ImportFrom) and node.module == "flowactor.levels"
        for each in node.names
    }
    calls = (node for node in nodes if isinstance(node, ast.Call))
    dates = {call.args[0] for call in calls if getattr(call.func, "id", "") == "since"}
    used = set()
    for node in nodes:
        if isinstance(node, ast.Name) and node.id in imported and node not in dates:
            used.add(imported[node.id])
        elif isinstance(node, ast.Attribute) and getattr(node.value, "id", "") == "levels":
            used.add(node.attr)
    return used & NUMBERS.keys()


def old_levels_in(tree: ast.Module) -> set[str]:
    """The old levels that a module uses, by name or as a number in a comparison."""
    found = {name for name in constants_in(tree) if NUMBERS[name] <= OLDEST_LEVEL}
    for node in ast.walk(tree):
        if isinstance(node, ast.Compare):
            sides = [ast.unparse(side) for side in (node.left, *node.comparators)]
            if any(re.search(r"(\b|_)level(_of\(.*\))?$", side) for side in sides):
                found |= {x for x in sides if x.isdecimal() and 0 < int(x) <= OLDEST_LEVEL}
    return found


@cache
def modules() -> dict[str, ast.Module]:
    texts = {path: path.read_text() for path in PACKAGE.rglob("*.py")}
    return {
        path.relative_to(PACKAGE).as_posix(): ast.parse(text)
        for path, text in texts.items()
        if "level" in text
    }


def marks() -> Iterator[tuple[str, str]]:
    text = Path(levels.__file__).read_text()
    for name, comment in re.findall(r"^(\w+): Final = \d+(.*)$", text, re.MULTILINE):
        yield name, comment.removeprefix("  # ")


@pytest.mark.long
def test_the_request_path_has_no_comparisons_with_old_levels():
    """Every peer and every group that is written to has ``OLDEST_LEVEL``, so they would be dead."""
    found = {
        path: old
        for path, tree in modules().items()
        if path.startswith(REQUEST_PATH) and "/old_" not in path and (old := old_levels_in(tree))
    }
    assert found == READS_STORED_DATA


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("from flowactor.levels import WORKERS\nx = link.level >= WORKERS", {"WORKERS"}),
        ("from flowactor.levels import WORKERS as W\nlevel = W", {"WORKERS"}),
        ("from flowactor import levels\nx = level < levels.WORKERS", {"WORKERS"}),
        ("x = group.machine.level < 6 or level_of(hello) > 7", {"6", "7"}),
        ("from flowactor.levels import WORKERS\nx = since(WORKERS, default=0)", set()),
        (f"x = level < {LEVEL + 1}", set()),
    ],
)
def test_old_levels_are_recognized(source, expected):
    """The check above sees each way to write a comparison, and lets fields keep their dates."""
    assert old_levels_in(ast.parse(source)) == expected


def test_each_constant_says_who_needs_it():
    """Its comment has one or more of the words logs, runs and peers."""
    found = dict(marks())
    assert found.keys() == NUMBERS.keys()
    words = {"logs", "runs", "peers"}
    assert [name for name, mark in found.items() if not {*mark.split(", ")} <= words] == []


@pytest.mark.long
def test_old_constants_for_peers_only_date_fields():
    """If code still decides by such a constant, the code is dead or the mark is wrong."""
    expired = {name for name, mark in marks() if mark == "peers" and NUMBERS[name] <= OLDEST_LEVEL}
    used = {path: constants_in(tree) & expired for path, tree in modules().items()}
    assert {path: names for path, names in used.items() if names} == {}


def test_the_oldest_level_belongs_to_the_previous_release():
    """Opening a level raises ``OLDEST_LEVEL``. The checks above then list the code to delete."""
    earlier = {version: x["level"] for version, x in RELEASES.items() if x["level"] < LEVEL}
    assert max(earlier.values()) == OLDEST_LEVEL
    assert next(x for x, level in earlier.items() if level == OLDEST_LEVEL) == OLDEST_RELEASE
