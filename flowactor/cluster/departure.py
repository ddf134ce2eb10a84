"""Lets a node finish its steps before it loses its vote in a group, and with it its runs.

That happens after ``members remove``, and when the cluster gives a group other members:

1. The group's leader proposes ``FinishSteps`` for the node, in place of the change of members.
2. The node waits for its attempts as ``machine.owners.waits`` says. Its runs leave one by one
   (``machine.owners.handover``), and new runs go to other nodes.
3. The node proposes ``DrainNode``, and the leader then changes the members.

The node keeps the time, because only it knows its settings and which attempts have begun. If the
plan changes so that it stays in the group, it cancels the handover.
"""

import math
from typing import Final

import trio

from flowactor.cluster.group_runtime import GroupRuntime
from flowactor.cluster.shutdown import hand_over_others
from flowactor.codec.records import encode
from flowactor.identity import NodeId
from flowactor.levels import PATIENT_HANDOVERS
from flowactor.limits import RESEND_SECONDS
from flowactor.machine.operations import DrainNode
from flowactor.machine.owners.waits import HandoverWait


class Departure:
    """This node's side of its departure from one group."""

    def __init__(self, runtime: GroupRuntime, node: NodeId) -> None:
        self._runtime: Final = runtime
        self._node: Final = node
        self._began: float | None = None  # when the node first saw that it has to finish its steps
        self._proposed_at = -math.inf

    def check(self, wait: HandoverWait, *, is_wanted: bool, stop_began: float | None) -> bool:
        """Propose what is due. Return True if the check must be repeated soon.

        Args:
            wait: the time limits.
            is_wanted: the node is among the group's planned members.
            stop_began: when the node began to stop, by Trio's clock. None if it keeps running.
        """
        machine = self._runtime.group.machine
        known = machine.nodes.get(self._node)
        if (
            known is None
            or known.incarnation != self._runtime.incarnation
            or not (known.is_finishing or known.draining)
            or machine.level < PATIENT_HANDOVERS
        ):
            self._began = None
            return False
        if is_wanted:
            if stop_began is None:
                self._propose(draining=False)
            return stop_began is None
        if known.draining:
            return False
        now = trio.current_time()
        self._began = min(each for each in (self._began, stop_began, now) if each is not None)
        if not self._continue_waiting(wait, now - self._began):
            self._propose(draining=True)
        return True

    def _continue_waiting(self, wait: HandoverWait, waited_seconds: float) -> bool:
        """Give away the runs whose time is up. Return False if none is left to wait for."""
        group = self._runtime.group
        if waited_seconds < wait.step_seconds and any(
            map(group.machine.may_be_executing, group.machine.owned_by(self._node))
        ):
            return True
        if waited_seconds >= wait.long_seconds:
            return False
        kept = self._runtime.kept_runs(max(0, waited_seconds - wait.step_seconds))
        if kept and self._is_proposal_due():
            hand_over_others(group, self._node, self._runtime.incarnation, kept)
        return bool(kept)

    def _propose(self, *, draining: bool) -> None:
        if self._is_proposal_due():
            operation = DrainNode(self._node, self._runtime.incarnation, draining)
            self._runtime.group.propose(encode(operation))

    def _is_proposal_due(self) -> bool:
        """Return True, and note the time, unless there was a proposal within ``RESEND_SECONDS``."""
        now = trio.current_time()
        if now < self._proposed_at + RESEND_SECONDS:
            return False
        self._proposed_at = now
        return True
