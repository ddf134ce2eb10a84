"""The pacer's rule for lock convoys. A real convoy comes and goes by chance, so the pacer gets
scripted readings of the clock, the CPU time and the context switches.
"""

from contextlib import ExitStack

import pytest

from flowactor.concurrency.gil import PacedBody, pacing
from flowactor.limits import PERMITS_MAX

CONVOY, SHARING = 40_000, 4000
"""Context switches per second."""


class Machine:
    """A process with a backlog of bodies, in which the GIL is always easy to get."""

    def __init__(self, monkeypatch):
        self.now, self.cpu_seconds, self.switches = 1000.0, 0.0, 0
        self.cpu_share = self.switch_rate = 0
        self.running = []
        monkeypatch.setattr(pacing, "monotonic", lambda: self.now)
        monkeypatch.setattr(pacing, "process_time", lambda: self.cpu_seconds)
        monkeypatch.setattr(pacing, "context_switches", lambda: self.switches)
        monkeypatch.setattr(pacing, "sleep", self._sleep)
        self.pacer = pacing._Pacer()
        # The test makes the looks itself, and its bodies have no threads that could be paused.
        monkeypatch.setattr(self.pacer._thread, "start", lambda: None)
        monkeypatch.setattr(self.pacer._alarm, "get", lambda **_: None)
        monkeypatch.setattr(self.pacer._pauses, "balance", lambda *_, **__: None)
        for _ in range(10 * PERMITS_MAX):
            self.pacer.start(StarvedBody(self))

    def _sleep(self, seconds):
        self.now += seconds
        self.cpu_seconds += self.cpu_share * seconds
        self.switches += self.switch_rate * seconds
        for body in self.running:
            body.unmeasured_seconds += self.cpu_share * seconds / len(self.running)

    def starts_during(self, seconds, *, switch_rate, cpu_share=1.0):
        """Let the pacer look for so long, and return how many bodies it has started."""
        self.switch_rate, self.cpu_share = switch_rate, cpu_share
        before, end = len(self.running), self.now + seconds
        while self.now < end:
            self.pacer._look()
        return len(self.running) - before


class StarvedBody(PacedBody):
    """It gets so little CPU time between two looks that it seems to be waiting."""

    is_computing = False
    unmeasured_seconds = 0.0

    def __init__(self, machine):
        super().__init__(machine.running.append, pytest.fail, lambda _: None, lambda _: None)
        self.machine = machine

    def measure(self):
        seconds, self.unmeasured_seconds = self.unmeasured_seconds, 0.0
        self.ran_at = self.machine.now
        return seconds


@pytest.fixture
def machine(monkeypatch):
    made = Machine(monkeypatch)
    yield made
    made.pacer._set_flowing(is_flowing=False)


def test_no_body_joins_a_convoy(machine):
    """Its members keep their permits, even when none has ended for a while. New bodies start only
    once the switches have stayed rare for a moment.
    """
    assert machine.starts_during(1, switch_rate=CONVOY) == 0
    assert machine.starts_during(0.03, switch_rate=SHARING) == 0
    assert machine.starts_during(0.5, switch_rate=SHARING) > 0


def test_a_convoy_drains(machine):
    """The bodies that end are not replaced, until only the smallest number of permits is in use."""
    machine.starts_during(0.2, switch_rate=CONVOY)
    for body in machine.running[:]:
        machine.running.remove(body)
        machine.pacer.end(body)
    assert len(machine.running) == pacing.PERMITS_MIN


def test_bodies_that_wait_for_a_commit_lend_their_permits(machine):
    """So many starts can share a commit although permits are scarce, up to the usual maximum."""
    machine.starts_during(0.2, switch_rate=CONVOY)
    for body in machine.running[:]:
        machine.running.remove(body)
        machine.pacer.end(body)
    machine.pacer._window = 10 * PERMITS_MAX
    with ExitStack() as waiting:
        for body in machine.running:  # it grows meanwhile
            waiting.enter_context(machine.pacer.lending(body))
        assert len(machine.running) == PERMITS_MAX
    machine.pacer.end(machine.running.pop())
    assert len(machine.running) == PERMITS_MAX - 1


@pytest.mark.parametrize(("switch_rate", "cpu_share"), [(SHARING, 1.0), (CONVOY, 0.5)])
def test_a_convoy_needs_both_switches_and_a_busy_core(machine, switch_rate, cpu_share):
    """Bodies that wait for I/O also switch often, and must not hold up the others."""
    assert machine.starts_during(1, switch_rate=switch_rate, cpu_share=cpu_share) > PERMITS_MAX
