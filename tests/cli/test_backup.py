"""``flowactor backup``, and every command of the page about backups."""

import json
import os
import pty
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import trio
from attrs import evolve
from trio.testing import MockClock

import flowactor as fa
from flowactor.backups.catalog import find_backup
from flowactor.backups.manifest import backup_name, encode_manifest
from flowactor.backups.temporary_copies import temporary_copy
from flowactor.stores import MemoryStore, open_store
from tests.cluster.harness import cluster
from tests.docs.blocks import DOCS, files_of
from tests.processes.addresses import free_addresses
from tests.processes.nodes import NodeProcess
from tests.stores.s3 import s3, s3_server  # noqa: F401

PAGE = DOCS / "operating" / "backups.md"


@pytest.fixture(scope="module")
def two_backups(tmp_path_factory):
    async def make():
        async with cluster(tmp_path_factory.mktemp("old"), fa.App([]), 1) as c:
            for _ in range(2):
                await c.client(1).backup(store)
                await trio.sleep(1)

    store = MemoryStore()
    trio.run(make, clock=MockClock(autojump_threshold=0))
    return store


@pytest.fixture
def names(two_backups, tmp_path, monkeypatch):
    """The names of the backups in the directory `store`, oldest first."""
    monkeypatch.chdir(tmp_path)
    for found in two_backups.list():
        open_store("store").put(found.key, two_backups.get(found.key))
    return sorted(path.name for path in (tmp_path / "store").iterdir())


def test_list_verify_and_restore_print_json(command, names, tmp_path):
    """The newest backup is the default, and a name selects another."""
    listed = command.json("backup", "list", "store")["backups"]
    assert [each["name"] for each in listed] == names
    content = {"runs": {}, "actors": 0, "others": []}
    assert command.json("backup", "verify", "store") == listed[1] | content
    (tmp_path / "new" / "lost+found").mkdir(parents=True)
    restored = command.json("backup", "restore", "store", names[0], "--data", "new")
    assert (restored["backup"], restored["node"]) == (listed[0], 2)
    again = command.json("backup", "restore", "store", "--data", "new", code=4)
    assert "is not empty" in again["message"]


@pytest.mark.long
def test_backups_of_another_cluster_do_not_hide_ours(command, names, tmp_path):
    """Restore asks for a name, and verify checks the newest backup of each cluster."""
    store = open_store("store")
    ours = find_backup(store)
    time_ns = ours.time_ns + 10**9
    theirs = evolve(ours, name=backup_name("test", time_ns, "ab"), cluster="test", time_ns=time_ns)
    shutil.copytree(tmp_path / "store" / ours.name, tmp_path / "store" / theirs.name)
    store.put(f"{theirs.name}/manifest.json", encode_manifest(theirs))
    said = command.json("backup", "restore", "store", "--data", "new", code=4)["message"]
    assert [name in said for name in (*names, theirs.name)] == [False, True, True]
    assert not (tmp_path / "new").exists()
    command.json("backup", "restore", "store", ours.name, "--data", "new")
    verified = command.json("backup", "verify", "store")
    assert [each["name"] for each in (*verified["others"], verified)] == [ours.name, theirs.name]
    for file in ("group-1/state-000000", "manifest.json"):
        store.put(f"{ours.name}/{file}", b"")
        assert f"{file} is damaged" in command.json("backup", "verify", "store", code=1)["message"]


@pytest.mark.parametrize("file", ["manifest.json", "group-1/state-000000"])
def test_damage_fails_verify_and_restore(command, names, tmp_path, file):
    """The older backup is intact, but is used only if it is named."""
    (tmp_path / "store" / names[1] / file).write_bytes(b"{}")
    assert f"{file} is damaged" in command.json("backup", "verify", "store", code=1)["message"]
    command.json("backup", "restore", "store", "--data", "new", code=5)
    command.json("backup", "restore", "store", names[0], "--data", "new")


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        ("verify nowhere", 4, "no complete backup"),
        ("restore store other --data new", 4, "no backup of this name"),
        ("restore store --data store", 4, "is not empty"),
        ("restore store --data new --listen 0.0.0.0:1", 4, "0.0.0.0"),
        ("create store --keep 0", 2, "--keep"),
        ("list ftp://me:hunter2@host", 2, "must begin with s3://"),
    ],
    ids=lambda value: str(value)[:24],
)
def test_a_mistake_changes_nothing(command, names, tmp_path, arguments, code, message):
    """The message says what is wrong, and no file is created."""
    before = set(tmp_path.rglob("*"))
    said = command.json("backup", *arguments.split(), code=code)["message"]
    assert message in said
    assert "hunter2" not in said
    assert set(tmp_path.rglob("*")) == before


@pytest.mark.long
def test_a_terminal_shows_a_progress_bar(names):
    """The bar goes to stderr, and stdout has only the result."""
    ours, theirs = pty.openpty()
    arguments = [sys.executable, "-m", "flowactor", "backup", "verify", "store"]
    environment = os.environ | {"TERM": "xterm", "COLUMNS": "100"}
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, stderr=theirs, env=environment) as run:
        os.close(theirs)
        shown = b""
        with suppress(OSError):  # the terminal is closed
            while more := os.read(ours, 4096):
                shown += more
        os.close(ours)
        assert run.stdout.read().startswith(f"{names[1]} is intact".encode())
    assert re.search(rb"verifying.* ([\d.]+)/\1 kB", re.sub(rb"\x1b\[[\d;]*m", b"", shown))


def commands_in(text):
    """The arguments of each command in the page's code blocks, with the output that follows it."""
    blocks = "".join(re.findall(r"```(?:console|sh)\n(.*?) *```", text, re.DOTALL))
    _, *commands = re.split(r"^ *(?:\$ )?flowactor ", blocks, flags=re.MULTILINE)
    return [each.split("\n", 1) for each in commands]


def shape(text):
    """The lines of some output, without the ids, numbers and paths."""
    text = re.sub(r"\S*[\d/]\S*( [kM]B\)?)?", "#", text)
    return [line.split() for line in text.strip().splitlines()]


@pytest.mark.long
@pytest.mark.processes
def test_the_commands_of_the_page_work(command, starter, s3, tmp_path, monkeypatch):  # noqa: F811
    """They run in order against the page's app, and print what the page shows."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "orders.py").write_text(files_of(PAGE)["orders.py"])
    s3.new_bucket("my-bucket")
    text = PAGE.read_text()
    assert set(re.findall(r"AWS_\w+", text)) == s3.environment.keys()
    written = sorted(set(re.findall(r"127\.0\.0\.1:\d+", text)))
    addresses = free_addresses(len(written))
    text = re.sub(r"127\.0\.0\.1:\d+", lambda found: addresses[written.index(found[0])], text)
    steps = commands_in(text)
    assert len(steps) == 14
    with ExitStack() as stack:

        def start(*options):
            log = tmp_path / f"{options[options.index('--data') + 1]}.log"
            node = NodeProcess(options, log, cwd=tmp_path, starter=starter)
            stack.callback(node.close)
            node.start()
            return node

        old = start("--app", "orders:app", "--data", "old", "--listen", addresses[0], "--bootstrap")
        order = ("start", "process_order", '"tea"', "--id", "order", "--wait")
        command.json(*order, "--connect", addresses[0])
        for line, output in steps:
            name, *words = shlex.split(line)
            if name == "node":
                start(*words)
                continue
            if words[0] == "restore":
                deadline = time.monotonic() + 60
                while len(command.json("backup", "list", "s3://my-bucket/orders")["backups"]) < 2:
                    assert time.monotonic() < deadline, "the triggered backup does not finish"
                    time.sleep(0.1)
                old.kill()
            result = command(name, *words)
            assert result.exit_code == 0, f"{line}: {result.output}"
            if output:
                shown = shape(output.replace(", 2 open", ""))
                assert shape(result.stdout) == shown, line
        assert "shipped tea" in command("result", "order", "--connect", addresses[-1]).stdout


@pytest.mark.long
@pytest.mark.processes
def test_inspect_serves_a_temporary_copy(names, tmp_path):
    """The command answers reads, refuses changes, and deletes its copy when it is stopped."""
    [address] = free_addresses(1)
    words = [sys.executable, "-m", "flowactor", "backup", "inspect", "store", "--listen", address]
    with subprocess.Popen([*words, "--json"], stdout=subprocess.PIPE, text=True) as process:
        try:
            copy = Path(json.loads(process.stdout.readline())["data"])
            with fa.sync.connect(address) as client:
                assert client.list().total == 0
                assert client.status().restores
                with pytest.raises(fa.Refused, match="only shows a backup"):
                    client.variable("x", int).set(1)
            assert copy.exists()
        finally:
            process.terminate()
    assert (process.returncode, copy.exists()) == (0, False)


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("ending", [signal.SIGHUP, signal.SIGKILL], ids=lambda each: each.name)
def test_an_inspection_that_is_cut_off_leaves_no_copy(names, tmp_path, monkeypatch, ending):
    """A dropped session deletes the copy at once. After a kill, the next copy deletes it."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    [address] = free_addresses(1)
    words = [sys.executable, "-m", "flowactor", "backup", "inspect", "store", "--listen", address]
    inherited = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
    with subprocess.Popen([*words, "--json"], stdout=subprocess.PIPE, text=True) as process:
        try:
            signal.signal(signal.SIGHUP, inherited)
            copy = Path(json.loads(process.stdout.readline())["data"])
            with temporary_copy():
                assert list(copy.glob("state-*.db")), "a copy that is in use stays"
        finally:
            process.send_signal(ending)
    assert (process.returncode, copy.exists()) == (-ending, ending == signal.SIGKILL)
    with temporary_copy():
        assert not copy.exists()
    assert not list(tmp_path.glob("flowactor-*"))


STOPPED_WHILE_COPYING = """
import os, signal
from flowactor.cli.main import main
from flowactor.storage import DirectoryDisk

def open_and_stop(disk, name, *, open=DirectoryDisk.open):
    open(disk, name)
    os.write(1, b"stopped\\n")  # a node writes its output in a thread, which the signal may outrun
    signal.raise_signal(signal.SIGTERM)

DirectoryDisk.open = open_and_stop
main()
"""


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("words", ["verify store", "inspect store --listen {}"])
def test_a_signal_during_the_copy_deletes_it(names, tmp_path, words):
    """The part that has been copied so far is not left behind."""
    [address] = free_addresses(1)
    ended = subprocess.run(
        [sys.executable, "-c", STOPPED_WHILE_COPYING, "backup", *words.format(address).split()],
        env={**os.environ, "TMPDIR": str(tmp_path), "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.stdout == "stopped\n", (ended.returncode, ended.stderr)
    assert not list(tmp_path.glob("flowactor-*"))
