"""``export`` with a real node, and ``replay`` without one."""

import json
import os
import re
from pathlib import Path

import pytest

from flowactor.cli.exit_codes import Exit
from flowactor.client.exports import HISTORY_SUFFIX, read_histories
from flowactor.testing.replay import Verdict
from tests.testing.recorded import Waiting, exported
from tests.workflow.driver import Driver

ORDER = '{"item": "tea", "amount": 5}'
UNCHANGED = "tests.testing.recorded:UNCHANGED"
BROKEN = "tests.testing.recorded:BROKEN"


@pytest.fixture
def folder(tmp_path):
    """A history that matches the broken app, and one that does not."""
    signalled, cancelled = Driver(Waiting, "end"), Driver(Waiting, "end", run_id="run-2")
    signalled.signal(Waiting.say, "end")
    signalled.fire()
    cancelled.cancel()
    for name, driver in (("signalled", signalled), ("cancelled", cancelled)):
        (tmp_path / f"{name}{HISTORY_SUFFIX}").write_bytes(exported(driver).to_bytes())
    return tmp_path


@pytest.fixture
def replay(command, fixed_hash_seed):
    return lambda *arguments: command("replay", *map(str, arguments))


# -- replay -------------------------------------------------------------------------------------


def test_agreement_is_code_0(replay, folder):
    """A row for each history, and a summary."""
    result = replay(folder, "--app", UNCHANGED)
    assert result.exit_code == 0
    assert result.stdout.splitlines() == [
        "ID       TYPE        STATUS     ACTIVATIONS  REPLAY",
        "order-1  Waiting v1  open       2            ok",
        "order-1  Waiting v1  completed  3            ok",
        "",
        "2 of 2 histories agree with the code",
    ]


def test_a_mismatch_is_code_1_and_shows_both_sides(replay, folder):
    """All results are in one table, followed by both sides of each mismatch with their lines."""
    result = replay(*folder.iterdir(), "--app", BROKEN)
    assert result.exit_code == 1
    assert re.search(r"completed +3 +ok\n", result.stdout)
    assert re.search(r"open +2 +mismatch\n", result.stdout)
    assert "recorded: step refund with arguments [0] at tests/testing/rec" in result.stdout
    assert "this code: end cancelled (enough) at tests/testing/rec" in result.stdout
    assert result.stdout.splitlines()[-1] == "1 of 2 histories agree with the code; 1 mismatch"


def test_json_of_replay_is_documented(replay, folder):
    """One object with a result for each history. All fields are documented."""
    (folder / "notes").write_text("no history")
    result = replay(folder, folder / "notes", "--app", BROKEN, "--json")
    assert result.exit_code == 1
    shown = json.loads(result.stdout)
    assert (shown["agrees"], shown["histories"], shown["failed"]) == (False, 3, 2)
    cancelled, signalled, notes = shown["results"]
    assert (cancelled["replay"], cancelled["position"]) == ("mismatch", 1)
    assert cancelled["recorded"].startswith("step refund")
    assert cancelled["produced"].startswith("end cancelled")
    assert (signalled["replay"], signalled["id"], signalled["version"]) == ("ok", "order-1", 1)
    assert (notes["replay"], notes["id"]) == ("unreadable", None)
    reference = (Path(__file__).parents[2] / "docs/reference/output.md").read_text()
    section = reference.partition("### Replay")[2].partition("\n### ")[0]
    words = [*shown, *(verdict.value for verdict in Verdict)]
    assert [word for word in words if f"`{word}`" not in section] == []


def test_each_path_that_holds_no_history_is_named(replay, folder, tmp_path_factory):
    """A file of another kind and an empty folder are reported in the table, next to the readable
    ones.
    """
    empty = tmp_path_factory.mktemp("empty")
    result = replay(folder, __file__, empty, "--app", UNCHANGED)
    assert result.exit_code == 1
    assert f"{__file__}: unreadable: this is not an exported history" in result.stdout
    assert f"{empty}: unreadable: no file in this folder" in result.stdout
    assert "2 of 4 histories agree" in result.stdout


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        (("--app", UNCHANGED), Exit.USAGE, "FILE..."),
        (("nowhere.history.jsonl", "--app", UNCHANGED), Exit.USAGE, "does not exist"),
        ((".",), Exit.USAGE, "--app"),
        ((".", "--app", "no_such_module_here:app"), Exit.REFUSED, "no module"),
    ],
)
def test_replay_reports_invalid_arguments(replay, arguments, code, text):
    """A missing path or an invalid app is reported before anything is read."""
    result = replay(*arguments)
    assert result.exit_code == code
    assert text in result.stderr


def test_a_file_that_may_not_be_read_is_one_line(replay, folder, monkeypatch):
    """The operating system's reason for an unreadable file is reported as one of flowactor's
    errors.
    """

    def refuse(path: Path, *_: object) -> None:
        raise PermissionError(13, "Permission denied", str(path))

    monkeypatch.setattr(Path, "open", refuse)
    result = replay(folder, "--app", UNCHANGED)
    assert result.exit_code == Exit.REFUSED
    assert re.search(r"error: ConfigurationError: .*jsonl cannot be read: Perm", result.stderr)


def test_replay_has_the_hash_seed_of_nodes(command, folder, monkeypatch):
    """``replay`` restarts itself with the hash seed of nodes; otherwise iteration over sets could
    differ.
    """
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    calls = []

    def replace_process(*call: object) -> None:
        calls.append(call)
        raise SystemExit(0)

    monkeypatch.setattr(os, "execve", replace_process)
    command("replay", str(folder), "--app", UNCHANGED)
    assert calls[0][2]["PYTHONHASHSEED"] == "0"


# -- export -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ((), "workflow IDs of the runs, or --all"),
        (("order-1", "--all"), "workflow IDs of the runs, or --all"),
        (("order-1", "--status", "running"), "--status and --type need --all"),
        (("order-1", "--type", "Order"), "--status and --type need --all"),
        (("order-1", "order-2", "--run", "r"), "--run RUN_ID needs exactly one ID"),
        (("--all", "--run", "r"), "--run RUN_ID needs exactly one ID"),
        (("--all", "-o", "file", "--folder", "folder"), "use either -o"),
    ],
)
def test_invalid_combinations_of_export_options(command, arguments, text):
    """Usage errors are reported before connecting to a node."""
    result = command("export", *arguments)
    assert result.exit_code == Exit.USAGE
    assert text in result.stderr


@pytest.fixture(scope="module")
def node(start_node):
    return start_node("--bootstrap", "--data", "exported")


@pytest.fixture
def run(node, make_commands):
    """Commands against a node with three runs, one of which is waiting."""
    commands = make_commands(node.address)
    for name, waits in (("a/1", "false"), ("b", "false"), ("open", "true")):
        commands.json("start", "ProcessOrder", f"[{ORDER}, {waits}]", "--id", name)
    for name in ("a/1", "b"):
        commands.json("result", name)
    return commands


@pytest.mark.long
@pytest.mark.processes
def test_export_and_replay(run, node, app_folder, tmp_path, monkeypatch, fixed_hash_seed):
    """An exported history replays with the app of the node. Both output forms have the same
    contents.
    """
    folder, file = tmp_path / "new/folder", tmp_path / "all"
    assert run("export", "--all", "--folder", str(folder)).stdout == f"3 histories in {folder}\n"
    written = run.json("export", "--all", "-o", str(file))
    assert written == {"histories": 3, "files": [str(file)]}
    assert len(list(folder.iterdir())) == 3
    assert sorted(path.read_bytes() for path in folder.iterdir()) == sorted(
        history.to_bytes() for history in read_histories(file.read_bytes().splitlines())
    )
    monkeypatch.chdir(app_folder)
    monkeypatch.setattr("sys.path", [*__import__("sys").path])
    replayed = run("replay", str(folder), str(file), "--app", "cli_app:app")
    assert replayed.exit_code == 0, replayed.output
    assert replayed.stdout.endswith("6 of 6 histories agree with the code\n")


@pytest.mark.long
@pytest.mark.processes
def test_export_to_stdout(run):
    """Without a file, the histories are written to stdout in the given order."""
    result = run("export", "b", "a/1")
    found = list(read_histories(result.stdout_bytes.splitlines()))
    assert [history.info.workflow_id for history in found] == ["b", "a/1"]
    run_id = found[0].run_id
    assert run("export", "b", "--run", run_id, "--json").stdout_bytes == found[0].to_bytes()


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize(
    ("options", "ids"),
    [
        (("--status", "running"), {"open"}),
        (("--status", "completed"), {"a/1", "b"}),
        (("--status", "failed"), set()),
        (("--type", "ProcessOrder"), {"a/1", "b", "open"}),
        (("--type", "Another"), set()),
    ],
)
def test_export_chooses_among_all(run, options, ids):
    """``--status`` and ``--type`` filter the runs, as in ``list``."""
    result = run("export", "--all", *options)
    found = read_histories(result.stdout_bytes.splitlines())
    assert {history.info.workflow_id for history in found} == ids


@pytest.mark.long
@pytest.mark.processes
def test_all_runs_are_more_than_a_page(run, monkeypatch):
    """With several pages, each run is still exported once."""
    monkeypatch.setattr("flowactor.client.selection._PAGE_RUNS", 1)
    found = list(read_histories(run("export", "--all").stdout_bytes.splitlines()))
    assert sorted(history.info.workflow_id for history in found) == ["a/1", "b", "open"]


@pytest.mark.long
@pytest.mark.processes
def test_export_reports_errors(run, tmp_path):
    """An unknown run or an invalid path gives one line and code 4, and an earlier file is not
    changed.
    """
    earlier = tmp_path / "earlier"
    earlier.write_text("as it was")
    assert run.json("export", "b", "nobody", "-o", str(earlier), code=4)["error"] == "NotFound"
    assert earlier.read_text() == "as it was"
    refused = run.json("export", "b", "-o", str(earlier / "below"), code=4)
    assert "below cannot be written: " in refused["message"]
    assert [path.name for path in tmp_path.iterdir()] == ["earlier"]
