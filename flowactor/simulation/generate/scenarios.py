"""Draws a whole random scenario from one seed.

With uniform odds every run looks the same and rare states stay rare. So each run first draws a
*style*, which decides how skewed it is: which kinds of fault occur (in some runs none), how many,
whether they are spread out, clustered around one moment or follow each other, and whether they
prefer one node.

Half of the runs use a special schedule instead, which keeps any leader from staying in office
(``leader_churn``).
"""

import math
from collections.abc import Callable, Iterable, Sequence
from itertools import combinations
from random import Random
from typing import Any, Final

from attrs import frozen

from flowactor.simulation.faults import (
    DOWN,
    KINDS,
    WORKER_KINDS,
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
    Fault,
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
    WorkerFault,
    WorkerPartition,
    end_of,
    nodes_of,
    overlap_on_a_worker,
)
from flowactor.simulation.generate.client_load import draw_acts
from flowactor.simulation.generate.impairments import draw_impairment, draw_wrong_clock
from flowactor.simulation.generate.leader_churn import (
    draw_bursts,
    draw_handovers,
    draw_leader_churn,
    draw_traffic,
)
from flowactor.simulation.generate.limits import draw_idle_runs, draw_late_code, draw_warm_seconds
from flowactor.simulation.scenario import Act, Invariant, Scenario
from flowactor.simulation.workers.labels import worker_names
from flowactor.workflow import App

SCHEDULES: Final = ("mixed", "mixed", "mixed", "churn", "churn", "handovers")
"""Styles of fault schedule, repeated according to their weight."""
CHURN_SECONDS_MAX: Final = 15.0
"""Longest period with leader churn, which produces events all the time."""
UPGRADES: Final = 1 / 4
"""Share of runs in which some nodes start with the previous version."""
FIRST_BATCHES: Final = 20_000
"""Range of batch numbers from which single shuffled batches are drawn."""
ATTEMPTS: Final = 4
"""Attempts to find a time at which a node is not already down."""


def draw_scenario(
    app: App,
    seed: int,
    *,
    workflow: str,
    arguments: tuple[Any, ...] = (),
    nodes: int = 3,
    kinds: tuple[str, ...] = tuple(KINDS),
    seconds: float = 10.0,
    healing_seconds: float = 60.0,
    cancels: bool = False,
    invariants: tuple[Invariant, ...] = (),
    sockets: bool = True,
    upgrades: bool = False,
    worker_app: App | None = None,
) -> Scenario:
    """Draw the scenario of a seed. Equal arguments give the same scenario in every process.

    After the fault phase a majority of the nodes can always work: only a minority may lose synced
    data permanently.

    Args:
        app: the workflows.
        seed: decides everything the other arguments leave open, and seeds the run itself.
        workflow: type name of the workflow to start.
        arguments: arguments of each run, as plain JSON-like values.
        nodes: number of nodes.
        kinds: permitted kinds of fault, from ``faults.KINDS``.
        seconds: length of the fault phase, in virtual time.
        healing_seconds: time limit for recovery, in virtual time.
        cancels: also cancel or terminate some runs.
        invariants: the user's own checks.
        sockets: see ``Scenario``.
        upgrades: in some runs nodes begin with the previous version, which lacks newer features.
        worker_app: see ``Scenario``.

    Raises:
        UnknownWorkflowType: the app has no such workflow.
    """
    # Each part has its own stream of randomness, so changing one does not affect the others.
    plan = draw_fault_plan(seed, nodes=nodes, kinds=kinds, seconds=seconds)
    acts = draw_acts(
        Random(f"acts {seed}"), app.get(workflow), arguments, seconds=seconds, cancels=cancels
    )
    workers = list(worker_names(app, worker_app))
    worker_faults = draw_worker_faults(seed, workers, nodes=nodes, kinds=kinds, seconds=seconds)
    return Scenario(
        app=app,
        worker_app=worker_app,
        nodes=nodes,
        seed=seed,
        acts=plan.beside(acts),
        faults=tuple(sorted((*plan.faults, *worker_faults), key=lambda fault: fault.at)),
        seconds=seconds,
        healing_seconds=healing_seconds,
        core=plan.core,
        old=draw_old(Random(f"versions {seed}"), nodes) if upgrades else (),
        idle_runs=draw_idle_runs(Random(f"idle runs {seed}")),
        late_code=draw_late_code(Random(f"late code {seed}")),
        warm_seconds=draw_warm_seconds(Random(f"warm standbys {seed}")),
        invariants=invariants,
        sockets=sockets,
        deviations=draw_deviations(Random(f"deviations {seed}")),
    )


@frozen
class FaultPlan:
    """The faults of a run, with client requests that suit them.

    Attributes:
        schedule: ``mixed``, ``churn`` or ``handovers``.
        faults: the faults, sorted by time.
        core: the nodes that are healed; empty means all.
        acts: client requests that give the leaders entries to lose.
    """

    schedule: str
    faults: tuple[Fault, ...]
    core: tuple[int, ...]
    acts: tuple[Act, ...] = ()

    def beside(self, acts: Iterable[Act]) -> tuple[Act, ...]:
        """Merge other requests with the plan's requests, sorted by time."""
        return tuple(sorted((*acts, *self.acts), key=lambda act: act.at))


def draw_fault_plan(seed: int, *, nodes: int, kinds: tuple[str, ...], seconds: float) -> FaultPlan:
    """Draw the faults of a seed.

    Args:
        seed: source of randomness.
        nodes: number of nodes.
        kinds: permitted kinds of fault, from ``KINDS``.
        seconds: length of the fault phase, in virtual time.
    """
    rng = Random(f"faults {seed}")
    schedule = rng.choice(SCHEDULES)
    faults: tuple[Fault, ...] = ()
    # ``draw_bursts`` and ``draw_traffic`` are generators. They draw from ``rng`` only in the last
    # line, and not at all if the schedule falls back to "mixed".
    acts: Iterable[Act] = ()
    churn_seconds = min(seconds, CHURN_SECONDS_MAX)
    if schedule == "handovers":
        faults = draw_handovers(rng, nodes=nodes, kinds=kinds, seconds=churn_seconds)
        acts = draw_bursts(rng, churn_seconds)
    elif schedule == "churn":
        faults = draw_leader_churn(rng, nodes=nodes, kinds=kinds, seconds=churn_seconds)
        acts = draw_traffic(rng, faults, churn_seconds)
    if not faults:  # the special schedule is impossible with these nodes or kinds
        schedule = "mixed"
        acts = ()
        faults = draw_faults(rng, nodes=nodes, kinds=kinds, seconds=seconds)
    core = draw_core(Random(f"core {seed}"), nodes, faults)
    lasting = [
        fault
        for name, draw in (("impairment", draw_impairment), ("clock", draw_wrong_clock))
        for fault in draw(Random(f"{name} {seed}"), nodes=nodes, kinds=kinds, seconds=seconds)
    ]
    faults = tuple(sorted((*faults, *lasting), key=lambda fault: fault.at))
    return FaultPlan(schedule, faults, core, tuple(acts))


def lost_nodes(faults: Iterable[Fault]) -> tuple[int, ...]:
    """Nodes that may never work again, because their disks may lose synced data."""
    lost = [
        fault.node
        for fault in faults
        if isinstance(fault, Wipe | BitFlip | MisdirectedWrite)
        or (isinstance(fault, SyncError) and fault.lasting)
    ]
    return tuple(sorted(set(lost)))


def draw_core(rng: Random, nodes: int, faults: tuple[Fault, ...]) -> tuple[int, ...]:
    """In some runs, heal only a bare majority, chosen among the nodes that can recover."""
    if not faults or nodes < 3 or rng.random() > 1 / 6:
        return ()
    lost = lost_nodes(faults)
    able = [node for node in range(1, nodes + 1) if node not in lost]
    return tuple(sorted(rng.sample(able, nodes // 2 + 1)))


def draw_old(rng: Random, nodes: int) -> tuple[int, ...]:
    """In some runs, random nodes start with the previous version and are upgraded later."""
    if rng.random() > UPGRADES:
        return ()
    return tuple(sorted(rng.sample(range(1, nodes + 1), rng.randint(1, nodes))))


def draw_deviations(rng: Random) -> frozenset[int] | None:
    """Shuffle all task batches (None), no batch, or a few."""
    form = rng.choice(("all", "all", "none", "few"))
    if form == "all":
        return None
    few = rng.randint(1, 40) if form == "few" else 0
    return frozenset(rng.sample(range(FIRST_BATCHES), few))


# -- styles -------------------------------------------------------------------------------------


@frozen
class FaultStyle:
    """The skew of the faults in one run.

    Attributes:
        kinds: kinds of fault that occur.
        count: number of draws; one may yield several faults.
        rhythm: ``anywhere``, ``huddled`` around ``moment``, or ``chasing`` the previous fault.
        moment: in seconds.
        longest: maximum duration of a fault, in seconds.
        victim: the node that most faults strike, or 0.
        doomed: nodes whose disks may lose synced data; a minority.
    """

    kinds: tuple[str, ...]
    count: int
    rhythm: str
    moment: float
    longest: float
    victim: int
    doomed: tuple[int, ...]


def _draw_style(rng: Random, nodes: int, kinds: tuple[str, ...], seconds: float) -> FaultStyle:
    everyone = range(1, nodes + 1)
    minority_size = (nodes - 1) // 2
    return FaultStyle(
        kinds=_subset(rng, kinds),
        count=rng.randint(1, rng.choice((1, 3, 3, 8, 8, 24))),
        rhythm=rng.choice(("anywhere", "huddled", "chasing")),
        moment=rng.uniform(0, seconds),
        longest=_skewed(rng, 0.1, 2 * seconds),
        victim=rng.choice(everyone) if rng.random() < 1 / 3 else 0,
        doomed=tuple(rng.sample(everyone, rng.randint(0, minority_size))),
    )


def _subset(rng: Random, kinds: tuple[str, ...]) -> tuple[str, ...]:
    """Kinds of fault for one run: none, one, a few, each with even odds, or all."""
    form = rng.choices(("none", "one", "few", "even", "all"), (1, 3, 3, 2, 1))[0]
    if form == "none" or not kinds:
        return ()
    if form == "all":
        return kinds
    if form == "even":
        return tuple(kind for kind in kinds if rng.random() < 0.5)
    most = 1 if form == "one" else 4
    return tuple(rng.sample(kinds, rng.randint(1, min(most, len(kinds)))))


def _skewed(rng: Random, low: float, high: float) -> float:
    """Draw from a log-uniform distribution: every order of magnitude is equally likely."""
    return low * math.pow(max(high, low) / low, rng.random())


def _round(seconds: float) -> float:
    return round(seconds, 3)


# -- faults -------------------------------------------------------------------------------------


def draw_faults(
    rng: Random, *, nodes: int, kinds: tuple[str, ...], seconds: float
) -> tuple[Fault, ...]:
    """Draw a schedule that satisfies ``check_faults``, sorted by time.

    Args:
        rng: source of randomness.
        nodes: number of nodes.
        kinds: permitted kinds of fault, from ``KINDS``.
        seconds: period in which all faults begin.
    """
    drawer = _FaultDrawer(rng, nodes, seconds, _draw_style(rng, nodes, kinds, seconds))
    return tuple(sorted(drawer.deal(), key=lambda fault: fault.at))


class _FaultDrawer:
    """Draws the faults of one run, and keeps track of which nodes are down when."""

    def __init__(self, rng: Random, nodes: int, seconds: float, style: FaultStyle) -> None:
        self.rng: Final = rng
        self.everyone: Final = tuple(range(1, nodes + 1))
        self.seconds: Final = seconds
        self.style: Final = style
        # Node -> (start, end) of each period in which it is down or paused.
        self.down: Final[dict[int, list[tuple[float, float]]]] = {n: [] for n in self.everyone}
        # The start or the end of the previous fault, which the ``chasing`` rhythm follows.
        self.last = style.moment

    def deal(self) -> Iterable[Fault]:
        if not self.style.kinds:
            return
        for _ in range(self.style.count):
            kind = self.rng.choice(self.style.kinds)
            for fault in self._draw_fitting(kind):
                self._note(fault)
                yield fault

    def _draw_fitting(self, kind: str) -> list[Fault]:
        """Draw faults that do not clash with earlier outages. Return none if all attempts clash."""
        for _ in range(ATTEMPTS):
            drawn = self._draw(kind)
            if all(map(self._fits, drawn)):
                return drawn
        return []

    def _fits(self, fault: Fault) -> bool:
        """A node that is already down or paused cannot be stopped again."""
        if not isinstance(fault, (*DOWN, Pause)):
            return True
        ends = end_of(fault, float("inf"))
        return all(
            ends <= outage_start or outage_end <= fault.at
            for node in nodes_of(fault)
            for outage_start, outage_end in self.down[node]
        )

    def _note(self, fault: Fault) -> None:
        self.last = self.rng.choice((fault.at, min(end_of(fault, self.seconds), self.seconds)))
        if isinstance(fault, (*DOWN, Pause)):
            for node in nodes_of(fault):
                self.down[node].append((fault.at, end_of(fault, float("inf"))))

    # -- times and targets

    def _at(self) -> float:
        match self.style.rhythm:
            case "huddled":
                at = self.style.moment + self.rng.gauss(0, 0.3)
            case "chasing":
                at = self.last + self.rng.expovariate(4)
            case _:
                at = self.rng.uniform(0, self.seconds)
        if not 0 <= at < self.seconds:
            at = self.rng.uniform(0, self.seconds)
        return min(_round(at), self.seconds)

    def _until(self, at: float) -> float | None:
        """Draw the end of a fault. None means that it lasts until the fault phase ends."""
        until = _round(at + _skewed(self.rng, 0.02, self.style.longest))
        return until if at < until < self.seconds else None

    def _node(self) -> int:
        if self.style.victim and self.rng.random() < 3 / 4:
            return self.style.victim
        return self.rng.choice(self.everyone)

    def _machines(self) -> tuple[int, ...]:
        """Machines that lose power together: one, some, or all."""
        count = self.rng.choice((1, self.rng.choice(self.everyone), len(self.everyone)))
        return tuple(sorted(self.rng.sample(self.everyone, count)))

    def _links(self) -> list[tuple[int, int]]:
        """Links to disturb: one direction, both, all outgoing or all incoming links of a node."""
        if len(self.everyone) < 2:
            return []
        one = self._node()
        others = [node for node in self.everyone if node != one]
        other = self.rng.choice(others)
        match self.rng.choice(("one way", "one way", "other way", "both", "out", "in")):
            case "one way":
                return [(one, other)]
            case "other way":
                return [(other, one)]
            case "both":
                return [(one, other), (other, one)]
            case "out":
                return [(one, node) for node in others]
            case _:
                return [(node, one) for node in others]

    # -- kinds of fault

    def _draw(self, kind: str) -> list[Fault]:
        """Draw one disturbance of this kind, which may consist of several faults.

        Each of the four methods returns None for a kind that it does not handle, and an empty list
        if there is no possible target. Some draw random numbers even for other kinds, so changing
        their order changes the scenarios of existing seeds.
        """
        at = self._at()
        until = self._until(at)
        for draw in (self._process, self._network, self._clock, self._disk):
            drawn = draw(kind, at, until)
            if drawn is not None:
                return drawn
        raise AssertionError(f"nobody draws {kind}")

    def _process(self, kind: str, at: float, until: float | None) -> list[Fault] | None:
        match kind:
            case "crash":
                return [Crash(self._node(), at, until)]
            case "power-cut":
                return [PowerCut(self._machines(), at, until)]
            case "pause":
                return [Pause(self._node(), at, until)]
            case "wipe":
                return [Wipe(node, at, until) for node in self._sacrificed_node()]
        return None

    def _network(self, kind: str, at: float, until: float | None) -> list[Fault] | None:
        rng = self.rng
        links = self._links()
        match kind:
            case "partition":
                sides = draw_partition(rng, len(self.everyone))
                return [Partition(sides, at, until)] if sides else []
            case "block":
                return [Block(*link, at, until) for link in links]
            case "slow-link":
                slow = _round(_skewed(rng, 0.01, 5))
                return [SlowLink(*link, slow, at, until) for link in links]
            case "loss":
                odds = self._odds()
                return [Loss(*link, odds, at, until) for link in links]
            case "duplicate":
                odds = self._odds()
                return [Duplicate(*link, odds, at, until) for link in links]
            case "reorder":
                return [Reorder(*link, at, until) for link in links]
            case "reset":
                return [Reset(*link, at) for link in links[:1]]
        return None

    def _clock(self, kind: str, at: float, until: float | None) -> list[Fault] | None:
        rng = self.rng
        error_seconds = _round(rng.choice((-1, 1)) * _skewed(rng, 0.01, 7200))
        match kind:
            case "clock-offset":
                return [ClockOffset(self._node(), error_seconds, at, until)]
            case "clock-jump":
                return [ClockJump(self._node(), error_seconds, at)]
            case "clock-drift":
                rate = 2 ** rng.choice((rng.gauss(0, 0.01), rng.uniform(-2, 2)))
                return [ClockDrift(self._node(), _round(rate), at, until)]
        return None

    def _disk(self, kind: str, at: float, until: float | None) -> list[Fault] | None:
        rng = self.rng
        match kind:
            case "disk-slow":
                slow = _round(_skewed(rng, 0.005, 3))
                return [DiskSlow(self._node(), slow, at, until)]
            case "disk-stall":
                return [DiskStall(self._node(), at, until)]
            case "disk-full":
                return [DiskFull(self._node(), at, until)]
            case "sync-error":
                lasting = self._sacrificed_node() if rng.random() < 1 / 4 else ()
                if lasting:
                    return [SyncError(node, at, until, lasting=True) for node in lasting]
                return [SyncError(self._node(), at)]
            case "bit-flip":
                return [
                    BitFlip(node, self._disk_fraction(), at) for node in self._sacrificed_node()
                ]
            case "misdirected-write":
                return [
                    MisdirectedWrite(node, self._disk_fraction(), at)
                    for node in self._sacrificed_node()
                ]
        return None

    def _sacrificed_node(self) -> tuple[int, ...]:
        """One node of the minority whose disks may lose data, if there is any."""
        return (self.rng.choice(self.style.doomed),) if self.style.doomed else ()

    def _odds(self) -> float:
        return self.rng.choice((1.0, _round(_skewed(self.rng, 0.01, 1))))

    def _disk_fraction(self) -> float:
        return min(_round(self.rng.random()), 0.999)


# -- partitions ---------------------------------------------------------------------------------

Sides = tuple[tuple[int, ...], ...]


def draw_partition(rng: Random, nodes: int) -> Sides:
    """Draw sides that separate ``nodes`` nodes, in one of five shapes. Empty if there is one node
    only.
    """
    if nodes < 2:
        return ()
    shape: Callable[[list[int]], Sides] = rng.choice(
        (_halves, _isolated, _bridge, _ring, lambda order: _random(rng, order))
    )
    sides = shape(rng.sample(range(1, nodes + 1), nodes))
    return tuple(sorted(tuple(sorted(side)) for side in sides))


def _halves(order: list[int]) -> Sides:
    middle = len(order) // 2
    return tuple(order[:middle]), tuple(order[middle:])


def _isolated(order: list[int]) -> Sides:
    return (order[0],), tuple(order[1:])


def _bridge(order: list[int]) -> Sides:
    """Two halves that share a single node."""
    if len(order) < 3:
        return _isolated(order)
    bridge, *others = order
    one, other = _halves(others)
    return (*one, bridge), (*other, bridge)


def _ring(order: list[int]) -> Sides:
    """Every node reaches a majority, and no two nodes reach the same one."""
    # Each node reaches this many neighbours in each direction around the ring.
    reach = (len(order) // 2 + 1) // 2
    if len(order) <= 2 * reach + 1:  # every node would reach all others
        return _bridge(order)
    twice = order * 2
    return tuple(tuple(twice[first : first + reach + 1]) for first in range(len(order)))


def _random(rng: Random, order: list[int]) -> Sides:
    """Each pair is connected with even odds."""
    pairs = [pair for pair in combinations(order, 2) if rng.random() < 0.5]
    if len(pairs) == len(order) * (len(order) - 1) // 2:
        return _isolated(order)
    alone = [(node,) for node in order if not any(node in pair for pair in pairs)]
    return (*pairs, *alone)


# -- workers ---------------------------------------------------------------------------------------
#
# Random faults of workers. They have their own stream of randomness, so the faults that a seed
# draws for the nodes do not depend on whether the app has workers.

COUNTS: Final = (0, 1, 1, 2, 3, 6)
SHORTEST_SECONDS: Final = 0.2


def draw_worker_faults(
    seed: int, workers: Sequence[str], *, nodes: int, kinds: Iterable[str], seconds: float
) -> tuple[WorkerFault, ...]:
    """Draw crashes, pauses and partitions of workers, sorted by time.

    Args:
        seed: source of randomness.
        workers: the names of the workers.
        nodes: number of nodes.
        kinds: permitted kinds of fault. Kinds that cannot strike a worker are ignored.
        seconds: length of the fault phase, in virtual time.
    """
    rng = Random(f"worker faults {seed}")
    classes = [WORKER_KINDS[kind] for kind in kinds if kind in WORKER_KINDS]
    faults: list[WorkerFault] = []
    count = rng.choice(COUNTS) if workers and classes else 0
    for _ in range(count):
        cls, worker = rng.choice(classes), rng.choice(workers)
        at = min(round(rng.uniform(0, seconds), 3), seconds)
        # The duration is log-uniform, up to 50 times the shortest.
        until = round(at + SHORTEST_SECONDS * math.pow(50, rng.random()), 3)
        fault = cls(worker, at, until if until < seconds else None)
        if isinstance(fault, WorkerPartition) and nodes > 1 and rng.random() < 0.5:
            some = rng.sample(range(1, nodes + 1), rng.randint(1, nodes - 1))
            fault = WorkerPartition(worker, at, fault.until, tuple(sorted(some)))
        if not any(overlap_on_a_worker(fault, other) for other in faults):
            faults.append(fault)
    return tuple(sorted(faults, key=lambda fault: fault.at))
