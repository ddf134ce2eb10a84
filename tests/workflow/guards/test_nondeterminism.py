"""Workflow code that asks its own process for a value is reported, with what to write instead."""

import logging
import random
import subprocess
import sys
import time
import uuid
from datetime import datetime
from pathlib import Path

import pytest

import flowactor as fa
from flowactor.limits import NOTICED_ACTIVATIONS, NOTICED_CALLS
from flowactor.workflow.guards import nondeterminism
from tests.workflow.driver import Driver
from tests.workflow.flows import echo


@fa.workflow
class Asks:
    async def run(self, what: str) -> str:
        await echo(1)
        getattr(self, what)()
        fa.now(), fa.random().random(), fa.uuid4()
        logging.getLogger("quiet").info("has a time stamp")
        return "went on"

    def clock(self) -> None:
        datetime.now()  # noqa: DTZ005  # here
        time.time()

    def sleep(self) -> None:
        time.sleep(0)  # here

    def chance(self) -> None:
        random.choice([1, 2])  # here

    def id(self) -> None:
        uuid.uuid4()  # here

    def file(self) -> None:
        Path(__file__).open().close()  # here

    def process(self) -> None:
        subprocess.run(["true"], check=True)  # here

    def busy(self) -> None:
        for number in range(NOTICED_CALLS):
            abs(number)

    def nothing(self) -> None:
        sorted([2, 1])


@pytest.fixture(autouse=True)
def fresh(monkeypatch):
    """No line has been reported, and no workflow has run."""
    monkeypatch.setattr(nondeterminism, "_REPORTED", set())
    monkeypatch.setattr(nondeterminism, "_LEFT", {})


@pytest.mark.parametrize(
    ("what", "called", "cure"),
    [
        ("clock", "datetime.now", "fa.now()"),
        ("sleep", "time.sleep", "await fa.sleep(seconds)"),
        ("chance", "random.choice", "fa.random().choice(...)"),
        ("id", "uuid.uuid4", "fa.uuid4()"),
        ("file", "pathlib", "put it into a function marked @fa.step, and await that"),
        ("process", "subprocess.run", "put it into a function marked @fa.step, and await that"),
    ],
)
def test_a_line_is_reported_once(what, called, cure, caplog):
    """The run goes on: its result may not depend on the value."""
    for _ in range(2):
        assert Driver(Asks, what).run() == "went on"
    first = caplog.messages[0]
    assert "tests/workflow/guards/test_nondeterminism.py:" in first
    assert f" calls {called}" in first
    assert first.endswith(f"Write instead: {cure}")
    assert len(caplog.messages) == (2 if what == "clock" else 1)


def test_correct_code_is_not_reported(caplog):
    """flowactor's own functions and logging are no mistake."""
    assert Driver(Asks, "nothing").run() == "went on"
    assert caplog.messages == []


@pytest.mark.long
def test_only_the_first_activations_are_watched(caplog):
    """Later ones run at full speed, and a profiler of the user keeps its hook."""
    for _ in range(NOTICED_ACTIVATIONS):
        Driver(Asks, "nothing").run()
    assert Driver(Asks, "clock").run() == "went on"
    assert caplog.messages == []
    nondeterminism._LEFT.clear()
    sys.setprofile(profile := lambda *_: None)
    try:
        Driver(Asks, "clock").run()
        assert sys.getprofile() is profile
    finally:
        sys.setprofile(None)
    assert caplog.messages == []


@pytest.mark.long
def test_busy_activations_end_the_watch_sooner(caplog):
    """The hook costs time for every call, so code with many calls is watched less often."""
    for _ in range(NOTICED_ACTIVATIONS // 10):
        Driver(Asks, "busy").run()
    assert Driver(Asks, "clock").run() == "went on"
    assert caplog.messages == []
