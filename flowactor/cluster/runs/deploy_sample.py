"""Wakes a sample of the dormant runs when a node starts, so that a bad deploy is noticed.

Nobody replays a dormant run, so code that no longer matches its history could go unnoticed for
months. A woken run is replayed like any loaded run. If the code does not match, or is missing, the
run is parked, which shows in ``status`` and starts the failure handler. In a rolling deploy, the
sample of the last node is sure to meet only new code.

A *dormant* run is a waiting run that exists only on disk. A *parked* run cannot continue until
somebody fixes the cause.
"""

from itertools import islice
from typing import Final
from zlib import crc32

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.codec.records import encode
from flowactor.identity import RunId
from flowactor.limits import DEPLOY_SAMPLE_RUNS, UNLOADS_PER_TICK
from flowactor.machine.dormancy.index import OfVersion
from flowactor.machine.operations import WakeRuns


class DeploySample:
    """The sample of one group, in the process that ``incarnation`` identifies.

    Attributes:
        pending: the chosen runs that have not woken yet. The caller removes those that do.
    """

    def __init__(self, group: ExecutionGroup, incarnation: str) -> None:
        self._incarnation: Final = incarnation
        self._group: Final = group
        self._is_drawn = False
        self.pending: dict[RunId, None] = {}

    def draw(self, incarnation: str) -> None:
        """Choose some runs of each workflow version. Call this when the group lets a process of
        this node own runs. Only the first call with this process's ``incarnation`` has an effect,
        because the group knows the code of an earlier process until then.
        """
        if self._is_drawn or incarnation != self._incarnation:
            return
        self._is_drawn = True
        machine = self._group.machine
        seed = crc32(incarnation.encode())
        for label in sorted(machine.dormant.counts(OfVersion), key=encode):
            # A run that has not begun has nothing to replay, so it can only reveal missing code.
            if label.has_begun or not machine.nodes_with_code(label.workflow_type, label.version):
                chosen = machine.dormant.sample(label, DEPLOY_SAMPLE_RUNS, seed, machine.clock_ns)
                self.pending.update(dict.fromkeys(chosen))

    def propose(self) -> None:
        """Ask to wake the next portion. Call this from time to time while any run is pending."""
        dormant = self._group.machine.dormant
        self.pending = {run_id: None for run_id in self.pending if run_id in dormant}
        if self.pending:
            self._group.propose(encode(WakeRuns(tuple(islice(self.pending, UNLOADS_PER_TICK)))))
