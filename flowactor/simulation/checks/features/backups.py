"""Checks that a backup is a state that a power failure of all machines could have left.

A backup's cut must not include an effect without its cause, such as a message that was handled in
one group but not yet sent in the other.

``History`` records what each log entry did to messages, runs and hash slots. To check a backup,
it replays the entries up to the cut, in their original order, into fresh checkers (a
``Continuation``). The same checkers then follow the cluster that is restored from the backup.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from attrs import frozen

from flowactor.cluster.group.probe import AnyMachine
from flowactor.identity import GroupId, RunId, Slot
from flowactor.machine import Machine, notices
from flowactor.placement.state import MANAGEMENT_GROUP
from flowactor.simulation.checks.features.messages import MessagesChecker
from flowactor.simulation.checks.slots import SlotsChecker
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.world import World

DISTINCT_CALLS: Final = "distinct calls"
"""The name of a ledger (a log of simulated side effects) in which equal values mean one call."""


@frozen
class _Applied:
    """The effects of one entry of an execution group.

    Attributes:
        opened: the workflow id and run id of each run that it started.
        served: the slots that the group served afterwards.
    """

    group: GroupId
    index: int
    notices: Sequence[notices.Notice]
    opened: tuple[tuple[str, RunId], ...]
    served: frozenset[Slot]


class History:
    """The entries of all groups, in the order in which they were first applied on any node.

    Attributes:
        newest: the index of each group's latest entry.
        entries: the entries of the execution groups.
    """

    def __init__(self) -> None:
        self.newest: Final[dict[GroupId, int]] = {}
        self.entries: Final[list[_Applied]] = []
        self._slots: Final = SlotsChecker()
        # For each entry of the management group: the groups that exist after it, the highest group
        # id so far, and whether slots are moving.
        self._topologies: Final[dict[int, tuple[frozenset[GroupId], int, bool]]] = {}

    def applied(
        self, group: GroupId, index: int, facts: Sequence[notices.Notice], machine: AnyMachine
    ) -> _Applied | None:
        """Record an entry. Return the record if it is a new entry of an execution group."""
        if index <= self.newest.get(group, 0):
            return None
        self.newest[group] = index
        if not isinstance(machine, Machine):
            topology = machine.topology
            self._topologies[index] = (
                frozenset(topology.groups),
                topology.last_group,
                bool(topology.moves),
            )
            return None
        self._slots.applied(group, index, machine)
        runs = (
            machine.find("", each.run_id) for each in facts if isinstance(each, notices.RunOpened)
        )
        opened = tuple((run.workflow_id, run.run_id) for run in runs if run is not None)
        self.entries.append(_Applied(group, index, facts, opened, self._slots.served(group)))
        return self.entries[-1]

    def check_cut(
        self, cut: Mapping[GroupId, int], before: Mapping[GroupId, int]
    ) -> "Continuation":
        """Check a backup, and return the checkers in their state at its cut.

        Args:
            cut: the last index of each group in the backup.
            before: ``newest`` at the time when the backup was requested.
        """
        latest = max(index for index in self._topologies if index <= cut[MANAGEMENT_GROUP])
        groups, last_group, is_moving = self._topologies[latest]
        if missing := groups - cut.keys():
            raise CheckFailed("backup", f"the backup lacks group {min(missing)}")
        for group, index in cut.items():
            if index < before.get(group, 0):
                raise CheckFailed(
                    "backup",
                    f"the backup ends at entry {index} of group {group}, but entry {before[group]}"
                    " was applied before it was requested",
                )
        continuation = Continuation(is_moving=is_moving)
        for entry in self.entries:
            # A group that ended before the cut has all of its entries before the cut.
            has_ended = entry.group not in groups and entry.group <= last_group
            if has_ended or entry.index <= cut.get(entry.group, 0):
                continuation.look(entry, "at the cut of a backup")
        return continuation


class Continuation:
    """The checkers that can continue from a cut. Each sees every entry once.

    Attributes:
        is_moving: slots were moving at the cut.
        messages: checks that each message between runs is handled once, and in order.
        slots: checks which group serves each hash slot.
        workflows: the latest run of each workflow id.
    """

    def __init__(self, *, is_moving: bool) -> None:
        self.is_moving: Final = is_moving
        self.messages: Final = MessagesChecker()
        self.slots: Final = SlotsChecker()
        self.workflows: Final[dict[str, RunId]] = {}
        self._positions: Final[dict[RunId, int]] = {}  # the position of each run's next activation
        self._away: Final[set[RunId]] = set()  # the runs that are moving between groups

    def look(self, entry: _Applied, where: str) -> None:
        """Check the next entry. ``where`` begins the message of a failure."""
        try:
            self.workflows.update(entry.opened)
            self.slots.serves(entry.group, entry.served)
            for notice in entry.notices:
                self._follow_run(notice)
                self.messages.look(notice)
        except CheckFailed as failed:
            problem = str(failed).removeprefix(f"{failed.checker}: ")
            raise CheckFailed(failed.checker, f"{where}, {problem}") from None

    def _follow_run(self, notice: notices.Notice) -> None:
        """A run neither repeats nor skips an activation, and is in one group at a time."""
        match notice:
            case notices.Advanced(run_id=run_id, advance=advance):
                expected = self._positions.get(run_id, advance.position)
                if advance.position != expected:
                    problem = f"run {run_id} advances at {advance.position}, but is at {expected}"
                    raise CheckFailed("I22", problem)
                self._positions[run_id] = expected + 1
            case notices.RunLeft(run_id=run_id):
                self._away.add(run_id)
            case notices.RunArrived(run_id=run_id):
                if run_id not in self._away:
                    raise CheckFailed("I21", f"run {run_id} arrives, but never left its group")
                self._away.remove(run_id)
            case _:
                pass

    def check_idle(self) -> None:
        """The final check of the restored cluster."""
        if self._away:
            raise CheckFailed("I21", f"run {min(self._away)} left its group, and never arrived")
        self.messages.check_idle(self.workflows)


def check_keys(before: World, after: World) -> None:
    """Check that a step call keeps its idempotency key in a restore, and shares it with no other.

    This needs a workload whose steps describe their call in the ledger ``DISTINCT_CALLS``.
    """
    keys: dict[object, str] = {}
    calls: dict[str, object] = {}
    for world in (before, after):
        ledger = world.ledgers.get(DISTINCT_CALLS)
        for effect in ledger.entries if ledger else ():
            if keys.setdefault(effect.value, effect.key) != effect.key:
                raise CheckFailed("backup", f"the call {effect.value!r} has a new idempotency key")
            if (other := calls.setdefault(effect.key, effect.value)) != effect.value:
                raise CheckFailed("backup", f"the call {effect.value!r} has the key of {other!r}")
