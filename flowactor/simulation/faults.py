"""The faults that a scenario can inject, each with a time, a target and, for most, an end.

Times are seconds of virtual time since the start of the run; nodes count from 1. A failing run is
reported as a list of these records, written as Python.

``until=None`` means until the fault phase ends (see ``scenario``). A restarted node finds its disk
as the fault left it.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import combinations, pairwise
from math import isfinite
from typing import Final

from attrs import AttrsInstance, field, fields_dict, frozen

from flowactor._support.conversions import to_optional_seconds, to_seconds
from flowactor.errors import ConfigurationError

__all__ = [
    "DOWN",
    "KINDS",
    "WORKER_KINDS",
    "BitFlip",
    "Block",
    "ClockDrift",
    "ClockJump",
    "ClockOffset",
    "Crash",
    "Disaster",
    "DiskFull",
    "DiskSlow",
    "DiskStall",
    "Duplicate",
    "Fault",
    "Loss",
    "MisdirectedWrite",
    "OldCopy",
    "Partition",
    "Pause",
    "PowerCut",
    "Reorder",
    "Reset",
    "SlowLink",
    "SyncError",
    "Wipe",
    "WorkerCrash",
    "WorkerFault",
    "WorkerPartition",
    "WorkerPause",
    "check_faults",
    "end_of",
    "kind_of",
    "misfit",
    "nodes_of",
    "overlap_on_a_worker",
    "parse_kinds",
    "source_of",
    "unknown_worker",
]

# -- processes --------------------------------------------------------------------------------


@frozen
class Crash:
    """The process of ``node`` is killed, and restarted at ``until``. Data already passed to the
    operating system survives.
    """

    node: int
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class PowerCut:
    """These machines lose power. Each sector not yet synced may survive or be lost."""

    nodes: tuple[int, ...]
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class Pause:
    """The process of ``node`` is stopped as by SIGSTOP, and continues at ``until``."""

    node: int
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class Wipe:
    """``node`` loses its disk and restarts with an empty one. The cluster must refuse it."""

    node: int
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class OldCopy:
    """The data directory of ``node`` is copied at ``at``. At ``until`` the node is killed and
    restarted with that copy. The cluster must refuse it.

    Seeds never draw this fault: a copy that is not missing any directory version is accepted, and
    does harm. Core depth has no directory versions, so there it acts as a ``Wipe`` at ``until``.
    """

    node: int
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class Disaster:
    """From ``at`` to ``until`` a client makes backups, with an average ``pause`` between them. At
    the end of the run all disks are lost, and one of these backups is restored on new
    machines. The checkers of messages and slots check each backup, and the restored cluster.

    Each backup connects to a random one of the nodes in ``through``, by default of all nodes. This
    fault needs node depth, and seeds never draw it.
    """

    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)
    pause: float = field(default=0.3, converter=to_seconds)
    through: tuple[int, ...] = ()


# -- network ----------------------------------------------------------------------------------


@frozen
class Partition:
    """Two nodes can communicate if some side contains both. A node may be on several sides."""

    sides: tuple[tuple[int, ...], ...]
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class Block:
    """One-way block: nothing from ``source`` reaches ``target``; replies still pass."""

    source: int
    target: int
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class SlowLink:
    """Messages from ``source`` to ``target`` take up to ``seconds`` longer."""

    source: int
    target: int
    seconds: float = field(converter=to_seconds)
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class Loss:
    """Messages from ``source`` to ``target`` are lost with probability ``odds``. A TCP stream
    retransmits them, so there they arrive late.
    """

    source: int
    target: int
    odds: float
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class Duplicate:
    """Messages from ``source`` to ``target`` arrive twice with probability ``odds``. TCP discards
    duplicates, so on a stream this does nothing.
    """

    source: int
    target: int
    odds: float
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class Reorder:
    """Messages from ``source`` to ``target`` may overtake each other. On TCP only separate
    connections can.
    """

    source: int
    target: int
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class Reset:
    """All connections between the two nodes break at ``at``. Data in flight is lost."""

    source: int
    target: int
    at: float = field(converter=to_seconds)


# -- clocks -----------------------------------------------------------------------------------


@frozen
class ClockOffset:
    """The wall clock of ``node`` is off by ``seconds`` until the fault ends."""

    node: int
    seconds: float = field(converter=to_seconds)
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class ClockDrift:
    """All clocks of ``node`` run at ``rate`` times the true speed until the fault ends."""

    node: int
    rate: float
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class ClockJump:
    """The wall clock of ``node`` jumps by ``seconds`` and stays there."""

    node: int
    seconds: float = field(converter=to_seconds)
    at: float = field(converter=to_seconds)


# -- disks ------------------------------------------------------------------------------------


@frozen
class DiskSlow:
    """Every write of ``node`` takes up to ``seconds`` longer."""

    node: int
    seconds: float = field(converter=to_seconds)
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class DiskStall:
    """No write of ``node`` completes before ``until``."""

    node: int
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class SyncError:
    """The next sync of ``node`` fails; if ``lasting``, every sync until ``until``. The node stops,
    and its supervisor restarts it a second later.
    """

    node: int
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)
    lasting: bool = False


@frozen
class DiskFull:
    """The disk of ``node`` has no space for new data until the fault ends."""

    node: int
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class BitFlip:
    """One stored bit of ``node`` flips. ``place`` (0 to 1) selects it."""

    node: int
    place: float
    at: float = field(converter=to_seconds)


@frozen
class MisdirectedWrite:
    """The next sector written by ``node`` lands on another one. ``place`` (0 to 1) selects it."""

    node: int
    place: float
    at: float = field(converter=to_seconds)


# -- workers ----------------------------------------------------------------------------------


@frozen
class WorkerCrash:
    """The process of a worker is killed, and restarted at ``until``. A simulation has two workers
    for each label. For the label ``gpu``, they are named ``"gpu-1"`` and ``"gpu-2"``.
    """

    worker: str
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class WorkerPause:
    """The process of a worker is stopped as by SIGSTOP, and continues at ``until``."""

    worker: str
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)


@frozen
class WorkerPartition:
    """A worker cannot communicate with ``nodes``, by default with any node. It keeps running."""

    worker: str
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)
    nodes: tuple[int, ...] = ()


WorkerFault = WorkerCrash | WorkerPause | WorkerPartition

Fault = (
    Crash
    | PowerCut
    | Pause
    | Wipe
    | OldCopy
    | Disaster
    | Partition
    | Block
    | SlowLink
    | Loss
    | Duplicate
    | Reorder
    | Reset
    | ClockOffset
    | ClockDrift
    | ClockJump
    | DiskSlow
    | DiskStall
    | SyncError
    | DiskFull
    | BitFlip
    | MisdirectedWrite
    | WorkerFault
)

KINDS: Final[dict[str, type[Fault]]] = {
    "crash": Crash,
    "power-cut": PowerCut,
    "pause": Pause,
    "wipe": Wipe,
    "partition": Partition,
    "block": Block,
    "slow-link": SlowLink,
    "loss": Loss,
    "duplicate": Duplicate,
    "reorder": Reorder,
    "reset": Reset,
    "clock-offset": ClockOffset,
    "clock-drift": ClockDrift,
    "clock-jump": ClockJump,
    "disk-slow": DiskSlow,
    "disk-stall": DiskStall,
    "sync-error": SyncError,
    "disk-full": DiskFull,
    "bit-flip": BitFlip,
    "misdirected-write": MisdirectedWrite,
}
"""Name on the command line -> fault. Only kinds that seeds may draw."""

WORKER_KINDS: Final[dict[str, type[WorkerFault]]] = {
    "crash": WorkerCrash,
    "pause": WorkerPause,
    "partition": WorkerPartition,
}
"""The kinds that also strike workers, if the app has any."""

DOWN: Final = (Crash, PowerCut, Wipe)
"""Faults that end a process."""

_KIND_OF: Final = {OldCopy: "old-copy", Disaster: "disaster"} | {
    cls: word for word, cls in (*KINDS.items(), *WORKER_KINDS.items())
}


def kind_of(fault: Fault) -> str:
    """The fault's name, as in ``KINDS``."""
    return _KIND_OF[type(fault)]


def end_of(fault: Fault, last: float) -> float:
    """The time at which the fault ends, in seconds. ``last`` is the end of the fault phase, the
    default end. An instantaneous fault ends when it begins.
    """
    if "until" not in fields_dict(type(fault)):
        return fault.at
    until: float | None = getattr(fault, "until", None)
    return last if until is None else until


def nodes_of(fault: Fault) -> tuple[int, ...]:
    """Every node the fault names, without duplicates, in order of appearance."""
    match fault:
        case PowerCut(nodes=nodes) | WorkerPartition(nodes=nodes):
            named = list(nodes)
        case WorkerCrash() | WorkerPause():
            named = []
        case Partition(sides=sides):
            named = [node for side in sides for node in side]
        case Block() | SlowLink() | Loss() | Duplicate() | Reorder() | Reset():
            named = [fault.source, fault.target]
        case Disaster():
            named = list(fault.through)
        case _:
            named = [fault.node]
    return tuple(dict.fromkeys(named))


def parse_kinds(words: str) -> tuple[str, ...]:
    """Parse a comma-separated list of fault kinds. ``all`` and ``none`` are accepted alone.

    Raises:
        ConfigurationError: a name is unknown; the message lists the valid ones.
    """
    given = [word.strip() for word in words.split(",")]
    if given == ["all"]:
        return tuple(KINDS)
    if given == ["none"]:
        return ()
    for word in given:
        if word in {"all", "none"}:
            raise ConfigurationError(f"{word!r} cannot be combined with kinds of fault")
        if word not in KINDS:
            problem = f"there is no fault {word!r}" if word else "a name is missing"
            raise ConfigurationError(f"{problem}: use all, none, or some of {', '.join(KINDS)}")
    return tuple(dict.fromkeys(given))


def check_faults(faults: Iterable[Fault], nodes: int, workers: Collection[str] = ()) -> None:
    """Reject a schedule that is impossible with ``nodes`` nodes and the workers of these names.

    Raises:
        ConfigurationError: names the fault and the problem.
    """
    # Node -> (start, end, fault) for each fault that stops or pauses it.
    down: dict[int, list[tuple[float, float, Fault]]] = {}
    worker_faults: list[WorkerFault] = []
    for fault in faults:
        problem = _complaint(fault, nodes)
        if isinstance(fault, WorkerFault):
            problem = problem or unknown_worker(fault.worker, workers)
            worker_faults.append(fault)
        if problem:
            raise ConfigurationError(f"{source_of(fault)}: {problem}")
        if isinstance(fault, (*DOWN, Pause)):
            for node in nodes_of(fault):
                down.setdefault(node, []).append((fault.at, end_of(fault, float("inf")), fault))
    for node, outages in down.items():
        in_order = sorted(outages, key=lambda outage: outage[:2])  # faults are not comparable
        for (_, ends, one), (begins, _, other) in pairwise(in_order):
            if begins < ends:
                raise ConfigurationError(
                    f"{source_of(other)} strikes node {node} while {source_of(one)} has it down:"
                    " begin it after the other ends, or drop one"
                )
    for earlier, later in combinations(sorted(worker_faults, key=lambda fault: fault.at), 2):
        if overlap_on_a_worker(earlier, later):
            raise ConfigurationError(
                f"{source_of(later)} strikes while {source_of(earlier)} has the worker down:"
                " begin it after the other ends, or drop one"
            )


def unknown_worker(name: object, workers: Collection[str]) -> str:
    """Explain that no simulated worker has this name; empty if one has."""
    if isinstance(name, str) and name in workers:
        return ""
    known = f"the workers are {', '.join(workers)}" if workers else "no step of the app needs one"
    return f"there is no worker {name!r}: {known}"


def overlap_on_a_worker(one: Fault, other: Fault) -> bool:
    """True if both faults stop the same worker at overlapping times."""
    forever = float("inf")
    return (
        isinstance(one, WorkerCrash | WorkerPause)
        and isinstance(other, WorkerCrash | WorkerPause)
        and one.worker == other.worker
        and one.at < end_of(other, forever)
        and other.at < end_of(one, forever)
    )


def misfit(thing: AttrsInstance) -> str:
    """Describe a field of a fault or change that should hold a number and does not; else empty."""
    for name, attribute in fields_dict(type(thing)).items():
        value = getattr(thing, name)
        for each in _leaves(value):
            if each is None and attribute.default is None:
                continue
            if attribute.type in _OF_NODES and not isinstance(each, int):
                return f"{name}={value!r}: {each!r} is not the number of a node"
            if attribute.type in _OF_NUMBERS and not isinstance(each, int | float):
                return f"{name}={value!r}: {each!r} is not a number"
    return ""


# The annotations of the fields that hold node numbers, and of the fields with other numbers.
# So ``misfit`` takes every ``int`` field for a node, and annotations must not be strings.
_OF_NODES: Final = (int, tuple[int, ...], tuple[tuple[int, ...], ...])
_OF_NUMBERS: Final = (float, float | None)


def _leaves(value: object) -> Iterator[object]:
    """Yield the items of nested tuples, or the value itself if it is not a tuple."""
    if isinstance(value, tuple):
        for part in value:
            yield from _leaves(part)
    else:
        yield value


def _complaint(fault: Fault, nodes: int) -> str:
    """Say why the fault is invalid in a cluster of this size, or return "" if it is valid."""
    if wrong := misfit(fault):
        return wrong
    for node in nodes_of(fault):
        if not 1 <= node <= nodes:
            return f"there is no node {node}, nodes are 1 to {nodes}"
    for name in fields_dict(type(fault)):
        value = getattr(fault, name)
        if isinstance(value, float) and not isfinite(value):
            return f"{name}={value} is not a finite number"
    if fault.at < 0:
        return "it begins before the run does"
    if end_of(fault, float("inf")) < fault.at or getattr(fault, "until", None) == fault.at:
        return "it ends before it begins"
    if isinstance(fault, Loss | Duplicate) and not 0 <= fault.odds <= 1:
        return "probabilities must be between 0 and 1"
    if isinstance(fault, SlowLink | DiskSlow) and fault.seconds <= 0:
        return "its seconds must be more than 0"
    if isinstance(fault, Disaster) and fault.pause <= 0:
        return "its pause must be more than 0"
    if isinstance(fault, ClockDrift) and fault.rate <= 0:
        return "the rate of a clock must be positive"
    if isinstance(fault, BitFlip | MisdirectedWrite) and not 0 <= fault.place < 1:
        return "place must be at least 0 and less than 1"
    if isinstance(fault, Block | SlowLink | Loss | Duplicate | Reorder | Reset) and (
        fault.source == fault.target
    ):
        return "there is no link from a node to itself"
    if isinstance(fault, PowerCut) and not fault.nodes:
        return "it names no node"
    return ""


def source_of(fault: Fault) -> str:
    """The fault as Python source, without fields at their defaults."""
    parts = []
    for name, attribute in fields_dict(type(fault)).items():
        value = getattr(fault, name)
        if attribute.default != value:
            parts.append(f"{name}={value!r}")
    return f"{type(fault).__name__}({', '.join(parts)})"
