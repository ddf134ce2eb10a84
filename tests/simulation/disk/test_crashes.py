"""The real log, state and identity of a node, over hundreds of crashes."""

from collections import Counter
from random import Random

import attrs
import pytest

from tests.simulation.disk.building import ONE, Life, found_on, make_device, recover


def lives(seed, count):
    """Run ``count`` processes on one machine with an unreliable disk. Each ends by a crash and is
    checked against what the next one finds.

    Returns the device, and how many processes started with a compacted log or made a copy.
    """
    compacted = copied = 0
    random, device = Random(seed), make_device(seed)
    life = Life(device, random)
    for _ in range(count):
        if random.random() < 0.5:
            misfortune(life, random.choice(("slow", "stall", "full", "failing sync")))
        life.work(seconds=random.choice((0.001, 0.01, 0.05)), writes=random.randrange(25))
        device = life.crash(power_cut=random.random() < 0.7)
        device.full, device.failing_syncs = False, 0
        before, life = life, Life(device, random, life.event_queue)
        before.check_next(life)
        compacted += life.restored[ONE].previous_index > 0
        copied += before.copied > 0
    life.end()
    return device, compacted, copied


def misfortune(life, kind):
    """A disk fault at a random time, for a random duration."""
    device, event_queue = life.device, life.event_queue
    begin_ns = event_queue.now_ns + life.random.randrange(5_000_000)
    end_ns = begin_ns + life.random.randrange(30_000_000)
    match kind:
        case "slow":
            event_queue.at(begin_ns, lambda: device.pace.slow(0.01))
            event_queue.at(end_ns, lambda: device.pace.slow(0))
        case "stall":
            event_queue.at(begin_ns, device.pace.stall)
            event_queue.at(end_ns, device.pace.unstall)
        case "full":
            event_queue.at(begin_ns, lambda: setattr(device, "full", True))
            event_queue.at(end_ns, lambda: setattr(device, "full", False))
            event_queue.at(end_ns, life.retry)
        case "failing sync":
            event_queue.at(begin_ns, lambda: setattr(device, "failing_syncs", 1))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(24))
def test_nothing_acknowledged_is_lost(seed):
    """After any crash, the next process finds all acknowledged writes in order, plus a prefix of
    the others, and a state of a single index. Slow, stalled, full or failing disks change nothing
    about that.
    """
    device, _, _ = lives(seed, 12)
    assert device.statistics.power_cuts > 0


@pytest.mark.long
def test_misfortunes_are_met():
    """The crashes above cover all cases: interrupted work, lost sectors, failed syncs, full disks,
    compacted logs, and copies in progress.
    """
    met = Counter()
    for seed in range(8):
        device, compacted, copied = lives(seed, 12)
        met.update(attrs.asdict(device.statistics), compacted=compacted, copied=copied)
    assert met["compacted"] > 10
    assert met["copied"] > 10
    assert met["sectors_lost"] > 100
    assert met["syncs_failed"] > 3


@pytest.mark.long
@pytest.mark.parametrize("seed", range(30))
def test_recovery_is_idempotent(seed):
    """I29: crashes during recovery do not change the recovered log, and it lacks no acknowledged
    entry.
    """
    random = Random(seed)
    life = Life(make_device(seed), random)
    life.work(seconds=0.02, writes=20)
    device = life.crash(power_cut=True)
    before = found_on(device)
    for _ in range(4):
        device = device.after_crash(power_cut=True, dying=lambda device=device: recover(device))
        assert found_on(device) == before
    life.check_next(Life(device, random))
