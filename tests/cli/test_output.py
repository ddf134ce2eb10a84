"""Output on terminals, in pipes, and where nothing can be written."""

import json
import os
import pty
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest

from flowactor.cli.exit_codes import Exit
from flowactor.cli.output import Output, is_read, to_json
from flowactor.cli.run_tables import print_run
from flowactor.client.views.runs import ended_text
from flowactor.identity import RunId
from flowactor.machine.replies import RunStatus
from flowactor.protocol.requests import Ended
from flowactor.protocol.run_views import RunView
from flowactor.workflow import encode_failure

FLOWACTOR = [sys.executable, "-m", "flowactor"]
RUN_ID = "5e2ddf2c6d4fcb5ae3a3d1d5d6a1c1b7"


def shown_on_terminal(program: str, columns: int) -> str:
    """What a program prints on a terminal of this width."""
    ours, theirs = pty.openpty()
    environment = os.environ | {"COLUMNS": str(columns), "TERM": "xterm"}
    with subprocess.Popen([sys.executable, "-c", program], env=environment, stdout=theirs):
        os.close(theirs)
        printed = b""
        with suppress(OSError):  # the end of a terminal is an error
            while data := os.read(ours, 4096):
                printed += data
    os.close(ours)
    return printed.decode()


def table(*cells: str) -> str:
    """A program that prints a table with one row."""
    columns = tuple(f"c{number}" for number in range(len(cells)))
    return f"from flowactor.cli.output import Output; Output(False).table('', {columns}, [{cells}])"


@pytest.mark.long
def test_a_terminal_gets_borders():
    """Long texts are broken between words."""
    shown = shown_on_terminal(table(RUN_ID, "some words " * 9), columns=80)
    assert "┃" in shown
    assert RUN_ID in shown
    assert shown.count("some") == 9


@pytest.mark.long
def test_a_narrow_terminal_cuts_no_id():
    """An id that does not fit is printed in plain columns, so that it can be copied."""
    shown = shown_on_terminal(table(RUN_ID, RUN_ID), columns=40)
    assert "┃" not in shown
    assert f"{RUN_ID}  {RUN_ID}" in shown


@pytest.mark.parametrize("variable", ["FORCE_COLOR", "TTY_COMPATIBLE", "CLICOLOR_FORCE"])
def test_a_pipe_gets_plain_text(monkeypatch, capsys, variable):
    """No variable makes a pipe a terminal."""
    monkeypatch.setenv(variable, "1")
    Output(False).table("", ("id",), [("a",)])
    Output(True).document({"id": "a"})
    assert capsys.readouterr().out == 'ID\na\n{"id": "a"}\n'


def test_all_lines_of_an_error_are_indented(capsys):
    """Messages such as those of httpx have several lines."""
    failure = encode_failure(ValueError("402\nsee the manual"))
    view = RunView("w", RunId("r"), "Pay", 1, RunStatus.FAILED, *([0] * 5), "")
    print_run(Output(as_json=False), view, failure)
    assert capsys.readouterr().out.splitlines()[2:4] == [
        "          ValueError: 402",
        "          see the manual",
    ]
    shown = ended_text("w", Ended(RunId("r"), RunStatus.FAILED, failure=failure))
    assert shown.splitlines() == ["w failed", "  ValueError: 402", "  see the manual"]


def test_json_is_valid_for_every_number():
    """JSON has no NaN, which other parsers refuse."""

    def refuse(name):
        raise AssertionError(name)

    numbers = {"a": [float("nan"), (float("inf"), 1.5)], "b": -float("inf")}
    read = json.loads(to_json(numbers), parse_constant=refuse)
    assert read == {"a": ["NaN", ["Infinity", 1.5]], "b": "-Infinity"}


@pytest.mark.parametrize("encoding", ["ascii", "latin-1", "utf-8"])
def test_json_is_valid_in_every_encoding(tmp_path, monkeypatch, encoding):
    """What the encoding of stdout lacks is escaped. A file name need not be text."""
    value = {"id": "café €", "data": "caf\udce9"}
    with (tmp_path / "out").open("w+", encoding=encoding) as stdout:
        monkeypatch.setattr("sys.stdout", stdout)
        Output(True).document(value)
        Output(False).text("5 €")
    document, text = (tmp_path / "out").read_bytes().splitlines()
    assert json.loads(document) == value
    assert text.decode(encoding) == ("5 €" if encoding == "utf-8" else "5 \\u20ac")


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_wrong_usage_as_json(command, options):
    """A script that asks for JSON gets JSON, whatever is wrong."""
    result = command("list", "--limit", "many", *options)
    assert result.exit_code == Exit.USAGE
    if options:
        error = json.loads(result.stderr)
        assert error["error"] == "UsageError"
        assert "'--limit': 'many' is not a valid integer" in error["message"]
    else:
        assert result.stderr.startswith("Usage: ")


def python(program: str, **options) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", program], stderr=subprocess.PIPE, text=True, check=False, **options
    )


PRINTING = """
from flowactor.cli import main
import click
from flowactor.cli.exit_codes import Exit
from flowactor.cli.options import call_to_exit
from flowactor.cli.output import Output

@main.command()
def talk():
    def body():
        Output(False).text("some text")
        return Exit.OK
    call_to_exit(body, Output(False))

main.get_command = lambda context, name: talk
main(["talk"])
"""


@pytest.mark.long
@pytest.mark.skipif(not Path("/dev/full").exists(), reason="this system has no /dev/full")
def test_a_full_disk_is_an_error():
    """The command may have had its effect, so the code says that the outcome is unknown."""
    with Path("/dev/full").open("w") as full:
        ended = python(PRINTING, stdout=full)
    assert ended.returncode == Exit.UNAVAILABLE
    assert ended.stderr == (
        "error: Unavailable: cannot write to stdout: No space left on device"
        " (outcome unknown: it may have been applied)\n"
    )
    with Path("/dev/full").open("w") as full:
        helped = subprocess.run([*FLOWACTOR, "--help"], stdout=full, check=False)
    assert helped.returncode == Exit.UNAVAILABLE


@pytest.mark.long
def test_a_closed_stdout_is_an_error():
    """As a full disk. No connection gets the number of stdout."""
    closing_stdout = (
        f"import os; os.close(1); os.execv({sys.executable!r}, [{sys.executable!r}, '-c', PROGRAM])"
    )
    ended = python(closing_stdout.replace("PROGRAM", repr(PRINTING)))
    assert ended.returncode == Exit.UNAVAILABLE
    assert "cannot write to stdout: it is closed" in ended.stderr
    assert ended.stderr.count("\n") == 1


@pytest.mark.long
def test_a_reader_that_leaves_is_no_error():
    """As in ``flowactor list | head -1``. Python does not complain at its end either."""
    reader, writer = os.pipe()
    os.close(reader)
    ended = python(PRINTING, stdout=writer)
    os.close(writer)
    assert (ended.returncode, ended.stderr) == (Exit.OK, "")


def test_a_reader_that_leaves_is_noticed(monkeypatch):
    """Without a write, so that ``events`` ends although nothing happens."""
    reader, writer = os.pipe()
    with closing(os.fdopen(writer, "w")) as stdout:
        monkeypatch.setattr("sys.stdout", stdout)
        assert is_read()
        os.close(reader)
        assert not is_read()
