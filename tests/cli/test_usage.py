"""Invalid usage is reported in one line, with the right exit code, before anything is done."""

import json
import os
import re
import subprocess
import sys
from contextlib import suppress

import click
import pytest

from flowactor import errors
from flowactor.cli import main
from flowactor.cli.commands.node import load_app
from flowactor.cli.exit_codes import Exit, exit_of
from flowactor.cli.hash_seed import fix_hash_seed
from flowactor.cli.options import only_error
from flowactor.cli.output import Output
from flowactor.cli.run_tables import clock, day_and_time
from flowactor.client.views.json_shapes import time

NODE = ("node", "--listen", "127.0.0.1:0", "--data", "unused", "--app", "cli_app:app")
RESERVED = "RESERVED"
"""Stands for the reserved address of the test."""


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (("start", "T", "{bad"), "is not JSON"),
        (("start", "T", "word"), "needs quotes"),
        (("start", "T", "1", "--version", "-1"), "--version"),
        (("start", "T", "1", "--run-timeout", "0"), "--run-timeout"),
        (("start",), "Missing argument"),
        (("start", "T", "[1"), "Expecting ',' delimiter: line 1 column 3 (char 2)\n"),
        (("result", ""), "'ID': it is empty"),
        (("groups", "move", "1", "--slots", "5-3"), "must be ascending"),
        (("demo", "--keep", __file__), "is a file"),
        (("list", "--status", "happy"), "happy"),
        (("list", "--limit", "0"), "--limit"),
        (("list", "--connect", "nowhere"), "is not a valid address"),
        (("list", "--connect", ""), "no address given"),
        (("signal", "w"), "Missing argument"),
        (("result", "w", "--timeout", "soon"), "--timeout"),
        (("result", "w", "--timeout", "nan"), "nan is not a valid number of seconds"),
        (("node",), "--data"),
        ((*NODE, "--join", RESERVED, "--bootstrap"), "--join"),
        ((*NODE, "--join", RESERVED, "--peers", RESERVED), "--join"),
        ((*NODE, "--peers", "a"), "is not a valid address"),
        (("fly",), "No such command"),
    ],
)
def test_wrong_usage_is_code_2(command, reserved_address, arguments, text):
    """Click's usage errors and flowactor's own have the same form, with code 2."""
    result = command(*[reserved_address if each == RESERVED else each for each in arguments])
    assert result.exit_code == Exit.USAGE
    assert text in result.stderr
    assert result.stdout == ""


def test_stdin_is_read_for_a_dash(command):
    """``-`` reads the JSON from stdin and validates it."""
    result = command("start", "T", "-", stdin="{oops")
    assert result.exit_code == Exit.USAGE
    assert "'{oops' is not JSON" in result.stderr


@pytest.mark.parametrize("as_json", [False, True])
def test_no_node_is_code_3(command, as_json, monkeypatch):
    """Without a node, a client command soon fails with an error on stderr, as text or JSON."""
    monkeypatch.setattr("flowactor.cli.options.CONNECT_SECONDS", 0.1)
    result = command("list", *(["--json"] if as_json else []))
    assert result.exit_code == Exit.UNAVAILABLE
    assert result.stdout == ""
    if as_json:
        described = json.loads(result.stderr)
        assert described["error"] == "Unavailable"
        assert described["retry_is_safe"] is True
        assert described["outcome_unknown"] is False
    else:
        assert re.fullmatch(r"error: Unavailable: .*127\.0\.0\.1:\d+.*\n", result.stderr)


def test_every_command_is_documented():
    """Each command and each option has a help text, from which the reference is generated."""
    context = click.Context(main)
    commands = [main.get_command(context, name) for name in main.list_commands(context)]
    commands += [each for group in commands for each in getattr(group, "commands", {}).values()]
    assert [command.name for command in commands if not command.help] == []
    unexplained = [
        (command.name, parameter.opts[0])
        for command in commands
        for parameter in command.params
        if isinstance(parameter, click.Option) and not parameter.help
    ]
    assert unexplained == []


@pytest.mark.long
def test_a_node_does_not_wait_for_the_simulator():
    """A command does not import modules that only other commands need."""
    program = (
        "import sys; from flowactor.cli import main; main.get_command(None, 'node');"
        "print(sorted({name.split('.')[1] for name in sys.modules if name[:10] == 'flowactor.'}))"
    )
    imported = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    ).stdout
    assert "'node'" in imported
    assert "'simulation'" not in imported
    assert "'testing'" not in imported


def test_exit_codes_are_documented(command):
    """The main help text contains every exit code."""
    helped = command("--help").stdout
    for code in Exit:
        assert re.search(rf"^ +{code.value} ", helped, re.MULTILINE), code


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (errors.WorkflowFailed("x"), Exit.RUN_ENDED_BADLY),
        (errors.NotFound("x"), Exit.REFUSED),
        (errors.ConfigurationError("x"), Exit.REFUSED),
        (errors.Unavailable("x"), Exit.UNAVAILABLE),
        (errors.DeadlineExceeded("x"), Exit.UNAVAILABLE),
        (errors.SessionExpired("x"), Exit.UNAVAILABLE),
        (errors.Refused("x"), Exit.REFUSED),
        (errors.StorageFull("x"), Exit.NODE_FAILED),
        (errors.StorageRefused("x"), Exit.NODE_FAILED),
        (errors.DeterminismViolation("x"), Exit.NODE_FAILED),
    ],
)
def test_exit_codes_of_errors(error, code):
    """The exit code tells whether the run, the caller, the environment or the node must be
    fixed.
    """
    assert exit_of(error) is code


def test_only_our_own_errors_are_shortened():
    """A group that contains an unexpected error is not reduced to a single line."""
    ours = errors.NotFound("x")
    assert only_error(ExceptionGroup("", [ExceptionGroup("", [ours])])) is ours
    assert only_error(ExceptionGroup("", [ours, ZeroDivisionError()])) is None


# -- node --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("cli_app", "MODULE:ATTR"),
        (":app", "MODULE:ATTR"),
        ("no_such_module_here:app", "no module 'no_such_module_here'"),
        ("flowactor.nothing:app", "no module 'flowactor.nothing'"),
        ("cli_broken:app", r"cli_broken\.py:2: ZeroDivisionError: division by zero"),
        ("cli_needy:app", r"cli_needy\.py:1: ModuleNotFoundError: No module named 'unheard_of'"),
        ("cli_script:app", r"cli_script\.py:2 calls fa\.run while .* if __name__ =="),
        ("cli_other:app", "has no 'app'"),
        ("cli_other:number", "of type int, not a flowactor App"),
    ],
)
def test_app_that_cannot_be_loaded(path, text, tmp_path, monkeypatch):
    """Any problem with ``--app`` is reported in one line with module, file and line."""
    (tmp_path / "cli_broken.py").write_text("one = 1\none / 0\n")
    (tmp_path / "cli_needy.py").write_text("import unheard_of\n")
    (tmp_path / "cli_script.py").write_text("import flowactor as fa\nfa.run(print)\n")
    (tmp_path / "cli_other.py").write_text("number = 3\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.path", [*__import__("sys").path])
    with pytest.raises(errors.ConfigurationError, match=text) as caught:
        load_app(path)
    assert "\n" not in str(caught.value)


def test_app_is_found_in_the_current_directory(app_folder, monkeypatch):
    """The module need not be installed."""
    monkeypatch.chdir(app_folder)
    monkeypatch.setattr("sys.path", [*__import__("sys").path])
    assert load_app("cli_app:app").registered == (("Approval", 1), ("ProcessOrder", 1))


@pytest.mark.parametrize(
    ("environment", "restarts"),
    [({}, True), ({"PYTHONHASHSEED": "random"}, True), ({"PYTHONHASHSEED": "0"}, False)],
)
def test_hash_seed_is_fixed_once(environment, restarts):
    """A node restarts itself only if its hash seed is not fixed."""
    calls = []
    fix_hash_seed({"HOME": "/", **environment}, lambda *call: calls.append(call))
    assert len(calls) == restarts
    for _, arguments, fixed in calls:
        assert fixed == {"HOME": "/", "PYTHONHASHSEED": "0"}
        assert len(arguments) >= 1


def test_node_refuses_addresses_that_others_can_reach(
    command, fixed_hash_seed, app_folder, monkeypatch
):
    """Without encryption, a node listens only on loopback addresses, unless ``--insecure`` is
    given.
    """
    monkeypatch.chdir(app_folder)
    arguments = ["--listen", "0.0.0.0:0", "--data", "open", "--app", "cli_app:app", "--bootstrap"]
    result = command("node", *arguments)
    assert result.exit_code == Exit.REFUSED
    assert "--insecure" in result.stderr
    assert result.stderr.count("\n") == 1


@pytest.mark.parametrize("listen", [(), ("--listen", "127.0.0.1:0")])
def test_a_new_directory_needs_a_cluster(command, fixed_hash_seed, app_folder, monkeypatch, listen):
    """The error names the options of which one is missing. The address has a default."""
    monkeypatch.chdir(app_folder)
    result = command("node", *listen, "--data", "fresh", "--app", "cli_app:app")
    assert result.exit_code == Exit.REFUSED
    for option in ("--bootstrap", "--peers", "--join"):
        assert option in result.stderr
    assert result.stderr.count("\n") == 1


@pytest.fixture
def broken_pipe():
    """The writing end of a pipe without a reader."""
    reader, writer = os.pipe()
    os.close(reader)
    stream = open(writer, "w", closefd=False)  # noqa: SIM115  # to close it is an error by then
    yield stream
    with suppress(BrokenPipeError):
        stream.close()
    os.close(writer)


def test_output_that_nobody_reads_ends_a_command(broken_pipe, monkeypatch):
    """A command ends if stdout has no reader."""
    monkeypatch.setattr("sys.stdout", broken_pipe)
    with pytest.raises(BrokenPipeError):
        Output(False).text("a result")


@pytest.mark.long
def test_the_exit_code_needs_no_reader(broken_pipe, app_folder):
    """An error that cannot be printed still determines the exit code."""
    arguments = ["--listen", "nonsense", "--data", "never", "--app", "cli_app:app"]
    ended = subprocess.run(
        [sys.executable, "-m", "flowactor", "node", *arguments],
        env=os.environ | {"PYTHONHASHSEED": "0"},
        cwd=app_folder,
        stderr=broken_pipe,
        check=False,
    )
    assert ended.returncode == Exit.REFUSED


# -- output ------------------------------------------------------------------------------------


def test_tables_are_plain_text_without_a_terminal(capsys):
    """Columns are aligned and nothing is truncated; there are no colours or borders."""
    Output(False).table("runs", ("id", "state"), [("a" * 120, "[red]"), ("b", "ok")])
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "runs"
    assert lines[1].split() == ["ID", "STATE"]
    assert lines[2] == "a" * 120 + "  [red]"
    assert lines[3] == "b" + " " * 121 + "ok"


def test_times_are_utc():
    """JSON has ISO 8601 times, tables a shorter form with the date."""
    assert time(0) is None
    assert time(1_700_000_000_123_000_000) == "2023-11-14T22:13:20.123+00:00"
    assert clock(1_700_000_000_123_000_000) == "2023-11-14 22:13:20.123"
    assert day_and_time(1_700_000_000_999_000_000) == "2023-11-14 22:13:20"
    assert clock(0) == day_and_time(0) == "-"
