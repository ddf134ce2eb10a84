"""Records how far the nodes have checked their code against the dormant runs. Since level 11.

``cluster.runs.background_check`` replays the runs of each workflow version, one hash slot after
another. A *round* ends when it has visited every slot. It is valid only for the processes that had
the version when it began, and for the slots that the group served then. So a deploy, a failover, a
change of the members, a restore and a move all make the runs unchecked, without a rule for each.

The next round begins where the previous one stopped. Even if no round ever ends before the next
deploy, every run therefore gets its turn (rule *dormant_runs_are_checked*).

**Why not a hash of the code.** It would save a round after a mere restart, but would miss changes
in libraries, settings and keys.
"""

from itertools import product
from typing import Final

from attrs import evolve

from flowactor.codec import records
from flowactor.identity import NodeId, Slot
from flowactor.levels import CHECKED_INPUTS
from flowactor.limits import SLOTS
from flowactor.machine.dormancy.index import OfVersion
from flowactor.machine.live_state import LiveState
from flowactor.machine.migration.slots import SlotPlacements
from flowactor.machine.operations import CheckProgress
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.schema import declare_table

CHECK_PROGRESS: Final = declare_table(
    "check_progress", (("type", "TEXT"), ("version", "INTEGER")), (("record", "BLOB"),)
)

Code = tuple[str, int]
"""A workflow type and its version."""


class CodeChecks:
    """The latest round of each workflow version in one group."""

    def __init__(
        self, rows: ChainedRows, live: LiveState, slots: SlotPlacements, ownership: Ownership
    ) -> None:
        self._rows: Final = rows
        self._live: Final = live
        self._slots: Final = slots
        self._ownership: Final = ownership
        self._recorded: Final[dict[Code, CheckProgress]] = {
            (name, version): records.decode(data)
            for name, version, data in rows.scan(CHECK_PROGRESS.name)
        }

    def record(self, progress: CheckProgress) -> None:
        """Store a node's progress, unless it is outdated."""
        current = self.progress_of(progress.code)
        if progress.is_ahead_of(current):
            self._put(progress)

    def before_unloading(self, code: Code) -> None:
        """The first dormant runs of a version need no check, since they come from memory."""
        begun = (True, False) if self._live.level >= CHECKED_INPUTS else (True,)
        labels = (OfVersion(*code, *flags) for flags in product(begun, (True, False)))
        if any(label in self._live.dormant.totals for label in labels):
            return
        current = self.progress_of(code)
        if not current.is_complete:
            self._put(evolve(current, position=current.end, after=""))

    def _put(self, progress: CheckProgress) -> None:
        self._recorded[progress.code] = progress
        self._rows.put(CHECK_PROGRESS.name, progress.code, (records.encode(progress),))

    def progress_of(self, code: Code) -> CheckProgress:
        """The progress of the current round, which may not have begun."""
        nodes = self._live.nodes
        able = self._ownership.nodes_with_code(*code)
        deciding = [nodes[node] for node in able] or self._ownership.announced_voters()
        processes = tuple(each.incarnation for each in deciding)
        move = max((move for _, _, move in self._slots.served()), default=0)
        last = self._recorded.get(code)
        if last is None:
            return CheckProgress(code, processes, move, min(able, default=NodeId(0)), 0, "", SLOTS)
        if (last.processes, last.move) == (processes, move):
            return last
        # A process that has started since then is the most likely one to have new code.
        new = [node for node in able if nodes[node].incarnation not in last.processes]
        node = min(new or able, default=NodeId(0))
        # A slot in whose middle the round begins is visited again at the end.
        end = last.position + SLOTS + bool(last.after)
        return evolve(last, processes=processes, move=move, node=node, end=end)

    def labels_to_check(self) -> dict[Code, list[OfVersion]]:
        """The labels of the runs that could fail a check. A run that has not begun has nothing to
        replay, so only its input is checked. Below level 12, it can only lack its code.
        """
        checks_inputs = self._live.level >= CHECKED_INPUTS
        found: dict[Code, list[OfVersion]] = {}
        for label in self._live.dormant.totals:
            if not isinstance(label, OfVersion):
                continue
            if label.has_begun or checks_inputs or self.is_removed(label.code):
                found.setdefault(label.code, []).append(label)
        return found

    def is_removed(self, code: Code) -> bool:
        """True if no voter has this version, not even a voter that is down or yet to start."""
        ownership = self._ownership
        all_announced = len(ownership.announced_voters()) == len(ownership.voters)
        return all_announced and not ownership.is_known(*code)

    def count_unchecked(self) -> int:
        """How many runs are in the slots that the current rounds have not finished."""
        count = 0
        for code, labels in self.labels_to_check().items():
            progress = self.progress_of(code)
            slots = {Slot(each % SLOTS) for each in range(progress.position, progress.end)}
            for label in labels:
                by_slot = self._live.dormant.totals[label]
                count += sum(by_slot.get(slot, 0) for slot in slots)
        return count
