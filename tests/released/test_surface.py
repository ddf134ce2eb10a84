"""Programs and scripts that were written for the previous release still work.

``surface/VERSION/`` has what it offered, and ``programs/`` has histories of the first release with
their code. Neither is ever edited: fix the code if a test fails here. ``README.md`` says how both
were made.
"""

import hashlib
import json
import os
import re
import signal
import subprocess
import sys
import tarfile
import time
from pathlib import Path
from typing import get_args

import pytest

import flowactor as fa
from flowactor.cli import main
from flowactor.codec.record_layouts import BY_CLASS
from flowactor.protocol.requests import Body
from tests.cluster.wires import Wires
from tests.released.releases import SUPPORTED, archive_of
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
from tests.released.surface.intended import (
    APP_OF_SCENARIO,
    BLOB_ENCODING,
    DRAIN_BY_DEFAULT,
    LATE_STARTS,
    ONE_RETRY,
    PROBLEM_KINDS,
)

pytestmark = pytest.mark.processes

HERE = Path(__file__).parent
PROGRAMS = session.PROGRAMS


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
@pytest.mark.parametrize("release", SUPPORTED)
def test_python_names_and_signatures(release, plugin_surface):
    """Each public name is there and can be called as before; so can all that it returns."""
    old = released(release, "python")
    new = describe.describe(old["modules"])
    new["modules"]["pytest"] = plugin_surface
    intended = (APP_OF_SCENARIO, BLOB_ENCODING)
    found = [each for each in compare.breaks(old, new) if not each.startswith(intended)]
    found = [each for each in found if not DRAIN_BY_DEFAULT.search(each)]
    found = [each for each in found if not ONE_RETRY.search(each)]
    found = [each for each in found if not LATE_STARTS.search(each)]
    for each in [each for each in found if each.startswith(PROBLEM_KINDS)]:
        before, after = (set(re.findall(r"'\w+'", part)) for part in each.split(" and gives "))
        if before <= after:
            found.remove(each)
    assert_works(found)


@pytest.mark.parametrize("release", SUPPORTED)
def test_command_lines(release):
    """Each command takes the arguments, options and variables that it took, with their defaults."""
    old = released(release, "command_line")
    found = command_line.breaks(old, command_line.describe(main))
    found = (each for each in found if not ONE_RETRY.search(each))
    found = (each for each in found if not LATE_STARTS.search(each))
    assert_works(each for each in found if not DRAIN_BY_DEFAULT.search(each))


@pytest.mark.parametrize("release", SUPPORTED)
def test_routes_and_metrics(release):
    """Each route still exists for the same role, and each metric keeps its kind and its labels."""
    assert_works(web.breaks(released(release, "web"), web.describe()))


@pytest.mark.parametrize("release", SUPPORTED)
def test_worker_protocol(release):
    """Workers in other languages read and write each message by its tag and its field positions."""
    assert_works(stored.message_breaks(released(release, "worker_protocol")))


@pytest.mark.long
@pytest.mark.parametrize("release", SUPPORTED)
def test_a_new_request_declares_its_level(release):
    """Otherwise it would be sent to nodes of this release, which cannot decode it."""
    with tarfile.open(archive_of(release)) as archive:
        files = (archive.extractfile(each) for each in archive if each.name.endswith(".py"))
        source = b"".join(file.read() for file in files).decode()
    known = {int(tag) for tag in re.findall(r"@record\((\d+)", source)}
    new = [cls for cls in get_args(Body) if BY_CLASS[cls].tag not in known]
    assert len(new) < len(get_args(Body)) / 2
    assert [cls.__name__ for cls in new if getattr(cls, "level", 1) == 1] == []


async def test_mounts_refuse_their_released_forms():
    """An intended break, which the signatures do not show: such a mount was open to everybody."""
    async with fa.connect("memory:1", lazy=True, transport=Wires().transport("memory:2")) as client:
        with pytest.raises(fa.ConfigurationError, match="allow="):
            fa.web.asgi(client)
        with pytest.raises(fa.ConfigurationError, match="allow="):
            fa.web.api(client, fa.App([]))


# -- what commands print --------------------------------------------------------------------------


def recorded(part, name="outputs"):
    """For each command of a part of the session, what the releases that have this part printed."""
    sessions = (released(release, name) for release in SUPPORTED)
    return list(zip(*(each[part] for each in sessions if part in each), strict=True))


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
    *records, health, ready, end = recorded("office")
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
        assert_works(broken(recorded("operations"), node.address))
        for release in SUPPORTED:
            old = released(release, "http_api")["operations"]
            assert_works(http_api.operation_breaks(old, http_api.operations(node)))
        assert_works(http_api.broken(recorded("requests", "http_api"), node))
        session.report_an_outbox(node)
        assert_works(broken(recorded("repairs"), node.address))
        assert_works(http_api.broken(recorded("keyed", "http_api"), node))
        assert_works(broken(recorded("limits"), node.address))
        assert_works(broken(recorded("decisions"), node.address))
        assert_works(broken(recorded("schedules"), node.address))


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
def test_the_histories_of_the_first_release_replay(folder):
    """A user's test replays them through the pytest plugin."""
    door = ("-p", "no:flowactor", "-p", "flowactor.testing.pytest_entry", "-p", "no:cacheprovider")
    shown = execute("-m", "pytest", *door, "-q", "--simulated-seed", "1", "test_histories.py")
    assert re.search(r"^\d+ passed", shown, re.MULTILINE)
