"""Changes of the cluster during a simulation: nodes join, leave, restart or are replaced. Changes
of its groups are in ``orders``.

Changes are records with a time, like faults. They work at node depth only. Core depth has no
management group and a fixed set of nodes; there only the set of voters can change (``Reshape``).

Machines are numbered: the founders from 1 to ``Scenario.nodes``, then those that join. A machine is
not a node. The cluster numbers nodes as it admits them, and a machine that returns with an empty
disk becomes a new node.
"""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from math import isfinite
from typing import Final

from attrs import field, frozen

from flowactor._support.conversions import to_optional_seconds, to_seconds
from flowactor.errors import ConfigurationError
from flowactor.simulation.faults import DOWN, Fault, Pause, end_of, misfit, nodes_of
from flowactor.simulation.orders import Found, Order

__all__ = [
    "MACHINES_MAX",
    "Change",
    "Join",
    "Remove",
    "Replace",
    "Reshape",
    "Restart",
    "change_ends",
    "check_changes",
    "kind_of_change",
]

MACHINES_MAX: Final = 9


@frozen
class Join:
    """A new machine, number ``node``, starts with an empty disk and joins through any of the nodes
    on the machines ``seeds``. It retries until it is admitted.

    With ``core``, it is a further process of the first seed, as with ``flowactor node --cores``,
    and has that position. Faults still name each process. If it ``retires``, it leaves the cluster
    when it starts for the second time.
    """

    node: int
    at: float = field(converter=to_seconds)
    seeds: tuple[int, ...] = (1,)
    core: int = 0
    retires: bool = False


@frozen
class Remove:
    """An operator permanently removes the node that is on this machine at that time."""

    node: int
    at: float = field(converter=to_seconds)


@frozen
class Restart:
    """The process shuts down gracefully, handing over first. It is started again at ``until``, or
    when the shutdown completes if that is later. ``drain`` is how long it waits for running steps.
    """

    node: int
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)
    drain: float = field(default=0.0, converter=to_seconds)


@frozen
class Replace:
    """The machine loses its process and its disk. At ``until`` it joins with an empty disk, as a
    new node at the same address.
    """

    node: int
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)
    seeds: tuple[int, ...] = (1,)


@frozen
class Reshape:
    """Core depth only: the leader changes the group's voters to ``voters``, as soon as it may. This
    holds until the next change, or until the fault phase ends.

    All other nodes become learners; with ``alone`` they are removed from the group. The change is
    one voter at a time, or with ``at_once`` a joint configuration.

    At node depth only the management group decides who votes.
    """

    voters: tuple[int, ...]
    at: float = field(converter=to_seconds)
    until: float | None = field(default=None, converter=to_optional_seconds)
    at_once: bool = False
    alone: bool = False


Change = Join | Remove | Restart | Replace | Reshape | Order


def kind_of_change(change: Change) -> str:
    """The change's name: its class in lower case."""
    return type(change).__name__.lower()


def change_ends(change: Change, last: float) -> float:
    """The time at which the change ends, in seconds. ``last`` is the end of the fault phase, the
    default end. An instantaneous change ends when it begins.
    """
    if not isinstance(change, Restart | Replace | Reshape):
        return change.at
    return last if change.until is None else change.until


def check_changes(changes: Sequence[Change], faults: Iterable[Fault], nodes: int) -> None:
    """Reject changes that are impossible together with these faults on ``nodes`` founders.

    Raises:
        ConfigurationError: names the change and the problem.
    """
    joining = [change.node for change in changes if isinstance(change, Join)]
    machines = nodes + len(joining)
    if sorted(joining) != list(range(nodes + 1, machines + 1)) or machines > MACHINES_MAX:
        raise ConfigurationError(
            f"joining machines {joining}: name each once, from {nodes + 1} without a gap, up to"
            f" {MACHINES_MAX}"
        )
    for change in changes:
        if wrong := _complaint(change, machines):
            raise ConfigurationError(f"{change}: {wrong}")
    _check_downtimes(changes, faults)


def _check_downtimes(changes: Sequence[Change], faults: Iterable[Fault]) -> None:
    """Reject a change or fault that takes a machine down while it is down already."""
    end = float("inf")
    # The periods in which a machine is down, as (machine, start, end, cause).
    downtimes: list[tuple[int, float, float, Fault | Change]] = [
        (change.node, change.at, change_ends(change, end), change)
        for change in changes
        if isinstance(change, Restart | Replace)
    ]
    downtimes += [
        (node, fault.at, end_of(fault, end), fault)
        for fault in faults
        if isinstance(fault, (*DOWN, Pause))
        for node in nodes_of(fault)
    ]
    downtimes.sort(key=lambda spell: spell[:3])
    for (node, _, ends, one), (other_node, begins, _, other) in pairwise(downtimes):
        if node == other_node and begins < ends:
            raise ConfigurationError(
                f"{other} strikes node {node} while {one} has it down:"
                " begin it after the other ends, or drop one"
            )


def _machines_of(change: Change) -> tuple[int, ...]:
    """The machines that a change names, or else machine 1, which always exists."""
    match change:
        # ``Found`` is the order that creates a group on these machines.
        case Reshape(voters=machines) | Found(nodes=machines):
            return machines
        case _:
            return (getattr(change, "node", 1),)


def _complaint(change: Change, machines: int) -> str:
    """Say what is wrong with a change, or return an empty string."""
    # ``misfit`` describes a field that should be a number, but is not.
    if wrong := misfit(change):
        return wrong
    own = _machines_of(change)
    seeds = getattr(change, "seeds", ())
    for node in (*own, *seeds):
        if not 1 <= node <= machines:
            return f"there is no machine {node}, only 1 to {machines}"
    if not own or len(set(own)) < len(own):
        return "it names no machine, or the same one twice"
    if isinstance(change, Join | Replace) and (change.node in seeds or not seeds):
        return "its seeds must be other machines, at least one"
    until = getattr(change, "until", None)
    if not all(map(isfinite, (change.at, until or 0.0))):
        return "its times must be finite"
    if change.at < 0:
        return "it begins before the run does"
    if until is not None and until <= change.at:
        return "it ends before it begins"
    return ""
