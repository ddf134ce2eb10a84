"""The log of a node: events, records of users' code, and whatever that prints."""

import json
import logging
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from flowactor.cli import node_logging
from flowactor.cli.background_output import BackgroundFile
from flowactor.cli.node_logging import NodeFormatter, keep_logging
from flowactor.limits import LOGGED_TEXT_BYTES_MAX, OUTPUT_BYTES_MAX
from flowactor.machine.notices import RunParked
from flowactor.observability.connection_events import RequestFailed
from flowactor.observability.event_log import event_text, level_of
from flowactor.observability.events import AttemptFailed, LinkDown, describe

STAMP = "2023-11-14T22:13:20.123+00:00"
ENOUGH = 200_000
"""More bytes than a pipe holds."""

APP = """
import logging, sys, threading, warnings
import flowactor as fa

log = logging.getLogger("shop")
log.info("imported")


@fa.step(retry=fa.RetryPolicy(initial_interval=0.01))
async def charge(size: int) -> int:
    log.info("charging")
    print("printed")
    print("x" * size, file=sys.stderr)
    warnings.warn("old", stacklevel=1)
    if fa.step_info().attempt == 1:
        threading.Thread(target=lambda: 1 / 0).start()
        raise ValueError("again")
    return size


@fa.step(process=True)
def compute(size: int) -> int:
    log.info("computing")
    print("printed there")
    return size


@fa.workflow(version=1)
class Shop:
    async def run(self, size: int) -> int:
        log.info("begins")
        return await compute(await charge(size))


app = fa.App([Shop])
"""


def record_of(event=None, text="", **fields) -> logging.LogRecord:
    level = logging.INFO if event is None else level_of(event)
    record = logging.LogRecord("shop", level, "", 0, text or event_text(event), (), None)
    record.created = 1_700_000_000.1234
    vars(record).update(fields, event=event)
    return record


def test_events_become_lines():
    """A reason of several lines is folded. A traceback follows on lines of its own."""
    line = NodeFormatter(as_json=False).format
    assert line(record_of(LinkDown(2, "gone"))) == f"{STAMP} warning link down: peer=2 reason=gone"
    parked = RunParked("r1", "w", "differs\n  recorded: a\n  now: b")
    assert line(record_of(parked)).endswith("workflow_id=w reason=differs recorded: a now: b")
    failed = AttemptFailed(
        "r1", "w", "charge", 2, 0.5, "ValueError: no", '  File "a.py"\n    pay()'
    )
    assert line(record_of(failed)).splitlines() == [
        f"{STAMP} warning {describe(failed)}",
        '  File "a.py"',
        "    pay()",
    ]


def test_events_become_json():
    """Each field is a key."""
    line = NodeFormatter(as_json=True).format(record_of(LinkDown(2, "gone")))
    event = {"time": STAMP, "level": "warning", "event": "LinkDown", "peer": 2, "reason": "gone"}
    assert json.loads(line) == event


def test_records_of_users_have_their_run():
    """The ids stand at the end of the first line."""
    record = record_of(text="charging\nmore", workflow_id="w", step="charge", attempt=2)
    assert NodeFormatter(as_json=False).format(record).splitlines() == [
        f"{STAMP} info    shop: charging workflow_id=w step=charge attempt=2",
        "  | more",
    ]


def test_output_without_a_reader_never_blocks():
    """What does not fit into memory is lost, and the reader learns how much."""
    reader, writer = os.pipe()
    file = BackgroundFile(writer)
    for _ in range(OUTPUT_BYTES_MAX // ENOUGH + 2):
        assert file.write(b"x" * ENOUGH) == ENOUGH
    read: list[bytes] = []
    thread = threading.Thread(target=lambda: read.append(Path(f"/dev/fd/{reader}").read_bytes()))
    thread.start()
    file.drain(30)
    file.write(b"last\n")
    file.drain(30)
    os.close(writer)
    thread.join(30)
    os.close(reader)
    assert read[0].startswith(b"x" * ENOUGH)
    assert read[0].endswith(b" bytes of output were lost here\nlast\n")


@pytest.fixture
def loggers():
    """The root logger and that of flowactor without handlers. Restored after the test."""
    found = [logging.getLogger(), logging.getLogger("flowactor")]
    before = [(each.handlers[:], each.level, each.propagate) for each in found]
    for each in found:
        each.handlers[:] = []
    yield found
    for each, (handlers, level, propagate) in zip(found, before, strict=True):
        for handler in each.handlers:
            handler.close()
        each.handlers[:], each.propagate, each.disabled = handlers, propagate, False
        each.setLevel(level)


@pytest.mark.parametrize("configured", ["nothing", "a file", "the console", "flowactor"])
def test_users_may_configure_logging(configured, loggers, tmp_path):
    """The node's events stay on stderr, once, unless users have configured their logger."""
    root, engine = loggers
    ours = logging.StreamHandler(sys.stderr)
    root.addHandler(ours)
    if configured == "a file":
        root.addHandler(logging.FileHandler(tmp_path / "log"))
    if configured in {"the console", "flowactor"}:  # as by dictConfig
        root.handlers[:] = [logging.StreamHandler(sys.stderr)]
        engine.disabled = configured == "the console"
    if configured == "flowactor":
        engine.setLevel("ERROR")
    keep_logging(ours, logging.INFO)
    assert not engine.disabled
    assert (ours in root.handlers) == (configured in {"nothing", "a file"})
    assert (ours in engine.handlers) == (configured == "the console")
    assert engine.propagate == (configured != "the console")


@pytest.mark.parametrize("line", [b"{oops", b"[1]", b"text \xff", b'{"a": 1}'])
def test_printed_lines_become_objects(line):
    """An object stays as it is."""
    document = json.loads(node_logging._as_json("stdout", line))
    assert document == {"a": 1} or document["message"] == line.decode(errors="replace")


@pytest.mark.long
def test_every_line_of_a_node_is_json(start_node, app_folder, make_commands):
    """Records at info appear, with run, step and attempt. So do warnings, prints and errors in
    threads.
    """
    (app_folder / "logs.py").write_text(APP)
    node = start_node("--data", "logged", "--app", "logs:app", "--bootstrap")
    run = make_commands(str(json.loads(node._said.read_text().splitlines()[0])["address"]))
    assert run("start", "Shop", "3", "--id", "w", "--wait").stdout == "3\n"
    assert node.stop() == 0
    lines = [json.loads(line) for line in node.log_text().splitlines()]
    logged = [line for line in lines if line["event"] == "log"]
    assert [line["message"] for line in logged if line["logger"] == "shop"] == [
        *("imported", "begins", "charging", "charging", "imported", "computing")
    ]
    places = [
        (line["workflow_id"], line["step"], line["attempt"]) for line in logged if "step" in line
    ]
    assert {("w", "charge", 1), ("w", "charge", 2), ("w", "compute", 1)} == {*places}
    assert any("ZeroDivisionError" in line.get("traceback", "") for line in logged)
    assert any("UserWarning: old" in line["message"] for line in logged)
    [failed] = [line for line in lines if line["event"] == "AttemptFailed"]
    assert (failed["workflow_id"], failed["attempt"], failed["retry_seconds"]) == ("w", 1, 0.01)
    assert 'raise ValueError("again")' in failed["traceback"]
    printed = [json.loads(line) for line in node._said.read_text().splitlines()[1:]]
    assert [line["message"] for line in printed] == ["printed", "printed", "printed there"]


@pytest.mark.long
def test_a_node_does_not_wait_for_a_reader(app_folder, make_commands):
    """A full pipe at stderr stops neither the run that writes to it nor the end of the node."""
    (app_folder / "logs.py").write_text(APP)
    options = ["--listen", "127.0.0.1:0", "--data", "full", "--app", "logs:app", "--bootstrap"]
    with subprocess.Popen(
        [sys.executable, "-m", "flowactor", "node", "--json", *options],
        env=os.environ | {"PYTHONHASHSEED": "0"},
        cwd=app_folder,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        run = make_commands(json.loads(process.stdout.readline())["address"])
        result = run("start", "Shop", str(ENOUGH), "--wait", "--timeout", "60")
        assert result.stdout == f"{ENOUGH}\n"
        process.terminate()
        begun = time.monotonic()
        assert process.wait(30) == 0
        assert time.monotonic() - begun < 15


@pytest.mark.parametrize("as_json", [False, True])
def test_very_long_lines_are_cut(as_json):
    """This holds for events and for users' records. The fields and lines after the cut remain."""
    long = "é" * 1_000_000
    event = RequestFailed(long, "the cause")
    for fields in (
        {"msg": event_text(event), "event": event},
        {"msg": long, "name": "shop", "exc_text": f"Traceback\n{long}\nthe cause"},
    ):
        text = NodeFormatter(as_json=as_json).format(logging.makeLogRecord(fields))
        assert len(text.encode()) < 2.1 * LOGGED_TEXT_BYTES_MAX
        assert "é... (1000000 characters)" in text
        assert "the cause" in text
        assert not as_json or json.loads(text)
