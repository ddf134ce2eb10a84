"""Programs and scripts that were written for a release still work.

``surface/VERSION/`` has what each release offered, and ``programs/`` has programs for the first
one. Neither is ever edited: fix the code if a test fails here. ``README.md`` says how both were
made.
"""

import hashlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import flowactor as fa
from flowactor.cli import main
from flowactor.testing import Ledger, World
from flowactor.web import bind_dashboard
from tests.cluster.wires import Wires
from tests.released.releases import RELEASES, versions_from
from tests.released.surface import (
    command_line,
    compare,
    describe,
    http_api,
    plugin,
    session,
    stored,
    web,
)

pytestmark = pytest.mark.processes

HERE = Path(__file__).parent
FIRST = "0.1.0"
PROGRAMS = session.PROGRAMS
MODULES = {"desk", "shop"}
"""Imported by others."""
WARM_BY_DEFAULT = (
    "breaks programs: flowactor.workflow has another default for 'standby': 'warm', and it was"
    " 'hot'"
)
"""An intended difference (decision 28). Runs have the same histories and results."""
DRAIN_BY_DEFAULT = "`flowactor node --drain`: default was 0.0 and is 7.0"
"""An intended difference. Repeating jobs at every orderly stop was a wrong result."""
RUN_QUERY = "breaks programs: flowactor.RunHandle.query "
"""The released method did nothing but raise ``WorkflowMisuse``. Older runs still get that error."""
BLOB_ENCODING = "breaks programs: flowactor.Blobs.open_sync has another default for 'encoding'"
"""An intended difference. A byte-order mark became part of the first value of an uploaded file."""
PROBLEM_KINDS = "breaks programs: flowactor.Problem.kind "
"""It gains a value for each new kind of problem."""
PLAIN = [
    pytest.param(name, marks=[pytest.mark.long] * (name == "machine"))
    for name in sorted(path.name.removesuffix(".py.txt") for path in PROGRAMS.glob("*.py.txt"))
    if name not in MODULES and not name.startswith("test_")
]


def released(release, name):
    return json.loads((HERE / f"surface/{release}/{name}.json").read_text())


def assert_works(breaks):
    found = list(breaks)
    assert not found, "\n".join(["this would break for users of the release:", *found])


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """Where the frozen programs can run, in this process and in others."""
    session.unpack(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(os.environ, "PYTHONHASHSEED", "0")
    yield tmp_path
    for name in {path.stem for path in tmp_path.glob("*.py")}:
        sys.modules.pop(name, None)


@pytest.fixture(scope="module")
def plugin_surface():
    return plugin.describe()


# -- names, signatures, options -------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES)
def test_python_names_and_signatures(release, plugin_surface):
    """Each public name is there and can be called as before; so can all that it returns."""
    old = released(release, "python")
    new = describe.describe(old["modules"])
    new["modules"]["pytest"] = plugin_surface
    intended = (RUN_QUERY, BLOB_ENCODING)
    found = [each for each in compare.breaks(old, new) if not each.startswith(intended)]
    for each in [each for each in found if each.startswith(PROBLEM_KINDS)]:
        before, after = (set(re.findall(r"'\w+'", part)) for part in each.split(" and gives "))
        if before <= after:
            found.remove(each)
    if release == FIRST:
        found.remove(WARM_BY_DEFAULT)
    assert_works(found)


@pytest.mark.parametrize("release", RELEASES)
def test_command_lines(release):
    """Each command takes the arguments, options and variables that it took, with their defaults."""
    old = released(release, "command_line")
    found = command_line.breaks(old, command_line.describe(main))
    assert_works(each for each in found if not each.endswith(DRAIN_BY_DEFAULT))


@pytest.mark.parametrize("release", versions_from("0.2.0"))
def test_routes_and_metrics(release):
    """Each route still exists for the same role, and each metric keeps its kind and its labels."""
    assert_works(web.breaks(released(release, "web"), web.describe()))


@pytest.mark.parametrize("release", versions_from("0.3.0"))
def test_worker_protocol(release):
    """Workers in other languages read and write each message by its tag and its field positions."""
    assert_works(stored.message_breaks(released(release, "worker_protocol")))


def test_bind_dashboard_takes_both_released_forms(tmp_path):
    """The third release added the leading argument ``app``."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", web="127.0.0.1:0")
    with ExitStack() as closing:
        named = {"config": config, "observe": print, "closing": closing}
        for first in ({}, {"app": fa.App([])}):
            assert callable(bind_dashboard(*first.values(), *named.values()))
            assert callable(bind_dashboard(*first.values(), **named))
            assert callable(bind_dashboard(**first, **named))


async def test_mounts_refuse_their_released_forms():
    """An intended break, which the signatures do not show: such a mount was open to everybody."""
    async with fa.connect("memory:1", lazy=True, transport=Wires().transport("memory:2")) as client:
        with pytest.raises(fa.ConfigurationError, match="allow="):
            fa.web.asgi(client)
        with pytest.raises(fa.ConfigurationError, match="allow="):
            fa.web.api(client, fa.App([]))


# -- what commands print --------------------------------------------------------------------------


def recorded(part, releases=RELEASES, name="outputs"):
    """For each command of a part of the session, what each of the releases printed."""
    return list(zip(*(released(each, name)[part] for each in releases), strict=True))


def differences(olds, new):
    return [each for old in olds for each in session.breaks(old, new)]


def broken(records, address=""):
    """Run the commands of these records in order. Returns what has become worse."""
    found = []
    for olds in records:
        (command,) = {old["command"] for old in olds}
        is_timed = address and command.startswith(session.BUSY + session.READING)
        for _ in range(50 if is_timed else 1):
            if not (worse := differences(olds, session.play(command, address))):
                break
            time.sleep(0.1)
        found += worse
    return found


def interrupted(*arguments):
    """Ctrl-C as soon as a command has printed something; returns its exit code."""
    command = [sys.executable, "-m", "flowactor", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        assert process.stdout.readline()
        process.send_signal(signal.SIGINT)
    return process.returncode


@pytest.mark.long
def test_outputs_and_exit_codes_of_a_cluster(folder):
    """Commands about runs, nodes and groups end with the same codes, and their JSON has all that it
    had; a node says as before that it is ready.
    """
    *records, node = recorded("cluster")
    with session.two_nodes(folder) as (first, _):
        assert_works(broken(records, first.address))
        assert interrupted("events", "--connect", first.address) == 130
        assert_works(differences(node, session.end_of(first)))


@pytest.mark.long
def test_outputs_of_queues_schedules_repairs_and_probes(folder):
    """So do the commands that the second release added, and the probes of a node."""
    *records, health, ready, end = recorded("office", versions_from("0.2.0"))
    with session.office_node(folder) as node:
        assert_works(broken(records, node.address))
        now = [*web.probes(node), session.end_of(node)]
        for olds, new in zip((health, ready, end), now, strict=True):
            assert_works(differences(olds, new))


@pytest.mark.long
def test_outputs_of_operations_and_the_http_api(folder):
    """So do the commands that later releases added. The HTTP API takes the same
    requests, and answers with the same statuses and at least the same JSON.
    """
    with session.office_node(folder, "--api") as node:
        assert_works(broken(recorded("operations", versions_from("0.3.0")), node.address))
        for release in versions_from("0.3.0"):
            old = released(release, "http_api")["operations"]
            assert_works(http_api.operation_breaks(old, http_api.operations(node)))
        assert_works(
            http_api.broken(recorded("requests", versions_from("0.3.0"), "http_api"), node)
        )
        session.report_an_outbox(node)
        assert_works(broken(recorded("repairs", versions_from("0.4.0")), node.address))
        assert_works(http_api.broken(recorded("keyed", versions_from("0.4.0"), "http_api"), node))
        assert_works(broken(recorded("limits", versions_from("0.5.0")), node.address))
        assert_works(broken(recorded("decisions", versions_from("0.6.0")), node.address))


@pytest.mark.long
def test_outputs_and_exit_codes_without_a_cluster(folder):
    """So do the simulator, and a node that cannot start."""
    assert_works(broken(recorded("alone")))


@pytest.mark.long
def test_output_of_the_demo(folder):
    """So does the demo."""
    assert_works(broken(recorded("demo")))


# -- programs -------------------------------------------------------------------------------------


def test_programs_are_as_they_were():
    """Nobody edited a frozen program, or a history: what breaks there breaks for users."""
    digests = dict(
        reversed(line.split("  ")) for line in (HERE / "programs.sha256").read_text().splitlines()
    )
    for name, digest in digests.items():
        assert hashlib.sha256((HERE / name).read_bytes()).hexdigest() == digest, name
    files = {path.relative_to(HERE).as_posix() for path in PROGRAMS.rglob("*.*")}
    assert files == digests.keys()


def execute(*command):
    ended = subprocess.run(
        [sys.executable, *command], check=False, capture_output=True, text=True, timeout=100
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.mark.long
@pytest.mark.parametrize("name", PLAIN)
def test_programs_run(name, folder):
    """Programs of users, and scripts that ``simulate`` printed, run and print what they did."""
    expected = PROGRAMS / f"{name}.out.txt"
    assert execute(f"{name}.py") == (expected.read_text() if expected.exists() else "")


@pytest.mark.long
@pytest.mark.parametrize(
    "name", ["test_histories", "test_orders", pytest.param("test_shop", marks=pytest.mark.long)]
)
def test_tests_run(name, folder):
    """Tests of users pass: fixtures, the marker and its options, strategies, replayed histories."""
    door = ("-p", "no:flowactor", "-p", "flowactor.testing.pytest_entry", "-p", "no:cacheprovider")
    shown = execute("-m", "pytest", *door, "-q", "--simulated-seed", "1", f"{name}.py")
    assert re.search(r"^\d+ passed", shown, re.MULTILINE)


@pytest.mark.parametrize("parameter", ["told", "on_effect"])
def test_ledgers_take_their_callback_under_both_released_names(parameter):
    """Version 0.8.0 renamed the parameter."""
    callback = {parameter: print}
    assert Ledger("bank", **callback)._on_effect is print
    assert World(**callback).ledger("bank")._on_effect is print
