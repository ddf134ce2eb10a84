"""The real log, state and identity of a node, over hundreds of crashes."""

from collections import Counter
from random import Random

import attrs
import pytest

from tests.simulation.disk.building import Life, found_on, make_device, recover
from tests.simulation.disk.crashing import lives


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
