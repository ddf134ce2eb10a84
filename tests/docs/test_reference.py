"""The reference tells the truth: the commands, errors and messages that it quotes exist."""

import ast
import json
import re
from pathlib import Path

import attrs
import click
import pytest

import flowactor as fa
from flowactor import errors
from flowactor.cli import main
from flowactor.cli.commands import node as node_command
from flowactor.cli.output import Output
from flowactor.client.views import runs as run_views
from flowactor.observability import events
from flowactor.protocol.problems import Problem
from flowactor.protocol.requests import Ended
from flowactor.workflow import encode_failure
from tests.docs.markup import CODE

DOCS = Path(__file__).parents[2] / "docs"
OUTPUT = (DOCS / "reference/output.md").read_text()
OPERATING = ["operating/cluster.md", "operating/upgrades.md", "operating/troubleshooting.md"]
JSON = re.compile(r"^```json\n(.*?)^```$", re.DOTALL | re.MULTILINE)


def test_the_example_of_an_error_is_what_a_command_prints(capsys):
    """It is the only JSON on the page that is not generated."""
    [example] = JSON.findall(OUTPUT)
    Output(True).error(errors.NotFound("there is no run nope"))
    assert json.loads(capsys.readouterr().err) == json.loads(example)


@pytest.mark.parametrize(
    "page",
    [
        *OPERATING,
        "operating/backups.md",
        "reference/cli.md",
        "reference/scope.md",
        "changelog.md",
        "tutorial.md",
    ],
)
def test_commands_and_options_exist(page):
    """Every ``flowactor COMMAND --option`` of the page is one that click accepts."""
    code = "\n".join(CODE.findall((DOCS / page).read_text()))
    for line in re.findall(r"(?:-m |\$ |`|^)flowactor ([a-z].*?)(?:`|$)", code, re.MULTILINE):
        name, *words = line.split()
        command = main.get_command(click.Context(main), name)
        if isinstance(command, click.Group):
            command = command.commands[words[0]]
        known = {option for param in command.params for option in param.opts}
        assert {word for word in words if word.startswith("--")} <= known, line


def test_errors_named_in_operations_exist():
    """The errors that the pages for operators name are classes of ``errors.py``."""
    text = "".join((DOCS / page).read_text() for page in OPERATING)
    named = set(re.findall(r"`((?:Storage|Unknown|Already|Deadline|Configuration)\w+)`", text))
    named.discard("StorageFailed")  # an event
    assert len(named) > 5
    assert [name for name in sorted(named) if not hasattr(errors, name)] == []


def test_troubleshooting_has_every_kind_of_problem():
    """Each row leads to its remedy, so this table is written by hand."""
    page = (DOCS / "operating/troubleshooting.md").read_text()
    table = page.partition("## Problems")[2].partition("\n## ")[0]
    cells = " ".join(re.findall(r"(?m)^\| (`.*?) \|", table))
    kinds = attrs.fields(Problem).kind.type.__args__
    assert sorted(re.findall(r"`(\w+)`", cells)) == sorted(kinds)


def messages() -> set[str]:
    """Every text in the code of flowactor, with dots where a value is inserted."""
    found = set()
    for path in (DOCS.parent / "flowactor").rglob("*.py"):
        nodes = list(ast.walk(ast.parse(path.read_text())))
        formatted = [node.values for node in nodes if isinstance(node, ast.JoinedStr)]
        parts = {part for values in formatted for part in values}
        texts = [[node] for node in nodes if isinstance(node, ast.Constant) and node not in parts]
        for text in formatted + texts:
            values = (getattr(part, "value", None) for part in text)
            found.add("".join(each if isinstance(each, str) else "..." for each in values))
    return found


@pytest.mark.long
def test_messages_quoted_in_operations_exist():
    """Phrases in italics, and sentences in the output of commands, are texts of flowactor: an
    operator searches the page for what the terminal shows.
    """
    text = "".join((DOCS / page).read_text() for page in OPERATING)
    names = [event.__name__ for event in events.ObservedEvent.__args__]
    known = messages() | {re.sub(r"(?<!^)([A-Z])", r" \1", name).lower() for name in names}
    phrases = re.findall(r"(?<!\*)\*(\w[^*\n]+)\*(?!\*)", text)
    assert len(phrases) > 8
    assert [phrase for phrase in phrases if not any(phrase in each for each in known)] == []

    patterns = [
        re.compile(re.escape(each).replace(re.escape("..."), ".*"))
        for each in known
        if len(each.replace("...", "")) >= 12 and "\n" not in each
        if all(part in text for part in each.split("..."))
    ]
    outputs = re.findall(r"^ *```console\n(.*?)^ *```$", text, re.DOTALL | re.MULTILINE)
    lines = [line.strip() for output in outputs for line in output.splitlines()]
    sentences = [line for line in lines if re.fullmatch(r"[^$]\S*( \S+){4,}", line)]
    assert len(sentences) > 8
    unknown = [line for line in sentences if not any(each.search(line) for each in patterns)]
    assert unknown == []


def test_a_group_of_errors_is_shown_with_what_it_holds():
    """A run that failed in a nursery is no riddle: each branch's error stands in the text."""
    group = ExceptionGroup("errors in a nursery", [ValueError("no tea"), KeyError("milk")])
    outer = ExceptionGroup("outer", [group])
    view = Ended("run", fa.RunStatus.FAILED, b"", encode_failure(outer), "")
    assert run_views.ended_text("order-1", view).splitlines() == [
        "order-1 failed",
        "  ExceptionGroup: outer",
        "    1: ExceptionGroup: errors in a nursery",
        "      1: ValueError: no tea",
        "      2: KeyError: 'milk'",
    ]


@pytest.mark.parametrize(
    ("path", "hint"),
    [
        ("shop.py:app", "not of its file: shop:ATTR"),
        ("src/shop.py:app", "not of its file: src.shop:ATTR"),
        ("shop:ap", "shop has no 'ap'; it has the App app"),
        ("shop:trio", "not a flowactor App"),
    ],
)
def test_a_misspelt_app_is_told_what_to_write(path, hint, tmp_path, monkeypatch):
    """Whoever misspells ``--app`` reads what would have been right."""
    lines = ["import trio", "import flowactor as fa", "app = fa.App([])"]
    (tmp_path / "shop.py").write_text("\n".join(lines))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.path", [str(tmp_path), *__import__("sys").path])
    with pytest.raises(errors.ConfigurationError, match=re.escape(hint)):
        node_command.load_app(path)
