"""A sample of each kind of fault, and a scenario to inject them into."""

from flowactor.simulation.faults import (
    BitFlip,
    Block,
    ClockDrift,
    ClockJump,
    ClockOffset,
    Crash,
    DiskFull,
    DiskSlow,
    DiskStall,
    Duplicate,
    Loss,
    MisdirectedWrite,
    Partition,
    Pause,
    PowerCut,
    Reorder,
    Reset,
    SlowLink,
    SyncError,
    Wipe,
)
from flowactor.simulation.scenario import Read, Scenario, Start, Write
from tests.simulation.flows import APP

FAULTS = {
    "crash": (Crash(1, at=1.0, until=2.0), Crash(2, at=2.1, until=3.0)),
    "power-cut": (PowerCut((1, 2, 3), at=1.5, until=2.0),),
    "pause": (Pause(1, at=1.0, until=2.5),),
    "wipe": (Wipe(2, at=2.0, until=2.5),),
    "partition": (Partition(((1,), (2, 3)), at=1.0, until=3.0),),
    "block": (Block(1, 2, at=1.0, until=2.0), Block(1, 3, at=1.0, until=2.0)),
    "slow-link": (SlowLink(1, 2, 0.2, at=1.0, until=3.0),),
    "loss": (Loss(1, 2, 0.5, at=0.5, until=3.0),),
    "duplicate": (Duplicate(1, 2, 0.5, at=0.5, until=3.0),),
    "reorder": (Reorder(1, 2, at=0.5, until=3.0),),
    "reset": (Reset(1, 2, at=1.0), Reset(2, 3, at=1.5)),
    "clock-offset": (ClockOffset(1, 3600.0, at=0.5, until=2.0),),
    "clock-drift": (ClockDrift(2, 1.5, at=0.5, until=2.0),),
    "clock-jump": (ClockJump(1, -3600.0, at=1.0),),
    "disk-slow": (DiskSlow(1, 0.2, at=0.5, until=2.0),),
    "disk-stall": (DiskStall(1, at=1.0, until=3.0),),
    "sync-error": (SyncError(1, at=1.0), SyncError(2, at=1.5, until=2.7, lasting=True)),
    "disk-full": (DiskFull(1, at=1.0, until=2.0),),
    "bit-flip": (BitFlip(1, 0.5, at=1.5), Crash(1, at=1.6, until=2.0)),
    "misdirected-write": (MisdirectedWrite(1, 0.5, at=1.0), Crash(1, at=2.0, until=2.5)),
}
ACTS = (
    Start(0.5, "Order", "order-1", (4,)),
    Start(0.9, "Order", "order-2", (3,), client=2),
    Write(1.0, "x", 1),
    Write(1.6, "x", 2, client=2),
    Read(1.7, "x", client=3),
    Read(2.8, "x"),
)


def paid_once(world):
    """Every part of every order is paid exactly once, and all orders are complete."""
    payments = world.ledger("payments")
    payments.check_each_step_once()
    assert sorted(payments.values) == [0, 0, 1, 1, 2, 2, 3]
    assert world.results == {"order-1": 4, "order-2": 3}


def scenario(*faults, **changes):
    told = {"app": APP, "seed": 7, "acts": ACTS, "faults": faults, "seconds": 4.0}
    return Scenario(**(told | {"sockets": False, "invariants": (paid_once,)} | changes))
