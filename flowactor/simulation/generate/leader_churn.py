"""Fault schedules with frequent leader changes, in which each leader has entries that the others
lack.

Independent random faults rarely cause this: followers had to truncate their logs in only 1 of 30
runs. There are two schedules. With *churn*, each fault strikes the next node before the last has
recovered. In *handovers*, two nodes with fast clocks lead in turn, and each leader is cut off while
it has many entries to write.

One way to disturb a node may need several faults. For example, ``deaf`` blocks all links to the
node, and ``mute`` all links from it.
"""

from collections.abc import Iterator
from random import Random
from typing import Final

from flowactor.simulation.faults import (
    DOWN,
    Block,
    ClockDrift,
    Crash,
    DiskSlow,
    DiskStall,
    Fault,
    Partition,
    Pause,
    PowerCut,
    Reorder,
    SlowLink,
    kind_of,
)
from flowactor.simulation.scenario import Act, CompareAndSet, Read, Write

CLIENTS: Final = (1, 2, 3, 4)
KEYS: Final = "xyz"
FIRST_VALUE: Final = 1000
"""Lower bound of the values written here, so that they differ from other clients' values."""
BURST: Final = 60
FIRST_MILLISECONDS: Final = 800
ROUND_MILLISECONDS: Final = 2600
"""Duration of one handover: the leader is cut off, another one takes over, and goes down when the
first one is back.
"""
LAST_SECONDS: Final = 0.1
"""Strikes end at least this long before the period does, except that "late" adds a second."""

_STRIKES: Final = {
    "crash": "crash",
    "power": "power-cut",
    "pause": "pause",
    "stall": "disk-stall",
    "slow disk": "disk-slow",
    "alone": "partition",
    "deaf": "block",
    "mute": "block",
    "slow": "slow-link",
    "late": "slow-link",
    "overtaken": "reorder",
}
"""Strike -> its kind of fault."""
_WEIGHTS: Final = {"alone": 3}
# The strikes from "slow disk" on are not used on a single node, so the order above matters.
_NEED_OTHERS: Final = tuple(_STRIKES)[4:]


# -- churn ----------------------------------------------------------------------------------------


def draw_leader_churn(
    rng: Random, *, nodes: int, kinds: tuple[str, ...], seconds: float
) -> tuple[Fault, ...]:
    """Draw a series of faults, each of which begins before the last node has recovered.

    Args:
        rng: source of randomness.
        nodes: number of nodes.
        kinds: permitted kinds of fault. Returns nothing if churn uses none of them.
        seconds: period in which all faults begin and end.
    """
    strikes = [
        strike
        for strike, kind in _STRIKES.items()
        if kind in kinds and (nodes > 1 or strike not in _NEED_OTHERS)
        for _ in range(_WEIGHTS.get(strike, 1))
    ]
    if not strikes:
        return ()
    faults = [fault for fault in _weakness(rng, nodes) if kind_of(fault) in kinds]
    # Node -> the time at which its latest outage ends.
    up_from = dict.fromkeys(range(1, nodes + 1), 0.0)
    at = rng.uniform(0.2, 1.5)
    while at < seconds - 0.5:
        until = at + rng.choice((rng.uniform(0.05, 0.5), rng.uniform(0.5, 2.0)))
        node = rng.randint(1, nodes)
        end = round(min(until, seconds - LAST_SECONDS), 3)
        struck = _strike(rng.choice(strikes), nodes, node, round(at, 3), end)
        stops_process = isinstance(struck[0], (*DOWN, Pause))
        if not stops_process:
            faults += struck
        elif up_from[node] < at:  # a process that is still down cannot be stopped again
            up_from[node] = until
            faults += struck
        at += rng.uniform(0.1, 1.2 * (until - at))
    return tuple(sorted(faults, key=lambda fault: fault.at))


def _weakness(rng: Random, nodes: int) -> Iterator[Fault]:
    """A weakness that lasts for the whole run: one slow disk, or one node that answers late."""
    if nodes < 2:
        return
    weak = rng.randint(1, nodes)
    match rng.choice(("none", "disk", "disk", "links")):
        case "disk":
            # From time 0, each write takes up to 0.4 seconds longer.
            yield DiskSlow(weak, 0.4, 0.0)
        case "links":
            late = rng.choice((0.3, 2.0))
            for other in range(1, nodes + 1):
                if other != weak:
                    yield SlowLink(weak, other, late, 0.0)
        case _:
            pass


def _strike(strike: str, nodes: int, node: int, at: float, until: float) -> list[Fault]:
    """Faults for one strike on one node."""
    others = [other for other in range(1, nodes + 1) if other != node]
    match strike:
        case "crash":
            return [Crash(node, at, until)]
        case "power":
            return [PowerCut((node,), at, until)]
        case "pause":
            return [Pause(node, at, until)]
        case "stall":
            return [DiskStall(node, at, until)]
        case "slow disk":
            return [DiskSlow(node, 0.5, at, until)]
        case "alone":
            return [Partition(((node,), tuple(others)), at, until)]
        case "deaf":
            return [Block(other, node, at, until) for other in others]
        case "mute":
            return [Block(node, other, at, until) for other in others]
        case "slow":
            return [SlowLink(node, other, 1.0, at, until) for other in others]
        case "late":
            # Together, these are all links of the cluster.
            pairs = [(a, b) for a in range(1, nodes + 1) for b in others if a != b]
            pairs += [(other, node) for other in others]
            return [SlowLink(*pair, 1.2, at, until + 1.0) for pair in pairs]
        case _:
            pairs = [pair for other in others for pair in ((node, other), (other, node))]
            return [Reorder(*pair, at, until) for pair in pairs]


def draw_traffic(rng: Random, faults: tuple[Fault, ...], seconds: float) -> Iterator[Act]:
    """Client requests during churn, so that there is something to lose. They come either
    continuously, or in bursts when a fault begins; then a leader that is cut off has more entries
    than the others.
    """
    begins = sorted({fault.at for fault in faults if fault.at})
    moments: list[float] = []
    if begins and rng.random() < 0.5:
        for begin in begins:
            moments += [begin + rng.uniform(0, 0.5) for _ in range(BURST // 2)]
    else:
        at = 0.1
        while at < seconds:
            moments.append(at)
            at += rng.expovariate(15)
    for value, moment in enumerate(moments, FIRST_VALUE):
        at = min(round(moment, 3), seconds)
        name = rng.choice(KEYS)
        client = rng.choice(CLIENTS)
        match rng.choice(("read", "read", "write", "write", "compare")):
            case "read":
                yield Read(at, name, client)
            case "write":
                yield Write(at, name, value, client)
            case _:
                yield CompareAndSet(at, name, value, client)


# -- handovers ------------------------------------------------------------------------------------


def draw_handovers(
    rng: Random, *, nodes: int, kinds: tuple[str, ...], seconds: float
) -> tuple[Fault, ...]:
    """Draw handovers: a leader is cut off with many unwritten entries, and returns as its successor
    goes down. The candidates then include one with many old entries and one with few new ones.

    Who leads cannot be known in advance, but fast clocks make it likely. Arguments are the same as
    for ``draw_leader_churn``. Returns nothing for fewer than three nodes or too short a period.
    """
    if nodes < 3 or not {"clock-drift", "partition"} <= set(kinds):
        return ()
    first, second, *others = rng.sample(range(1, nodes + 1), nodes)
    # From time 0, these clocks run at 2 and 1.4 times the true speed.
    faults: list[Fault] = [ClockDrift(first, 2.0, 0.0), ClockDrift(second, 1.4, 0.0)]
    begins = _rounds(seconds)
    has_late_writes = {"disk-stall", "disk-slow"} <= set(kinds) and rng.random() < 1 / 4
    # The roles are only presumed: a node with a fast clock tends to start its election first.
    for round_number, begin in enumerate(begins):
        if has_late_writes:
            leader, successor = (first, second) if round_number % 2 == 0 else (second, first)
            faults += _late_writes(rng, leader, tuple(sorted((successor, *others))), begin)
            continue
        leader, successor = rng.choice(((first, second), (first, second), (second, first)))
        reconnect_at = round(begin + rng.uniform(1.0, 1.8), 3)
        majority = tuple(sorted((successor, *others)))
        faults.append(Partition(((leader,), majority), begin, reconnect_at))
        if rng.random() < 0.6 and "disk-stall" in kinds:
            faults.append(DiskStall(leader, begin, round(reconnect_at + 0.3, 3)))
        if rng.random() < 0.7 and "crash" in kinds:
            faults.append(Crash(successor, round(reconnect_at - 0.1, 3), round(begin + 2.5, 3)))
    return tuple(sorted(faults, key=lambda fault: fault.at)) if begins else ()


def _late_writes(rng: Random, away: int, rest: tuple[int, ...], begin: float) -> tuple[Fault, ...]:
    """The disk of the leader stalls while it has much to write. The leader returns in time to be
    asked for its vote, and receives its successor's first entry while its own are still being
    written.
    """
    reconnect_at, stall_end = begin + rng.uniform(0.4, 0.8), begin + rng.uniform(0.6, 1.2)
    return (
        Partition(((away,), rest), begin, round(reconnect_at, 3)),
        DiskStall(away, begin, round(stall_end, 3)),
        DiskSlow(away, 0.5, begin, round(begin + 2.0, 3)),
    )


def draw_bursts(rng: Random, seconds: float) -> Iterator[Act]:
    """Bursts of writes, each at the moment when a leader is cut off."""
    # One early write lets each client open its session before the first handover.
    for client in CLIENTS:
        yield Write(0.6, "x", FIRST_VALUE - client, client)
    for round_number, begin in enumerate(_rounds(seconds)):
        for number in range(BURST):
            at = round(begin + 0.001 + 0.005 * number, 3)
            client = rng.choice(CLIENTS)
            yield Write(at, rng.choice(KEYS), FIRST_VALUE + round_number * BURST + number, client)


def _rounds(seconds: float) -> list[float]:
    """Start times of all handovers that fit into the period."""
    last = round(seconds * 1000) - ROUND_MILLISECONDS
    return [begin / 1000 for begin in range(FIRST_MILLISECONDS, last + 1, ROUND_MILLISECONDS)]
