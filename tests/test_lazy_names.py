"""What each kind of process imports, and that names work as if they had been imported at once."""

import gc
import json
import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from unittest import mock

import pytest

import flowactor as fa
from flowactor._support import lazy_names

ROOT = Path(fa.__file__).parent
LAZY_PACKAGES = sorted(
    ".".join(path.parent.relative_to(ROOT.parent).parts)
    for path in ROOT.rglob("__init__.py")
    if "import_on_first_use(" in path.read_text()
)
ENGINE = (
    "flowactor.raft.core",
    "flowactor.storage",
    "flowactor.node",
    "flowactor.steps",
    "flowactor.machine.machine",
    "flowactor.cluster.group",
    "flowactor.cluster.service",
    "apsw",
)
DEFINITIONS = """
import flowactor as fa

emails = fa.Queue("emails", concurrency=4)
client = fa.sync.connect("127.0.0.1:7400")

@fa.step(retry=fa.RetryPolicy(maximum_attempts=3))
def charge(order: str) -> int:
    return len(order)

@fa.workflow
async def checkout(order: str) -> int:
    await fa.sleep(0)
    return await charge(order)

app = fa.App([checkout], queues=[emails])
"""
COMMAND = """
from flowactor.cli import main
try:
    main()
except SystemExit as end:
    assert not end.code
"""


def modules_after(program, *arguments):
    """Run a program in a new process, and return the names of the modules that it has imported."""
    program = f"import sys\n{program}\nimport json; print(json.dumps(list(sys.modules)))"
    done = subprocess.run(
        [sys.executable, "-c", program, *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout.splitlines()[-1])


def within(modules, *packages):
    return sorted(
        name for name in modules if any(f"{name}.".startswith(f"{each}.") for each in packages)
    )


@pytest.mark.parametrize("package", LAZY_PACKAGES)
def test_a_lazy_package_has_all_its_names(package):
    """Each name can be used and is listed by ``dir``, and no submodule hides one."""
    module = import_module(package)
    assert set(module.__all__) <= set(dir(module))
    for name in module.__all__:
        is_module = type(getattr(module, name)) is type(module)
        assert is_module == (package == "flowactor" and name in {"flows", "sync", "web"}), name
    with pytest.raises(AttributeError, match=f"module '{package}' has no attribute 'nope'"):
        _ = module.nope


def test_a_package_that_pytest_has_rewritten_has_only_its_own_names(tmp_path, monkeypatch):
    """Pytest adds imports to every module of a plugin's distribution, unless it is editable."""
    package = tmp_path / "rewritten"
    package.mkdir()
    (package / "part.py").write_text("ANSWER = 42\n")
    (package / "__init__.py").write_text(
        "from typing import TYPE_CHECKING\n"
        "from flowactor._support.lazy_names import import_on_first_use\n"
        "if TYPE_CHECKING:\n"
        "    from rewritten.part import ANSWER\n"
        "else:\n"
        "    import_on_first_use()\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(lazy_names, "_PACKAGES", [])
    pytest.register_assert_rewrite("rewritten")
    try:
        module = import_module("rewritten")
        assert "@pytest_ar" in vars(module)
        lazy_names.import_everything.__wrapped__()
        assert vars(module)["ANSWER"] == 42
    finally:
        for name in ("rewritten", "rewritten.part"):
            sys.modules.pop(name, None)


@pytest.mark.long
def test_help_imports_no_command():
    """``flowactor --help`` needs only click."""
    modules = modules_after(COMMAND, "--help")
    assert within(modules, "flowactor", "attrs", "trio", "rich") == [
        "flowactor",
        "flowactor._support",
        "flowactor._support.lazy_names",
        "flowactor._support.startup",
        "flowactor.cli",
        "flowactor.cli.main",
        "flowactor.cli.summaries",
        "flowactor.workflow",
    ]


@pytest.mark.long
@pytest.mark.long
@pytest.mark.parametrize("command", ["check", "node", "replay", "simulate"])
def test_a_command_restarts_before_it_imports_the_engine(command, monkeypatch):
    """The restart that fixes the hash seed repeats every import that came before it."""
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    restart = "import os\nos.execve = lambda *_: sys.modules.update(restarted=sys) or sys.exit()\n"
    modules = modules_after(restart + COMMAND, command)
    assert within(modules, "restarted", "trio", "attrs") == ["restarted"]


def test_definitions_import_neither_the_engine_nor_the_client():
    """A module with workflows, steps, a queue, an app and a client does not even import Trio."""
    modules = modules_after(DEFINITIONS)
    unneeded = ("flowactor.cluster", "flowactor.client.client", "flowactor.machine.live_state")
    assert within(modules, *ENGINE, *unneeded, "flowactor.raft", "trio", "asyncio") == []


@pytest.mark.long
def test_list_imports_the_client_but_not_the_engine(tmp_path):
    """A client command works without Raft, storage and the request handlers."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([]), config) as node:
        modules = modules_after(COMMAND, "list", "--connect", node.address)
    rules = (
        "flowactor.machine.live_state",
        "flowactor.machine.notices",
        "flowactor.placement.state",
        "flowactor.raft.messages",
    )
    unneeded = ("flowactor.observability.events", "flowactor.library", "rich")
    assert within(modules, *ENGINE, *rules, *unneeded) == []


@pytest.mark.long
def test_a_client_can_use_queues_and_schedules_without_the_engine(tmp_path):
    """Their actors are built in, and nothing else in the client's process has imported them."""
    program = """
import flowactor as fa

client = fa.sync.connect(sys.argv[1])
assert client.queues.pause("q") and client.queues.describe("q").paused
assert client.schedules.list() == () and client.status().problems == ()
"""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([], queues=[fa.Queue("q")]), config) as node:
        assert within(modules_after(program, node.address), *ENGINE) == []


@pytest.mark.long
def test_the_pytest_plugin_imports_nothing_of_flowactor():
    """The plugin costs nothing in a test run that simulates nothing."""
    program = "import runpy; runpy.run_path(sys.argv[1])"
    assert within(modules_after(program, ROOT / "testing/pytest_entry.py"), "flowactor") == []


@pytest.mark.long
def test_a_node_imports_everything_before_workflow_code_runs(tmp_path):
    """No name is imported inside a workflow, and queues work although nobody has imported them."""
    modules_after(
        DEFINITIONS
        + """
config = fa.NodeConfig(data=sys.argv[1], listen="127.0.0.1:0", bootstrap=True)
with fa.sync.Node(app, config) as node:
    assert set(fa.__all__) <= set(vars(fa))
    assert node.client.execute(checkout, "abc", queue=emails) == 3
""",
        tmp_path,
    )


@pytest.mark.long
def test_import_everything_leaves_nothing_for_workflow_code_to_import():
    """It loads every module with a record, which a decoder relies on, and everything that the code
    of workflows, values and the state machine imports inside a function.
    """
    needed = set()
    for path in ROOT.rglob("*.py"):
        parts, source = path.relative_to(ROOT.parent).with_suffix("").parts, path.read_text()
        if re.search(r"^@record\(", source, re.MULTILINE):
            needed.add(".".join(parts).removesuffix(".__init__"))
        if parts[1] in {"workflow", "library", "codec", "machine", "flows"}:
            inner = re.findall(r"^ +(?:from (\S+) import |import (\S+)$)", source, re.MULTILINE)
            needed.update(map("".join, inner))
    needed.remove("pydantic.json_schema")  # optional, and only the HTTP API's document needs it
    needed.remove("backports" if sys.version_info >= (3, 14) else "compression")  # alternatives
    needed = {name for name in needed if not name.startswith("cryptography.")}  # when a key is read
    program = "from flowactor._support.lazy_names import import_everything; import_everything()"
    assert needed - set(modules_after(program)) == set()


@pytest.mark.long
def test_threads_can_use_names_for_the_first_time_at_once():
    """No thread gets an import error, and ``fa.workflow`` is the decorator in any order."""
    modules_after("""
from concurrent.futures import ThreadPoolExecutor
import flowactor.workflow.clock
import flowactor as fa

sys.setswitchinterval(1e-5)
client = fa.sync.connect("127.0.0.1:7400")
uses = [lambda: client.cluster] * 4 + [lambda n=n: getattr(fa, n) for n in fa.__all__]
with ThreadPoolExecutor(len(uses)) as pool:
    found = list(pool.map(lambda use: use(), uses))
assert all(each is client.cluster for each in found[:4])
from flowactor import *
assert callable(workflow) and workflow is fa.workflow and fa.errors.NotFound is NotFound
""")


@pytest.mark.long
@pytest.mark.parametrize(
    "program",
    [
        (
            "from flowactor.codec import records\n"
            "assert type(records.from_plain((762, 'a', 1, b''))).__name__ == 'Declaration'"
        ),
        (
            "from flowactor.codec.payloads.types import find_imported\n"
            "assert find_imported('flowactor.workflow.starting.queues.QueueView')"
        ),
        (
            "from flowactor.machine.rows.schema import all_tables\n"
            "tables = all_tables()\n"
            "from flowactor._support.lazy_names import import_everything\n"
            "import_everything()  # fails if it declares another table"
        ),
    ],
    ids=["record", "class of a value", "table"],
)
def test_registries_are_complete_when_they_are_read(program):
    """A record, class or table is found even if nothing has imported its module yet."""
    modules_after(program)


def test_an_unused_client_is_a_client():
    """What ``fa.sync.connect`` returns behaves like a ``Connection``, however it is first used."""
    unused = [fa.sync.connect("127.0.0.1:7400") for _ in range(5)]
    assert isinstance(unused[0], fa.sync.Client)
    assert "execute" in dir(unused[1])
    assert "Connection object" in repr(unused[2])
    unused[3].note = "mine"
    assert unused[3].note == "mine"
    with unused[4] as entered:
        assert entered is unused[4]
    with pytest.raises(fa.CallerError, match="closed"):
        entered.execute("anything")
    assert all(isinstance(each, fa.sync.Connection) for each in unused)


def test_a_client_survives_garbage_collection():
    """Python 3.13.5 clears a ``__dict__`` that two objects share if one of them is garbage."""
    client = fa.sync.connect("127.0.0.1:7400")
    cluster = client.cluster
    gc.collect()
    assert client.cluster is cluster
    assert type(client) is type(fa.sync.connect("127.0.0.1:7400"))


def test_a_client_can_be_patched():
    """Tests of applications replace its methods and attributes, and restore them afterwards."""
    client = fa.sync.connect("127.0.0.1:7400")
    for name in ("execute", "cluster"):
        before = getattr(client, name)
        with mock.patch.object(client, name, "patched"):
            assert getattr(client, name) == "patched"
        assert getattr(client, name) == before


@pytest.mark.parametrize("setting", ["gc.set_threshold(5000, 7, 9)", "gc.disable()", "gc.freeze()"])
def test_imports_leave_the_settings_of_the_garbage_collector_alone(setting):
    """No collection interrupts them."""
    program = f"""if True:
        import gc, flowactor as fa
        settings = lambda: (gc.get_threshold(), gc.isenabled(), gc.get_freeze_count() > 1000)
        {setting}
        before, phases = settings(), []
        gc.callbacks.append(lambda phase, _: phases.append(phase))
        fa.run
        assert settings() == before and phases.count("start") < 10, (settings(), len(phases))
    """
    subprocess.run([sys.executable, "-c", program], timeout=120, check=True)
