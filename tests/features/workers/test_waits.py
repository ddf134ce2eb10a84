"""What a worker tells its node about bodies that wait for CPU time."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import product
from types import SimpleNamespace

import pytest
import trio

import flowactor as fa
from flowactor.concurrency.bridge.crossing import Crossing
from flowactor.worker.reports import BodyReports
from tests.features.workers.remote import ONCE


@pytest.mark.parametrize("sends_heartbeats", [True, False])
async def test_waits_stop_excusing_a_silent_body(nursery, autojump_clock, sends_heartbeats):
    """Each reported wait restarts the node's limits. This body loses half of its time to others."""
    begin = SimpleNamespace(asks_at_gate=False, details=None, heartbeat_ms=2200, timeout_ms=0)
    reported_at = []
    reports = BodyReports(begin, nursery, lambda: None, lambda: 0, Crossing())
    reports.begin()
    for second in range(1, 10):
        await trio.sleep(1)
        reports.add_wait(0.5)
        if any(make(1).is_preparing for make in reports.take()):
            reported_at.append(second)
        if sends_heartbeats:
            reports.heartbeat(b"")
    assert reported_at == list(range(1, 10 if sends_heartbeats else 5))


async def test_bodies_that_pause_together_wake_the_loop_once(nursery):
    """A wake-up releases the GIL while it holds a lock, so a hundred of them take seconds."""
    begin = SimpleNamespace(asks_at_gate=False, details=None, heartbeat_ms=0, timeout_ms=4000)
    wakeups = []
    reported = []
    to_loop = Crossing()
    to_loop.open(wakeups.append)
    with ThreadPoolExecutor(1) as thread:
        for number in range(100):
            on_news = partial(reported.append, number)
            reports = BodyReports(begin, nursery, on_news, lambda: 0, to_loop)
            thread.submit(reports.set_waiting, True).result()
    (deliver,) = wakeups
    deliver()
    assert reported == list(range(100))


async def test_a_credit_does_not_end_a_pause(nursery, autojump_clock):
    """The body's thread pauses just while the event loop is reporting an earlier wait."""
    begin = SimpleNamespace(asks_at_gate=False, details=None, heartbeat_ms=4000, timeout_ms=0)
    sent = []

    def send_reports():
        is_first = not sent
        sent.extend(make(1) for make in reports.take())
        if is_first:
            reports.set_waiting(True)

    reports = BodyReports(begin, nursery, send_reports, lambda: 0, Crossing())
    reports.begin()
    reports.add_wait(0.1)
    await trio.sleep(1)
    assert sent[-1].is_preparing


@fa.step(on="cpu", heartbeat=1, retry=ONCE)
async def held_back(actions: str) -> None:
    """Send heartbeats (h), get credits (c) and pause (p) as a paced body does. Then hang."""
    reporter = fa.step_info().reporter
    for action in actions:
        if action == "h":
            fa.heartbeat()
        elif action == "c":
            reporter.add_wait(0.01)
        else:
            reporter.set_waiting(True)
            await trio.sleep(3)
            reporter.set_waiting(False)
    await trio.sleep_forever()


async def test_pauses_delay_the_heartbeat_timeout_by_their_length(sites, autojump_clock):
    """One report can combine several actions, so this tries every sequence of three."""

    async def check(actions):
        began = trio.current_time()
        with pytest.raises(fa.WorkflowFailed, match="heartbeat"):
            await site.client.execute(held_back.run, actions)
        assert 0.99 < trio.current_time() - began - 3 * actions.count("p") < 1.5, actions

    app = fa.App([held_back])
    async with sites(app=app) as site:
        await site.start("w", app, slots=27)
        async with trio.open_nursery() as checks:
            for actions in product("hcp", repeat=3):
                checks.start_soon(check, "".join(actions))
