"""Ids, errors and notes that try to control a terminal, or to forge a line."""

import io
import json
import logging
import re
import sys

import pytest

import flowactor as fa
from flowactor.cli.node_logging import NodeFormatter
from flowactor.cli.output import Output
from flowactor.codec.escaping import escaped
from flowactor.observability.event_log import event_text
from flowactor.observability.events import RunFailed
from tests.cli.conftest import Commands

NASTY = "a\x1b]0;title\x07\x9b2J\x7f\u202e\rFORGED\u2028FORGED\nFORGED"
SHOWN = r"a\x1b]0;title\x07\x9b2J\x7f\u202e\rFORGED\u2028FORGED\nFORGED"
HARM = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u202e]|^FORGED", re.MULTILINE)


@fa.step(retry=fa.RetryPolicy(initial_interval=3600))
def fail(text: str) -> None:
    error = ValueError(text)
    error.add_note(text)
    raise error from KeyError(text)


@fa.workflow
class Order:
    async def run(self, text: str, how: str) -> str:
        fa.logger.warning("ordered")
        if how == "fail":
            raise ValueError(text) from OSError(text)
        if how == "retry":
            await fail(text)
        return text


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    config = fa.NodeConfig(data=tmp_path_factory.mktemp("n"), listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([Order]), config) as node:
        for how in ("fail", "return"):
            node.client.start(Order.run, NASTY, how, id=how + NASTY).wait()
        for name in ("paused", "ended"):
            run = node.client.start(
                Order.run, NASTY, "retry", id=name + NASTY, attributes={"by": NASTY}
            )
            next(event for event in run.events() if event.kind == "attempt_failed")
            run.pause(NASTY) if name == "paused" else run.terminate(NASTY)
        yield node


@pytest.mark.parametrize("form", [(), ("--json",)], ids=["text", "json"])
@pytest.mark.parametrize(
    "arguments",
    [
        ("list",),
        ("show", "fail" + NASTY),
        ("show", "paused" + NASTY),
        ("show", "ended" + NASTY),
        ("show", "missing" + NASTY),
        ("result", "fail" + NASTY),
        ("result", "return" + NASTY),
        ("result", "ended" + NASTY),
        ("events", "fail" + NASTY),
        ("pause", "paused" + NASTY),
        ("export", "return" + NASTY),
        ("list", "--" + NASTY.replace("\n", "")),
    ],
    ids=lambda arguments: " ".join(arguments).partition("a\x1b")[0],
)
def test_commands_print_harmless_text(node, arguments, form):
    """The string is shown, without a control character or a line of its own."""
    if arguments[0] == "export" and form:
        arguments = ("events", "ended" + NASTY)  # an export is JSON already
    result = Commands(node.address)(*arguments, *form)
    printed = (result.stdout_bytes + result.stderr_bytes).decode()
    assert "]0;title" in printed
    assert HARM.findall(printed) == []


def test_json_has_the_exact_id_and_text_has_it_on_one_line(node):
    """Scripts can use the first, and people can recognize the second."""
    command, name = Commands(node.address), "fail" + NASTY
    assert command.json("show", name)["id"] == name
    for arguments in (("list",), ("show", name), ("result", name)):
        assert "fail" + SHOWN in command(*arguments).output


def test_a_drawn_table_shows_cells_as_they_are(capsys, monkeypatch):
    """Neither control characters nor Rich's markup have an effect."""
    monkeypatch.setenv("COLUMNS", "200")
    Output(as_json=False, on_terminal=True).table("", ["id"], [[NASTY], ["[red]:smile:\\"]])
    printed = capsys.readouterr().out
    assert SHOWN in printed
    assert "[red]:smile:\\ " in printed


def test_ordinary_writing_is_not_escaped():
    """Joiners, non-breaking spaces and backslashes are harmless."""
    text = "C:\\é 注文\u00a0می\u200cشود 👩\u200d💻"
    assert escaped(text) == text


def test_the_handlers_of_a_program_get_escaped_ids(node):
    """The attribute of the record still equals the id, for structured logs."""
    handler, logger = logging.StreamHandler(io.StringIO()), logging.getLogger("flowactor.run")
    handler.setFormatter(logging.Formatter("%(workflow_id)s"))
    handler.addFilter(lambda record: record.workflow_id == NASTY)
    logger.addHandler(handler)
    try:
        node.client.execute(Order.run, "", "return", id=NASTY)
    finally:
        logger.removeHandler(handler)
    assert handler.stream.getvalue() == SHOWN + "\n"


def test_an_event_is_logged_as_harmless_text():
    """That includes the causes and notes in its traceback."""
    fields = dict.fromkeys(RunFailed.__annotations__, NASTY)
    text = event_text(RunFailed(**fields))
    assert f"workflow_id={SHOWN}" in text
    assert HARM.findall(text) == []


@pytest.mark.parametrize("as_json", [False, True])
def test_the_log_of_a_node_escapes_the_records_of_users(as_json):
    """The message, the context and the exception may each contain the string."""
    try:
        raise ValueError(NASTY)  # noqa: TRY301  # for its traceback
    except ValueError:
        fields = {"name": "shop", "levelname": "ERROR", "exc_info": sys.exc_info()}
    record = logging.makeLogRecord({**fields, "msg": NASTY, "workflow_id": NASTY})
    text = NodeFormatter(as_json=as_json).format(record)
    assert HARM.findall(text) == []
    if as_json:
        assert json.loads(text)["workflow_id"] == NASTY
    else:
        assert text.partition("\n")[0].endswith(f"workflow_id={SHOWN}")
