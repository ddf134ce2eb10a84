"""The house style, as far as a machine can judge it: ``docs/contributing.md`` says why.

Each rule is a pure function from one source file to its violations. There is no list of
exceptions: a file that cannot keep a rule changes, or the rule changes for everybody. For each rule
a sample that breaks it stands beside one that keeps it, so a rule that has gone blind fails too.
"""

import ast
import gc
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import cache
from itertools import chain, pairwise
from pathlib import Path
from typing import Any

import pytest
from attrs import frozen

ROOT = Path(__file__).parents[2]
FUNCTION_LINES_MAX = 70
CODE_FOLDERS = ("flowactor", "tests", "benchmarks", "simulations", "docs")
TEXT_SUFFIXES = {".md", ".py", ".toml", ".txt", ".yaml", ".yml"}

UNFINISHED = re.compile(r"\b(" + "|".join(("TO" + "DO", "FIX" + "ME", "X" + "XX")) + r")\b")
"""Words of work left undone; joined at run time, so that this file keeps the rule too."""
MACHINE_PATH = re.compile(r"/(work|farm|root|home|Users|opt)/[a-z]")
"""Where a checkout, a home or a tool lies on one particular machine."""
SCENARIO_ID = re.compile(
    r"\b[A-Z]-[A-Z]\d+\b"
    r"|(?i:scenarios?)[ _](?:a_)?[A-Za-z]\d+\b"
    r"|def test_(?:a_)?[a-z]\d+_"
    r'|"""[A-HJ-Z]\d+[:.,] '
)
"""An id from somebody's list of test cases, which a reader of the project cannot look up."""

CLOCKS = re.compile(
    r"\b(mark\.processes|MockClock|autojump_clock|simulated_cluster|simulate_test)\b"
)
"""The words of a test whose time is virtual, or that of real processes."""


@frozen
class Source:
    """One Python file: its path from the root of the checkout, its text, and its syntax tree with
    the nodes sorted by their kind.
    """

    path: str
    text: str
    tree: ast.Module
    nodes: dict[type[ast.AST], list[ast.AST]]

    @classmethod
    def parse(cls, path: str, text: str) -> "Source":
        tree = ast.parse(text)
        nodes = defaultdict(list)
        for node in ast.walk(tree):
            nodes[type(node)].append(node)
        return cls(path, text, tree, nodes)

    def of(self, *kinds: type[ast.AST]) -> Iterator[Any]:
        """All nodes of these kinds."""
        return chain.from_iterable(self.nodes.get(kind, ()) for kind in kinds)

    def within(self, folder: str) -> bool:
        return self.path.startswith(folder + "/")


Rule = Callable[[Source], Iterator[str]]
"""Yields ``path:line: what is wrong`` for each violation."""


@cache
def sources() -> tuple[Source, ...]:
    """Every Python file of the project."""
    paths = [path for folder in CODE_FOLDERS for path in sorted((ROOT / folder).rglob("*.py"))]
    gc.disable()  # trees have no garbage, and looking for it takes as long as parsing
    try:
        return tuple(Source.parse(name(path), path.read_text()) for path in paths)
    finally:
        gc.enable()


def name(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


@cache
def floors() -> frozenset[str]:
    """The modules and packages directly inside ``flowactor``."""
    return frozenset(path.stem for path in (ROOT / "flowactor").iterdir())


def texts() -> Iterator[tuple[str, str]]:
    """Every text file that belongs to the project, with its path from the root."""
    folders = [ROOT / name for name in (*CODE_FOLDERS, ".ci")]
    top = [path for path in ROOT.iterdir() if path.is_file() and path.suffix in TEXT_SUFFIXES]
    for path in top + [path for folder in folders for path in folder.rglob("*")]:
        if (path.suffix in TEXT_SUFFIXES or path.parent.name == ".ci") and path.is_file():
            yield name(path), path.read_text()


def at(source: Source, node: ast.AST, what: str) -> str:
    return f"{source.path}:{getattr(node, 'lineno', 1)}: {what}"


def dotted(node: ast.AST) -> str:
    """``a.b.c`` for a name or a chain of attributes, else the empty string."""
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute) and (head := dotted(node.value)):
        return f"{head}.{node.attr}"
    return ""


def modules_imported(node: ast.AST) -> list[str]:
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom) and node.module and not node.level:
        return [node.module]
    return []


def a_function_fits_a_screen(source: Source) -> Iterator[str]:
    for node in source.of(ast.FunctionDef, ast.AsyncFunctionDef):
        lines = node.end_lineno - node.lineno + 1
        if lines > FUNCTION_LINES_MAX and ast.get_docstring(node, clean=False) is not None:
            lines -= node.body[0].end_lineno - node.body[0].lineno + 1
        if lines > FUNCTION_LINES_MAX:
            yield at(source, node, f"{node.name} has {lines} lines, at most {FUNCTION_LINES_MAX}")


def errors_are_named_where_caught(source: Source) -> Iterator[str]:
    if source.within("tests/workflow"):  # these show what the engine does with users' bare excepts
        return
    for node in source.of(ast.ExceptHandler):
        if node.type is None:
            yield at(source, node, "a bare except: name what is expected")


def only_the_command_line_prints(source: Source) -> Iterator[str]:
    if not source.within("flowactor") or source.within("flowactor/cli"):
        return
    for node in source.of(ast.Call):
        if dotted(node.func) == "print":
            yield at(source, node, "print outside flowactor/cli: emit an event")


def the_world_enters_by_ports(source: Source) -> Iterator[str]:
    """Only files named ``system.py`` or ``system_clock.py`` take time and randomness from the
    operating system: they implement the ports. ``random.Random(seed)`` is allowed everywhere.
    The supervisor of ``--cores`` is a program of its own, which imports nothing from flowactor.
    """
    exempt = ("/system.py", "/system_clock.py", "/cli/cores/supervisor.py")
    if not source.within("flowactor") or source.path.endswith(exempt):
        return
    for node in source.of(ast.Import, ast.ImportFrom):
        for module in modules_imported(node):
            if module in {"secrets", "time"}:
                yield at(source, node, f"imports {module}: take it from ports.py")
        if isinstance(node, ast.ImportFrom) and node.module == "random":
            names = [alias.name for alias in node.names if alias.name != "Random"]
            if names:
                yield at(source, node, f"random.{names[0]} is unseeded randomness: seed a Random")
    for node in source.of(ast.Call):
        name = dotted(node.func)
        if name.endswith(("os.urandom", "uuid.uuid1", "uuid.uuid4", "datetime.now", "date.today")):
            yield at(source, node, f"{name}: take it from ports.py")
        if name.startswith("random.") and name.count(".") == 1 and name != "random.Random":
            yield at(source, node, f"{name} is unseeded randomness: seed a random.Random")


def nobody_imports_the_facade(source: Source) -> Iterator[str]:
    """Inside the package a name is imported from the module that owns it. Integrations import
    what users import.
    """
    if not source.within("flowactor") or source.within("flowactor/ext"):
        return
    for node in source.of(ast.Import, ast.ImportFrom):
        if "flowactor" not in modules_imported(node):
            continue
        names = [alias.name for alias in node.names] if isinstance(node, ast.ImportFrom) else [""]
        if not floors().issuperset(names):
            yield at(source, node, "imports the root package: import the module that owns the name")


def public_names_are_sorted(source: Source) -> Iterator[str]:
    """Constants, then classes, then the rest, each in the order of the alphabet, none twice."""
    for node in source.tree.body:
        if isinstance(node, ast.Assign) and [dotted(target) for target in node.targets] == [
            "__all__"
        ]:
            names = ast.literal_eval(node.value)
            if names != sorted(set(names), key=lambda name: (kind(name), name)):
                yield at(source, node, "__all__ is not sorted")


def kind(name: str) -> int:
    if name.isupper() and len(name) > 1:
        return 0
    return 1 if name[0].isupper() else 2


def a_test_says_what_it_proves(source: Source) -> Iterator[str]:
    if not source.within("tests"):
        return
    for node in source.of(ast.FunctionDef, ast.AsyncFunctionDef):
        if node.name.startswith("test_") and not ast.get_docstring(node):
            yield at(source, node, f"{node.name} does not say what it proves: give it a docstring")


def nobody_imports_a_test_file(source: Source) -> Iterator[str]:
    """Shared code lives in helper modules, so that editing one test file cannot break another."""
    if not source.within("tests"):
        return
    for node in source.of(ast.Import, ast.ImportFrom):
        modules = [alias.name for alias in node.names]
        if isinstance(node, ast.ImportFrom):
            parent = node.module or ""
            is_package = (ROOT / parent.replace(".", "/")).is_dir()
            if not is_package:
                modules = [parent]
        if any(module.rpartition(".")[2].startswith("test_") for module in modules):
            yield at(source, node, "imports a test file: move the shared code to a helper module")


def no_test_sleeps(source: Source) -> Iterator[str]:
    """Only a test of real processes may let real time pass; others turn a mock clock, or wait for
    the thing itself. Inside a workflow a foreign sleep is refused before it sleeps.
    """
    if not source.within("tests") or turns_the_clock(source):
        return
    definitions = source.of(ast.ClassDef, ast.AsyncFunctionDef)
    workflows = [node for node in definitions if is_workflow(node)]
    for node in source.of(ast.Call):
        if dotted(node.func) not in {"time.sleep", "trio.sleep"}:
            continue
        seconds = node.args[0] if node.args else None
        instant = isinstance(seconds, ast.Constant) and seconds.value == 0
        if not instant and not any(cls.lineno < node.lineno <= cls.end_lineno for cls in workflows):
            yield at(source, node, "a test that sleeps: use a mock clock, or await the event")


def is_workflow(node: ast.ClassDef | ast.AsyncFunctionDef) -> bool:
    decorators = (getattr(item, "func", item) for item in node.decorator_list)
    return any(dotted(item).endswith("workflow") for item in decorators)


def turns_the_clock(source: Source) -> bool:
    """Whether time is virtual here, or that of processes; a helper lives in its tests' time."""
    folder, _, name = source.path.rpartition("/")
    if name.startswith("test_"):
        return CLOCKS.search(source.text) is not None
    while not (tests := [x for x in sources() if x.path.startswith(f"{folder}/test_")]) and folder:
        folder = folder.rpartition("/")[0]
    return any(CLOCKS.search(other.text) for other in tests)


PURE_CALLS = frozenset(
    {"EntryKind", "__subclasses__", "all", "cache_info", "callable", "crc32", "getattr", "hasattr"}
    | {"isinstance", "issubclass", "len", "map", "sorted"}
)
PROTECT_DATA = ("backups", "cluster/group", "placement", "raft", "security", "storage")


def nothing_depends_on_assert(source: Source) -> Iterator[str]:
    """``python -O`` removes it. Where data is at stake, it may only narrow a type."""
    if not source.within("flowactor") or source.within("flowactor/testing/conformance"):
        return
    protects_data = any(source.within(f"flowactor/{folder}") for folder in PROTECT_DATA)
    for node in source.of(ast.Assert):
        parts = list(ast.walk(node.test))
        calls = {ast.unparse(x.func).rpartition(".")[2] for x in parts if isinstance(x, ast.Call)}
        if calls - PURE_CALLS or any(isinstance(x, ast.Await | ast.NamedExpr) for x in parts):
            yield at(source, node, "an assert may have a side effect")
        is_narrowing = re.search(r"\bis (not )?None$|\bisinstance\(", ast.unparse(node.test))
        if protects_data and node.col_offset and not is_narrowing:
            yield at(source, node, "a check that protects data must raise AssertionError itself")


def levels_are_named_and_in_order(source: Source) -> Iterator[str]:
    """A reader can then see what each level has changed."""
    if not source.within("flowactor"):
        return
    for node in source.of(ast.Call):
        if dotted(node.func) == "since" and isinstance(node.args[0], ast.Constant):
            yield at(source, node, "a level without a name: use a constant of flowactor.levels")
    if source.path == "flowactor/levels.py":
        for earlier, later in pairwise(source.of(ast.AnnAssign)):
            if later.value.value < earlier.value.value:
                yield at(source, later, "the levels are out of order")


RULES: tuple[tuple[Rule, str, str, str], ...] = (
    (levels_are_named_and_in_order, "flowactor/a.py", "since(4, 0)", "since(TRACES, 0)"),
    (levels_are_named_and_in_order, "flowactor/levels.py", "A: F = 3\nB: F = 2", "A: F = 2"),
    (nothing_depends_on_assert, "flowactor/a.py", "assert a.pop()", "assert len(a)"),
    (nothing_depends_on_assert, "flowactor/raft/a.py", "if a: assert b", "if a: assert b is None"),
    (
        a_function_fits_a_screen,
        "a.py",
        "def f():\n" + " x = 1\n" * 70,
        "def f():\n" + " x = 1\n" * 69,
    ),
    (
        errors_are_named_where_caught,
        "a.py",
        "try:\n x = 1\nexcept:\n x = 2",
        "try:\n x = 1\nexcept ValueError:\n x = 2",
    ),
    (only_the_command_line_prints, "flowactor/a.py", "print(1)", "pprint(1)"),
    (the_world_enters_by_ports, "flowactor/a.py", "import time", "import timeit"),
    (the_world_enters_by_ports, "flowactor/a.py", "os.urandom(8)", "os.fspath(8)"),
    (the_world_enters_by_ports, "flowactor/a.py", "random.random()", "random.Random(1).random()"),
    (
        the_world_enters_by_ports,
        "flowactor/a.py",
        "from random import choice",
        "from random import Random",
    ),
    (nobody_imports_the_facade, "flowactor/a.py", "import flowactor", "import flowactor.ports"),
    (
        nobody_imports_the_facade,
        "flowactor/a.py",
        "from flowactor import Node",
        "from flowactor import limits",
    ),
    (public_names_are_sorted, "a.py", "__all__ = ['b', 'A']", "__all__ = ['LIMIT', 'Ab', 'a']"),
    (public_names_are_sorted, "a.py", "__all__ = ['a', 'a']", "__all__ = []"),
    (
        a_test_says_what_it_proves,
        "tests/a.py",
        "def test_a():\n x = 1",
        "def test_a():\n 'It is so.'",
    ),
    (nobody_imports_a_test_file, "tests/a.py", "import tests.test_b", "import tests.b"),
    (nobody_imports_a_test_file, "tests/a.py", "from tests import test_b", "from tests import b"),
    (
        nobody_imports_a_test_file,
        "tests/a.py",
        "from tests.test_b import c",
        "from tests.b import test_c",
    ),
    (no_test_sleeps, "tests/raft/a.py", "trio.sleep(0.1)", "trio.sleep(0)"),
    (no_test_sleeps, "tests/raft/a.py", "time.sleep(delay)", "fa.sleep(delay)"),
    (
        no_test_sleeps,
        "tests/raft/a.py",
        "class A:\n x = trio.sleep(1)",
        "@fa.workflow(version=1)\nclass A:\n x = trio.sleep(1)",
    ),
)


@pytest.mark.long
@pytest.mark.parametrize(
    "rule", dict.fromkeys(rule for rule, *_ in RULES), ids=lambda rule: rule.__name__
)
def test_the_tree_keeps_the_rule(rule):
    """No file of the project breaks this rule of the house."""
    assert [violation for source in sources() for violation in rule(source)] == []


@pytest.mark.long
@pytest.mark.parametrize(("rule", "path", "bad", "good"), RULES)
def test_the_rule_can_fail(rule, path, bad, good):
    """The rule finds its sample violation, and lets pass what only resembles it."""
    assert len(list(rule(Source.parse(path, bad)))) == 1
    assert list(rule(Source.parse(path, good))) == []


@pytest.mark.long
@pytest.mark.parametrize("pattern", [UNFINISHED, MACHINE_PATH], ids=["unfinished", "machine_path"])
def test_texts_are_finished_and_at_home_anywhere(pattern):
    """No file speaks of work left undone, or of a place that exists on one machine only."""
    found = [
        f"{path}:{number}: {line.strip()}"
        for path, text in texts()
        if pattern.search(text)
        for number, line in enumerate(text.splitlines(), 1)
        if pattern.search(line)
    ]
    assert found == []


def test_the_text_patterns_can_fail():
    """Both patterns match their samples and leave ordinary prose alone."""
    assert UNFINISHED.search("# TO" + "DO: later")
    assert not UNFINISHED.search("no to-dos")
    assert MACHINE_PATH.search("cd /ho" + "me/me")
    assert not MACHINE_PATH.search("src/workflow/a and docs/homes")


@pytest.mark.long
def test_no_text_cites_a_scenario_id():
    """Tests and comments say what they mean, instead of citing an id that resolves nowhere."""
    found = [f"{path}: {cited}" for path, text in texts() for cited in SCENARIO_ID.findall(text)]
    assert found == []


def test_scenario_ids_are_recognized():
    """The pattern finds each form of id, and leaves ordinary names alone."""
    forms = ("(A-X%d)", "x_of_scenario_b%d(", "Scenario H%d", "def test_f%d_a(", '"""B%d: a run')
    assert [form for form in forms if not SCENARIO_ID.search(form % 12)] == []
    assert not SCENARIO_ID.search('UTF-8, def test_utf8_text(), """I8: a leader, scenario_2')


@pytest.mark.long
def test_cited_invariants_and_principles_are_defined():
    """Each numbered invariant has a row in the simulator's design page, and each numbered principle
    has one in ``architecture.md``.
    """
    table = (ROOT / "docs/internals/packages/simulation.md").read_text()
    principles = (ROOT / "docs/internals/architecture.md").read_text()
    defined = {
        *", ".join(re.findall(r"^\| (I\d[^|]*) \|", table, re.MULTILINE)).split(", "),
        *re.findall(r"^\| (D\d+) ", principles, re.MULTILINE),
    }
    cited = {
        each: path for path, text in texts() for each in re.findall(r"\b(?:I\d+|D\d\d?)\b", text)
    }
    assert {"I8", "D7"} <= cited.keys()
    assert {each: path for each, path in cited.items() if each not in defined} == {}


def test_the_architecture_page_lists_each_package():
    """Each public package has a link to its design page, or to its docstring."""
    page = (ROOT / "docs/internals/architecture.md").read_text()
    listed = re.findall(r"\((?:packages/|\.\./\.\./flowactor/)(\w+)(?:\.md|/__init__\.py)\)", page)
    packages = {path.parent.name for path in (ROOT / "flowactor").glob("[a-z]*/__init__.py")}
    assert packages
    assert packages - {*listed} == set()


def test_the_modules_on_the_path_of_a_step_name_each_other():
    """Each of their docstrings leads to the module that the architecture page lists next."""
    page = (ROOT / "docs/internals/architecture.md").read_text()
    modules = re.findall(r"^\| \d+ \| \[`(\S+)\.py`", page, re.MULTILINE)
    assert len(modules) == 20
    for number, (module, following) in enumerate(pairwise(modules), 1):
        pointer = f"{number} of 20. Next: ``{following.replace('/', '.')}``"
        assert pointer in (ROOT / f"flowactor/{module}.py").read_text()


def test_decisions_are_numbered_without_gaps():
    """No number is skipped or used twice."""
    page = (ROOT / "docs/internals/decisions.md").read_text()
    numbers = sorted(map(int, re.findall(r"^\| (\d+) \|", page, re.MULTILINE)))
    assert numbers == list(range(1, len(numbers) + 1))


def test_the_source_cites_only_pages_that_exist():
    """A docstring that sends its reader to the manual names a file that is there."""
    citing = (text for _, text in texts() if "docs/" in text)
    cited = {page for text in citing for page in re.findall(r"\bdocs/[\w/-]+\.md", text)}
    assert cited
    assert {page for page in cited if not (ROOT / page).exists()} == set()
