"""A process without CPU time is told apart from a thread that holds the GIL."""

import pytest

from flowactor.concurrency.cpu_limit import throttling_statistics
from flowactor.concurrency.gil.starvation import Starvation, UsageCounters, starved_seconds
from flowactor.concurrency.gil.system import throttled_periods

SLEPT, INTERVAL = 0.004, 0.0005
BEFORE = UsageCounters(time=0.0, cpu_time=0.0, wakeups=10, throttled=3)


@pytest.mark.parametrize(
    ("cpu_time", "wakeups", "throttled", "starved"),
    [
        pytest.param(0.004, 3, 0, 0.096, id="suspended"),
        pytest.param(0.004, 150, 1, 0.096, id="the holder was throttled"),
        pytest.param(0.001, 150, 0, 0, id="held while waiting"),
        pytest.param(0.1, 150, 1, 0, id="held while computing"),
        pytest.param(0.001, 0, 0, 0, id="the system counts nothing"),
    ],
)
def test_the_cause_of_a_delay(cpu_time, wakeups, throttled, starved):
    """The same delay of 100 ms is starvation or not, depending on the kernel's counters."""
    after = UsageCounters(SLEPT + 0.1, cpu_time, 10 + wakeups, 3 + throttled)
    assert starved_seconds(BEFORE, after, SLEPT, INTERVAL) == pytest.approx(starved)


def warnings(starvation, seconds, every, count):
    shares = [starvation.add(seconds, 1000 + number * every) for number in range(count)]
    return [round(share, 1) for share in shares if share is not None]


def test_lasting_starvation_is_reported_every_ten_minutes():
    """The warning states the share of time that is lost, and the total counts all of it."""
    starvation = Starvation()
    assert warnings(starvation, 0.07, every=0.1, count=9000) == [0.7, 0.7]
    assert starvation.seconds == pytest.approx(630)


@pytest.mark.parametrize(("seconds", "every"), [(0.02, 0.1), (5.0, 6.0)])
def test_short_or_single_pauses_are_only_counted(seconds, every):
    """Neither a busy machine nor a process that was suspended for a while causes a warning."""
    starvation = Starvation()
    assert warnings(starvation, seconds, every, count=100) == []
    assert starvation.seconds == pytest.approx(100 * seconds)


def test_throttling_is_read_from_the_cgroups_that_have_a_limit(tmp_path):
    """A limit on the pod counts as well as a limit on the container, and no file is no error."""
    files = {
        "proc/self/cgroup": "0::/pod/app",
        "proc/self/mountinfo": "1 0 0:1 / /cgroup rw - cgroup2 cgroup2 rw",
        "cgroup/pod/app/cpu.max": "max 100000",
        "cgroup/pod/cpu.max": "25000 100000",
        "cgroup/pod/cpu.stat": "usage_usec 9\nnr_periods 50\nnr_throttled 42\nthrottled_usec 7\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert [throttled_periods(bytes(path)) for path in throttling_statistics(tmp_path)] == [42]
    assert throttled_periods(bytes(tmp_path / "missing")) == 0
