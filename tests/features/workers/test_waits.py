"""What a worker tells its node about bodies that wait for CPU time."""

from types import SimpleNamespace

import pytest
import trio

from flowactor.worker.reports import BodyReports


@pytest.mark.parametrize("sends_heartbeats", [True, False])
async def test_waits_stop_excusing_a_silent_body(nursery, autojump_clock, sends_heartbeats):
    """Each reported wait restarts the node's limits. This body loses half of its time to others."""
    begin = SimpleNamespace(details=None, heartbeat_ms=2200, timeout_ms=0)
    reported_at = []
    reports = BodyReports(begin, nursery, lambda: None, lambda: 0)
    reports.begin()
    for second in range(1, 10):
        await trio.sleep(1)
        reports.add_wait(0.5)
        if any(make(1).is_preparing for make in reports.take()):
            reported_at.append(second)
        if sends_heartbeats:
            reports.heartbeat(b"")
    assert reported_at == list(range(1, 10 if sends_heartbeats else 5))
