"""Texts and files from Windows, spreadsheets and old locales are read, or refused in one line."""

import json
import os
import subprocess
import sys

import click
import pytest
import trio
from trio.testing import MockClock

import flowactor as fa
from flowactor._support.text import decode_text
from flowactor.cli.exit_codes import Exit
from flowactor.cli.options import arguments, check_json, check_text
from flowactor.client.exports import ExportedHistory
from flowactor.errors import MalformedDataError
from flowactor.testing.replay import histories_in
from tests.cluster.harness import cluster

TEXT = '{\r\n  "item": "caffè", "price": "5 €"\r\n}\r\n'
ENCODINGS = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]


def read(value: str) -> str:
    """What a command gets for this argument."""
    context = click.Context(click.Command("start"))
    return check_json(context, click.Argument(["arguments_json"]), value)


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_json_files_of_all_unicode_encodings(tmp_path, encoding):
    """A file as PowerShell, Notepad and spreadsheets save it has the same value."""
    (tmp_path / "order.json").write_bytes(TEXT.encode(encoding))
    assert json.loads(read(f"@{tmp_path}/order.json")) == json.loads(TEXT)


@pytest.mark.parametrize("encoding", ["cp1252", "cp850", "mac-roman"])
def test_legacy_code_pages_are_refused(command, encoding):
    """Which code page it is cannot be known, so the line says what to do."""
    text = TEXT.replace("€", "") if encoding == "cp850" else TEXT
    result = command("start", "T", "-", stdin=text.encode(encoding))
    assert result.exit_code == Exit.USAGE
    last = result.stderr.splitlines()[-1]
    assert "stdin is not UTF-8: byte 0x" in last
    assert "in line 2. Save it as UTF-8" in last


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ("@missing.json", "missing.json cannot be read: No such file or directory"),
        ("@.", ". cannot be read: Is a directory"),
        ("", "the input is empty"),
        ("“tea”", "typographic quote “"),
        ("caf\udce9", "is not UTF-8"),
        ("[" * 100_000, "is nested too deeply"),
    ],
)
def test_what_is_wrong_with_json(given, text):
    """Each mistake has its own explanation."""
    with pytest.raises(click.BadParameter, match=text):
        read(given)


def test_a_mark_in_an_argument_is_ignored():
    """A shell may put the content of a file with a byte-order mark into an argument."""
    assert read('\ufeff"tea"') == '"tea"'


def test_texts_are_bytes_in_an_ascii_locale():
    """Python hands over the bytes of a text that the locale cannot decode."""
    assert check_text("café".encode().decode("ascii", "surrogateescape")) == "café"


def test_an_id_must_be_utf8(command):
    """It is refused before anything is sent, with the name of the argument."""
    result = command("result", "caf\udce9")
    assert result.exit_code == Exit.USAGE
    assert "'ID'" in result.stderr
    assert "is not UTF-8" in result.stderr


@pytest.mark.long
@pytest.mark.parametrize("locale", ["C", "POSIX"])
def test_json_under_an_ascii_locale(locale):
    """Stdin is decoded as UTF-8 in any locale, also if Python's UTF-8 mode is off."""
    program = (
        "import click; from flowactor.cli.options import check_json;"
        "print(ascii(check_json(None, None, '-')))"
    )
    printed = subprocess.run(
        [sys.executable, "-c", program],
        input='"café"'.encode(),
        env=os.environ | {"LC_ALL": locale, "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"},
        capture_output=True,
        check=True,
    )
    assert printed.stdout == b"'\"caf\\xe9\"'\n"


@fa.workflow
async def echo(text: str) -> str:
    return text


@pytest.fixture(scope="module")
def exported(tmp_path_factory):
    """The history of a run, as the text that ``export`` prints."""

    async def export():
        async with cluster(tmp_path_factory.mktemp("export"), fa.App([echo]), 1) as nodes:
            run = await nodes.client(1).start(echo, TEXT)
            await run.result()
            return (await run.export()).to_bytes().decode()

    return trio.run(export, clock=MockClock(autojump_threshold=0))


@pytest.mark.parametrize("encoding", ENCODINGS[:-1])
def test_histories_of_all_unicode_encodings(tmp_path, exported, encoding):
    """PowerShell writes the output of ``export`` in its own encoding."""
    (tmp_path / "saved").write_bytes(exported.replace("\n", "\r\n").encode(encoding))
    original = ExportedHistory.from_bytes(exported.encode())
    assert [found for _, found in histories_in(tmp_path / "saved")] == [original]
    assert ExportedHistory.from_bytes((tmp_path / "saved").read_bytes()) == original


def test_an_invalid_byte_damages_only_its_own_history(tmp_path, exported):
    """The other histories of the file are still read."""
    intact = exported.encode()
    (tmp_path / "saved").write_bytes(intact.replace(b"echo", b"\xe9cho") + intact)
    damaged, following = (found for _, found in histories_in(tmp_path / "saved"))
    assert isinstance(damaged, MalformedDataError)
    assert following == ExportedHistory.from_bytes(intact)


def test_a_cut_off_character_is_no_utf16():
    """The message names the encoding that was expected."""
    with pytest.raises(MalformedDataError, match="not UTF-16"):
        decode_text("é".encode("utf-16") + b"\x00")


@pytest.mark.parametrize(
    ("given", "meant"), [((), []), (("[1, 2]",), [1, 2]), (('"tea"', "[1]"), ["tea", [1]])]
)
def test_each_of_several_texts_is_one_argument(given, meant):
    """A single array still holds all arguments."""
    command = click.command("start")(arguments(lambda **_: None))
    assert json.loads(command.make_context("start", list(given)).params["arguments_json"]) == meant
