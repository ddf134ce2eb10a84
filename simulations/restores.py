"""Tests backups and restores under faults, while runs in different groups exchange messages."""

from itertools import count
from random import Random
from typing import Final

import flowactor as fa
from flowactor.identity import slot_of
from flowactor.simulation.changes import Change
from flowactor.simulation.faults import Disaster, Fault, SlowLink
from flowactor.simulation.generate.scenarios import draw_fault_plan
from flowactor.simulation.orders import Drain, Found, Shift, Tune
from flowactor.simulation.scenario import Scenario, Start

SECONDS: Final = 5.0
BEGIN: Final = 2.0
"""By this time the groups exist, and the messages and backups begin."""
WORDS: Final = 35
KINDS: Final = ("crash", "power-cut", "pause", "partition", "block", "reset", "disk-slow")


@fa.workflow
class Listener:
    """Counts the signals that it gets."""

    def __init__(self) -> None:
        self.heard = 0

    async def run(self, words: int) -> int:
        await fa.wait_condition(lambda: self.heard >= words)
        return self.heard

    @fa.signal
    def hear(self) -> None:
        """Count a signal."""
        self.heard += 1


@fa.workflow
class Talker:
    """Sends a steady stream of signals to a child, which has this workflow id."""

    async def run(self, child: str) -> int:
        listener = await fa.start_child(Listener.run, WORDS, id=child)
        for _ in range(WORDS):
            await listener.signal(Listener.hear)
            await fa.sleep(0.1)
        return await listener.result()


APP: Final = fa.App([Talker, Listener])


def _id_in(name: str, side: int) -> str:
    """A workflow id in an even or an odd slot."""
    return next(each for n in count() if slot_of(each := f"{name} {n}") % 2 == side)


TALKERS: Final = tuple(
    Start(BEGIN, "Talker", _id_in("talker", side), (_id_in("listener", 1 - side),))
    for side in (0, 1)
)
"""Signals from even to odd slots, and from odd to even slots."""


def draw_restore(seed: int) -> Scenario:
    """Two execution groups on four nodes, each of which has a slow link to one other node.

    So a backup often reaches some leaders much later than others, while messages between the groups
    take a faster way. Half of the seeds add random faults.
    """
    rng = Random(f"disaster {seed}")
    order, delay = rng.sample(range(1, 5), 4), rng.choice((0.15, 0.4, 0.5))
    faults: list[Fault] = [
        Disaster(BEGIN),
        SlowLink(order[0], order[1], delay, BEGIN),
        SlowLink(order[2], order[3], delay, BEGIN),
    ]
    if rng.random() < 0.5:
        faults += draw_fault_plan(seed, nodes=4, kinds=KINDS, seconds=SECONDS).faults
    late = round(rng.uniform(BEGIN + 1, SECONDS), 3)
    changes: list[Change] = [
        Tune((("automatic", 0), ("balanced", 0)), 0.1),
        Found(tuple(rng.sample(range(1, 5), 3)), 0.2),
        Shift(1, 0.3),
        rng.choice(
            (Shift(0, late, 8), Shift(1, late, 8, 1), Found((1, 2, 3), late), Drain(0, late))
        ),
    ]
    return Scenario(
        app=APP,
        nodes=4,
        seed=seed,
        acts=TALKERS,
        faults=tuple(sorted(faults, key=lambda fault: fault.at)),
        changes=tuple(changes),
        seconds=SECONDS,
        sockets=False,
    )
