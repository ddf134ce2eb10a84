"""Lasting impairments under which a cluster must still make progress.

Independent faults rarely combine into these. Two one-way blocks can leave a leader without a quorum
although every node is heard by some other. Or all disks are slow at once. A single wall clock that
stays wrong for the whole run is also drawn here.
"""

from random import Random
from typing import Final

from flowactor.simulation.faults import Block, ClockJump, DiskSlow, Fault, kind_of

# The probability that a simulation draws an impairment.
ODDS: Final = 1 / 8
SECONDS_MIN: Final = 3.0
"""Long enough for an election, and for a leader to notice that it has lost its followers."""
WRITE_SECONDS: Final = (0.6, 2.0, 5.0)
"""Maximum delay of a write while all disks are slow."""
CLOCK_ODDS: Final = 1 / 4
OFF_SECONDS: Final = (300, 3600, 86_400, 3 * 86_400)
"""Error of a wrong wall clock, in seconds, in either direction."""


def draw_impairment(
    rng: Random, *, nodes: int, kinds: tuple[str, ...], seconds: float
) -> tuple[Fault, ...]:
    """Draw the impairment of one run; most runs have none.

    Args:
        rng: source of randomness. Should be a separate stream, so that other faults stay the
            same.
        nodes: number of nodes.
        kinds: permitted kinds of fault, from ``KINDS``.
        seconds: period in which the impairment begins, in virtual time.
    """
    if rng.random() >= ODDS or seconds <= SECONDS_MIN:
        return ()
    at = round(rng.uniform(0, seconds - SECONDS_MIN), 3)
    end = round(at + SECONDS_MIN + rng.uniform(0, seconds), 3)
    # None means that the impairment lasts until the fault phase ends.
    until = end if end < seconds else None
    faults: tuple[Fault, ...]
    if nodes > 2 and rng.random() < 1 / 2:
        # ``half_heard`` cannot reach ``deaf``, and receives nothing from ``mute``.
        half_heard, deaf, mute = rng.sample(range(1, nodes + 1), 3)
        faults = (Block(half_heard, deaf, at, until), Block(mute, half_heard, at, until))
    else:
        slow = rng.choice(WRITE_SECONDS)
        faults = tuple(DiskSlow(node, slow, at, until) for node in range(1, nodes + 1))
    return faults if kind_of(faults[0]) in kinds else ()


def draw_wrong_clock(
    rng: Random, *, nodes: int, kinds: tuple[str, ...], seconds: float
) -> tuple[Fault, ...]:
    """In some runs, one wall clock is wrong by minutes to days. It is a minority, so no timer may
    fire early or late because of it.

    Args:
        rng: source of randomness, as for ``draw_impairment``.
        nodes: number of nodes.
        kinds: permitted kinds of fault, from ``KINDS``.
        seconds: period in which the error begins, in virtual time. It lasts until the end of the
            run.
    """
    if rng.random() >= CLOCK_ODDS or nodes < 3 or "clock-jump" not in kinds:
        return ()
    off = rng.choice((-1, 1)) * rng.choice(OFF_SECONDS)
    at = rng.choice((0.0, round(rng.uniform(0, seconds), 3)))
    return (ClockJump(rng.randint(1, nodes), off, at),)
