"""Counts the rare states that simulations reach, to show what a campaign has really tested.

A checker that never fires may never have seen the state it guards against. So rare and important
states are counted by name, and a campaign reports the names it never reached.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

OUTCOME_UNKNOWN: Final = "at-most-once step interrupted"
"""The counter of a simulation in which a workflow got ``StepOutcomeUnknown``."""

QUERY_RAISED: Final = "query handler raised"
"""The counter of the queries whose answer was ``QueryFailed``."""

EXPECTED: Final = {
    "leader changed": "leadership moved to another node",
    "follower truncated": "a follower deleted uncommitted entries",
    "figure 8": "a leader held back entries of an older term that a quorum had",
    "late write": "a write finished after the log had been truncated below it",
    "pre-vote refused with a higher term": "the candidate adopts that term without voting",
    "read before the first commit": "a read waited for the leader's first own commit",
    "duplicate answered": "a repeated request was answered from its session",
    "stale epoch refused": "a proposal of a former owner was refused when applied",
    "level raised under open runs": "the last old node was upgraded while runs were open",
    "end refused for a signal": "a signal was accepted while the code of its run ended",
    "sync failed": "a node stopped because a sync failed",
    "torn tail": "a restart truncated an unfinished write at the end of the log",
    "damage found": "a node refused a log in which a synced byte had changed",
    "uncommitted limit": "a leader refused proposals: too many entries were uncommitted",
    "owner killed in a step": "an owner died while it executed a step",
    "step repeated": "a step was executed again, as a further attempt",
    "leader without a quorum": "a leader stepped down because it heard from no quorum",
    "leader over its disk": "a leader stepped down because its disk had stalled",
    "wiped disk refused": "a node that had lost its disk was refused",
    "unsynced write survived": "a restart found a write that had never been synced",
    "read abandoned": "a leader was deposed before it could answer a read",
    "snapshot installed": "a follower installed a snapshot because the log was compacted",
    "snapshot resumed half-way": "an interrupted snapshot transfer was resumed",
    "entries read back": "a follower was so far behind that the leader read its log from disk",
    "group went quiet": "an idle group stopped its heartbeats",
    "quiet group woken by a silence": "a quiet group was woken because a node had failed",
    "key rotated": "the nodes switched to a new encryption key",
}
"""Counter -> meaning, for every simulation."""

WITH_WORKERS: Final = {
    "worker killed in a step": "a worker died while it executed a step",
    "body adopted": "a later attempt took over a body that was still running on a worker",
    "result adopted": "a later attempt got the result that a worker had kept",
}
"""Counter -> meaning, for apps with workers."""

CHANGING: Final = {
    "members changed": "a membership change was committed",
    "node left": "a removed node had handed over everything before it stopped",
    "node removed": "a node that did not answer was removed",
    "node lost": "a machine came back with an empty disk, as a new node",
    "node killed while it joined": "before it had reported that it is up",
    "node killed while it left": "while its replicas were being replaced",
    "removed node stopped": "a node learned of its removal and stopped",
    "removed node told": "a node removed while it was down learned of it when it came back",
    "run deleted": "a closed run was deleted",
    "run imported": "a deleted run came back from its export",
    "run moved to another group": "an open run continued in a group that had not started it",
    "owner lost its vote": "a change of voters reassigned the runs of a former voter",
    "group founded": "an execution group was created",
    "group ended": "a group gave away its last slot and ended",
    "slots frozen": "a slot migration began",
    "slots moved": "a slot migration was completed",
    "move given up": "a slot migration was aborted, and its source serves again",
    "leader changed during a move": "in the source or target group",
    "members changed during a move": "in the source or target group",
    "snapshot installed during a move": "the snapshot contains the migration's state",
    "node started during a move": "it found the migration in its stored rows",
    "message waited in an outbox": "it was not handled in the entry that sent it",
    "message moved with its sender": "its slot moved before it had its answer",
}
"""Counter -> meaning, for clusters that change; node depth."""

RESHAPING: Final = {
    "members changed": "a membership change was committed",
    "owner lost its vote": "a change of voters reassigned the runs of a former voter",
    "leader changed inside a joint configuration": "a leader was elected by both majorities",
    "stranger asked for votes": "a removed node campaigned among its former group",
    "message waited in an outbox": "it was not handled in the entry that sent it",
}
"""Counter -> meaning, for changes of voters; core depth, which also has joint configurations."""

SCENARIOS_ONLY: Final = {
    "run became dormant": "a waiting run left the memory of all nodes",
    "task began by a pattern": "the entry that admitted a task also scheduled its step",
    "run stepped aside": "a parked run gave its slot back to its queue",
    "old copy refused": "a node that started from an old copy of its directory was refused",
    "backup made under faults": "a backup was completed during the fault phase",
    "backup restored": "a cluster that was restored from a backup became idle",
    "backup restored during a move": "slots were moving at the cut of that backup",
}
"""Reached by written scenarios; no seed draws the fault."""


class Coverage(Counter[str]):
    """Counter -> count, for one simulation, or summed over a campaign by ``update``."""

    def missing(self, expected: Iterable[str] = EXPECTED) -> list[str]:
        """The expected counters that were never reached, sorted."""
        return sorted(name for name in expected if not self[name])

    def as_dict(self) -> Mapping[str, int]:
        """The counts, sorted by name."""
        return dict(sorted(self.items()))
