"""Runs a series of processes that crash on an unreliable simulated disk."""

from random import Random

from tests.simulation.disk.building import ONE, Life, make_device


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
