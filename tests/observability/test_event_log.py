"""Events of a node reach the handlers of the program, and never wait for them."""

import logging
import subprocess
import sys
import threading

import pytest

import flowactor as fa
from flowactor.limits import LOGGED_EVENTS_MAX
from flowactor.observability.event_log import EventLog
from flowactor.observability.events import LinkDown, StepStarted

LOGGER = logging.getLogger("flowactor")


class Slow(logging.Handler):
    """Blocks until it may go on."""

    def __init__(self) -> None:
        super().__init__()
        self.may_go_on = threading.Event()
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.may_go_on.wait()
        self.texts.append(record.getMessage())


@pytest.fixture
def slow(monkeypatch):
    # A busy machine needs more than the usual time to handle a full queue.
    monkeypatch.setattr("flowactor.observability.background.OUTPUT_FLUSH_SECONDS", 60)
    handler = Slow()
    LOGGER.addHandler(handler)
    yield handler
    handler.may_go_on.set()
    LOGGER.removeHandler(handler)


@pytest.mark.long
def test_a_handler_that_blocks_loses_events(slow):
    """The node goes on, and the log says how many events it lacks."""
    log = EventLog()
    for _ in range(LOGGED_EVENTS_MAX + 12):
        log(LinkDown(2, "gone"))
    slow.may_go_on.set()
    log.close()
    log(LinkDown(3, "gone"))
    log.close()
    assert slow.texts[0] == "link down: peer=2 reason=gone"
    assert slow.texts[-2].endswith("events were not logged: the handlers of logging are too slow")
    assert slow.texts[-1] == "link down: peer=3 reason=gone"


@pytest.mark.long
async def test_an_embedded_node_uses_the_logger(tmp_path, caplog):
    """The program decides by its own configuration what it sees."""
    handlers = logging.getLogger().handlers[:]
    config = fa.NodeConfig(listen="127.0.0.1:0", data=tmp_path / "data", bootstrap=True)
    with caplog.at_level(logging.INFO, "flowactor"):
        async with fa.Node(fa.App([]), config):
            pass
    events = [
        type(record.event).__name__ for record in caplog.records if record.name == "flowactor"
    ]
    assert events[0] == "NodeStarted"
    assert events[-1] == "NodeStopped"
    assert StepStarted.__name__ not in events
    assert logging.getLogger().handlers == handlers


PROGRAM = """
import sys, logging
from flowactor.observability.event_log import EventLog
from flowactor.observability.events import LinkDown

log = EventLog()
for _ in range(300):
    log(LinkDown(2, "x" * 1000))
log.close()
print("done", flush=True)
"""


@pytest.mark.long
@pytest.mark.processes
def test_a_program_ends_although_nobody_reads_its_log():
    """Without a configuration of logging, warnings go to stderr, which may be a full pipe."""
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"done\n"
        assert process.wait(30) == 0
        assert process.stderr is not None
        assert process.stderr.read().startswith(b"link down: peer=2 reason=xxx")
