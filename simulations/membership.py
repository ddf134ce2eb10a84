"""Generates random membership changes and operator commands for groups and hash slots."""

import math
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Final

from attrs import evolve, frozen

from flowactor.errors import ConfigurationError
from flowactor.limits import OWNER_LEASE_SECONDS
from flowactor.simulation.changes import (
    Change,
    Join,
    Remove,
    Replace,
    Reshape,
    Restart,
    check_changes,
)
from flowactor.simulation.faults import Crash, Fault
from flowactor.simulation.orders import (
    Abort,
    Dismiss,
    Drain,
    Enlist,
    Found,
    Order,
    Shift,
    Split,
    Tune,
)

SIZES: Final = ((1, 2), (1, 4), (1, 2), (3, 0), (3, 0), (3, 1), (3, 2), (3, 3), (5, 0), (5, 1))
"""(founders, machines that join later)"""
ORDERS: Final = ("split", "split", "shift", "shift", "shift", "drain", "found", "abort", "members")
"""Kinds of order, repeated according to their weight."""
SETTINGS_PRESETS: Final = (
    (("slots_per_move", 16),),
    (("slots_per_move", 100), ("balanced", 0)),
    (("slots_per_move", 1000),),
    (("replace_after_seconds", 2),),
    (("automatic", 0), ("slots_per_move", 200)),
    (("group_size_target", 2), ("group_size_min", 1), ("group_size_max", 4), ("split_size", 2)),
    (("group_size_min", 1), ("group_size_max", 4), ("split_size", 1), ("shared", 0)),
    (("management_voters_max", 1),),
)
"""Sets of cluster settings. Some runs apply one of them."""
INTERRUPT_RATE: Final = 40.0
"""Rate per second of events that should interrupt what has just begun. A slot migration takes about
50 ms.
"""
ATTEMPTS: Final = 4
"""Attempts to find a time at which a node is not already down."""


@frozen
class MembershipPlan:
    """Size of a cluster.

    Attributes:
        nodes: number of founders.
        joining: number of machines that join later.
    """

    nodes: int
    joining: int

    @property
    def machines(self) -> int:
        """Total number of machines."""
        return self.nodes + self.joining


def draw_membership(rng: Random) -> MembershipPlan:
    """Draw the size of the cluster."""
    return MembershipPlan(*rng.choice(SIZES))


def draw_changes(
    rng: Random, plan: MembershipPlan, faults: Iterable[Fault], seconds: float
) -> tuple[Change, ...]:
    """Draw changes that are compatible with the faults, sorted by time. Every joining machine
    gets a ``Join``.

    Depending on the run, changes happen all at once, one after another, or at any time.

    Args:
        rng: source of randomness.
        plan: size of the cluster.
        faults: faults on the same machines.
        seconds: period in which all changes begin.
    """
    return _ChangeDrawer(rng, plan, tuple(faults), seconds).all()


def draw_faults_of_changes(
    rng: Random,
    plan: MembershipPlan,
    changes: Sequence[Change],
    faults: Iterable[Fault],
    seconds: float,
) -> tuple[Crash, ...]:
    """Crash half of the joining or leaving nodes shortly after they begin, if they are not already
    down.

    Args:
        rng: source of randomness.
        plan: size of the cluster.
        changes: changes of the cluster.
        faults: faults on the same machines.
        seconds: period in which the crashes begin and end.
    """
    kills: list[Crash] = []
    for change in changes:
        if not isinstance(change, Join | Remove) or rng.random() < 0.5:
            continue
        at = round(change.at + rng.choice((0.02, 0.1, 0.5)) * (0.2 + rng.random()), 3)
        until = round(at + rng.choice((0.1, 1.0, 3.0)) * (0.2 + rng.random()), 3)
        if until < seconds:
            kills.append(Crash(change.node, at, until))
    return _compatible(kills, plan, changes, faults)


def draw_absences(
    rng: Random,
    plan: MembershipPlan,
    changes: Sequence[Change],
    faults: Iterable[Fault],
    seconds: float,
) -> tuple[Crash, ...]:
    """Crash most nodes shortly before they are removed, if they are not already down. By then they
    have been silent for an owner lease and are evicted at once. They come back after their
    removal.

    Args:
        rng: source of randomness.
        plan: size of the cluster.
        changes: changes of the cluster.
        faults: faults on the same machines.
        seconds: end of the fault phase.
    """
    absences: list[Crash] = []
    for change in changes:
        if not isinstance(change, Remove) or rng.random() < 0.2:
            continue
        at = round(change.at - OWNER_LEASE_SECONDS - rng.uniform(0.3, 1.5), 3)
        until = round(change.at + rng.uniform(0.5, 2.0), 3)
        if at > 0:
            absences.append(Crash(change.node, at, until if until < seconds else None))
    return _compatible(absences, plan, changes, faults)


def _compatible(
    crashes: Iterable[Crash],
    plan: MembershipPlan,
    changes: Sequence[Change],
    faults: Iterable[Fault],
) -> tuple[Crash, ...]:
    """The crashes that are compatible with all changes, faults and earlier crashes."""
    known = tuple(faults)
    fitting: list[Crash] = []
    for crash in crashes:
        try:
            check_changes(changes, (*known, *fitting, crash), plan.nodes)
        except ConfigurationError:
            continue
        fitting.append(crash)
    return tuple(fitting)


def draw_orders(rng: Random, plan: MembershipPlan, seconds: float) -> tuple[Order, ...]:
    """Draw orders about groups and slots, sorted by time.

    The first order usually creates a second group, because slots need somewhere to move. Half of
    the following orders come soon after the previous one, to interrupt what it began.

    Args:
        rng: source of randomness.
        plan: size of the cluster.
        seconds: period in which all orders are given.
    """
    orders: list[Order] = []
    if plan.joining:  # the usual wait of a new machine is longer than any run
        orders.append(Tune((("new_group_after_seconds", 1),), 0.4))
    if rng.random() < 0.6:
        orders.append(
            Tune(rng.choice(SETTINGS_PRESETS), _milliseconds(rng.uniform(0, seconds / 2)))
        )
    at = rng.uniform(0.5, seconds / 2)
    kind = "split" if rng.random() < 0.8 else rng.choice(ORDERS)
    for _ in range(rng.randint(1, 6)):
        if kind == "abort":  # begin a migration that can be aborted
            orders.append(_order(rng, "shift", plan, min(_milliseconds(at), seconds)))
            at += rng.uniform(0.005, 0.05)
        orders.append(_order(rng, kind, plan, min(_milliseconds(at), seconds)))
        at += rng.expovariate(INTERRUPT_RATE if rng.random() < 0.5 else 1.0)
        kind = rng.choice(ORDERS)
    return tuple(sorted(orders, key=lambda order: order.at))


def _order(rng: Random, kind: str, plan: MembershipPlan, at: float) -> Order:
    everyone, group = range(1, plan.machines + 1), rng.randrange(3)
    match kind:
        case "split":
            return Split(group, at)
        case "drain":
            return Drain(group, at)
        case "abort":
            return Abort(at)
        case "found":
            count = rng.randint(1, min(3, plan.machines))
            return Found(tuple(sorted(rng.sample(everyone, count))), at)
        case "members":
            what = rng.choice((Enlist, Dismiss))
            return what(rng.choice(everyone), group, at)
        case _:
            every = rng.choice((1, 2, 3, 16))
            return Shift(group, at, every, rng.randrange(every))


def _milliseconds(at: float) -> float:
    return math.floor(at * 1000) / 1000


def draw_shapes(rng: Random, nodes: int, seconds: float) -> tuple[Reshape, ...]:
    """Draw a series of voter sets for core depth. They follow each other so quickly that a new
    leader often begins the next change before the previous change is complete.

    Args:
        rng: source of randomness.
        nodes: number of nodes.
        seconds: period in which all changes happen.
    """
    shapes: list[Reshape] = []
    everyone, slowness = range(1, nodes + 1), rng.choice((0.2, 0.5, 2.0))
    at = rng.uniform(0.3, 1.5)
    while at < seconds - 0.1:
        until = min(round(at + rng.uniform(0.05, slowness), 3), seconds)
        least = rng.choice((1, nodes // 2 + 1, nodes // 2 + 1))
        voters = tuple(sorted(rng.sample(everyone, rng.randint(least, nodes))))
        at_once = rng.random() < 0.4
        shapes.append(Reshape(voters, _milliseconds(at), until, at_once=at_once))
        at = until + rng.uniform(0, slowness)
    if rng.random() < 1 / 3:
        shapes = [evolve(shape, alone=rng.random() < 0.5) for shape in shapes]
    return tuple(shapes)


class _ChangeDrawer:
    """Collects the changes of one run, each compatible with those before."""

    def __init__(
        self, rng: Random, plan: MembershipPlan, faults: tuple[Fault, ...], seconds: float
    ) -> None:
        self._rng: Final = rng
        self._plan: Final = plan
        self._faults: Final = faults
        self._seconds: Final = seconds
        self._changes: Final[list[Change]] = []
        self._timing: Final = rng.choice(("anywhere", "at once", "in turn"))
        self._moment = rng.uniform(0, seconds / 2)

    def all(self) -> tuple[Change, ...]:
        plan, rng = self._plan, self._rng
        for machine in range(plan.nodes + 1, plan.machines + 1):
            self._changes.append(Join(machine, self._at(), self._seeds(machine)))
        makers: list[Callable[[], Change]] = [self._remove, self._restart, self._restart]
        if plan.machines > 2:
            makers.append(self._replace)
        for _ in range(rng.randint(0 if plan.joining else 1, 4)):
            self._try(rng.choice(makers))
        return tuple(sorted(self._changes, key=lambda change: change.at))

    def _try(self, make: Callable[[], Change]) -> None:
        for _ in range(ATTEMPTS):
            changes = [*self._changes, make()]
            try:
                check_changes(changes, self._faults, self._plan.nodes)
            except ConfigurationError:
                continue
            self._changes[:] = changes
            return

    # -- times, targets and kinds

    def _at(self) -> float:
        match self._timing:
            case "at once":
                at = self._moment
            case "in turn":
                at = self._moment
                self._moment += self._rng.expovariate(1.0)
            case _:
                at = self._rng.uniform(0, self._seconds)
        return min(_milliseconds(at), self._seconds)

    def _until(self, at: float) -> float | None:
        until = round(at + self._rng.expovariate(1.0) + 0.05, 3)
        return until if until < self._seconds else None

    def _machine(self) -> int:
        return self._rng.randint(1, self._plan.machines)

    def _seeds(self, machine: int) -> tuple[int, ...]:
        """One or two other machines; the first is a founder if possible."""
        founders = [node for node in range(1, self._plan.nodes + 1) if node != machine]
        others = [node for node in range(1, self._plan.machines + 1) if node != machine]
        first = self._rng.choice(founders or others)
        return tuple(dict.fromkeys((first, self._rng.choice((first, *others)))))

    def _remove(self) -> Change:
        return Remove(self._machine(), self._at())

    def _restart(self) -> Change:
        at = self._at()
        return Restart(self._machine(), at, self._until(at), drain=int(at) % 3)

    def _replace(self) -> Change:
        at, machine = self._at(), self._machine()
        return Replace(machine, at, self._until(at), self._seeds(machine))
