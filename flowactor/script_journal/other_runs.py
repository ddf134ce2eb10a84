"""Keeps a call of ``fa.run`` from executing the runs of other, interrupted calls.

A call's node executes nothing until ``OtherRuns.set_aside`` has paused those runs. So whatever is
open and not paused when a call is interrupted belongs to that call: its children, the actors that
it has woken, and the runs that its steps have started. A variable names the call in progress, and
the note of a pause names the call that will end it.

A paused run is also resumed if the current call waits for it, or sends a message to it. It keeps
its slot in a queue, which may protect work that is half done. So a call that needs that slot stops,
and the user finishes or discards the paused run.
"""

import logging
import os
import shlex
from contextlib import suppress
from typing import Any, Final

from flowactor import sync
from flowactor.errors import AlreadyClosed, DeterminismViolation, NotFound
from flowactor.identity import ACTOR_VERSION, RunId
from flowactor.machine.replies import RunStatus
from flowactor.protocol.run_views import RunView
from flowactor.script_journal.old_ids import callers_of
from flowactor.script_journal.queue_slots import blocking_run

DISCARD_VARIABLE: Final = "FLOWACTOR_DISCARD"
_LOGGER: Final = logging.getLogger("flowactor")
_CURRENT: Final = "flowactor.run/current"
"""The workflow id of the call that is in progress or was interrupted last. Empty after a call."""
_NOTE: Final = "it continues with the interrupted call of fa.run for "
_REPORTED: Final[set[str]] = set()
"""The ids of the paused runs about which this process has told the user."""


class OtherRuns:
    """The open runs in a data directory, as the call with the workflow id ``own_id`` sees them.

    Attributes:
        were_parked: the ids of the runs that were parked before this call began.
    """

    def __init__(self, client: sync.Client, own_id: str) -> None:
        self._client: Final = client
        self._own_id: Final = own_id
        self._current: Final = client.variable(_CURRENT, str)
        self._paused: Final[dict[str, list[RunView]]] = {}  # by the id of their call
        self._inboxes: Final[dict[str, int]] = {}  # the number of messages of each paused actor
        self._blocker = ""  # the run that had a slot which this call needed at the last check
        self.were_parked: Final[set[str]] = set()

    def set_aside(self) -> str:
        """Pause the runs of other calls, and resume this call's. If the user has asked to discard
        an interrupted call, terminate its runs and return its id.
        """
        unwanted = os.environ.get(DISCARD_VARIABLE, "")
        runs = list(self._client.select(status=(RunStatus.RUNNING, RunStatus.PARKED)))
        self.were_parked.update(x.run_id for x in runs if x.status is RunStatus.PARKED)
        active = [run for run in runs if not run.paused]
        last = self._current.read().value
        callers = callers_of(self._client, active, self._own_id) if last is None else {}
        for run in runs:
            if run.paused and run.repair.note.startswith(_NOTE):
                self._paused.setdefault(run.repair.note.removeprefix(_NOTE), []).append(run)
        for run in active:
            caller = callers.get(run.workflow_id, last)
            if caller and (caller != self._own_id or caller == unwanted):
                with suppress(AlreadyClosed):  # its timeout has just expired
                    self._handle(run).pause(_NOTE + caller)
                self._paused.setdefault(caller, []).append(run)
        # The runs of the last call are marked first, or a crash would make them this call's.
        self._current.set(self._own_id)
        is_discarded = unwanted in self._paused
        if is_discarded:
            self._discard(unwanted)
        self._resume(self._own_id)
        for caller, paused in self._paused.items():
            self._report(caller, paused)
            actors = (run.workflow_id for run in paused if run.version == ACTOR_VERSION)
            self._inboxes.update({actor: self._inbox_of(actor) for actor in actors})
        return unwanted if is_discarded else ""

    @property
    def are_paused(self) -> bool:
        """True if this call has left any run paused."""
        return bool(self._paused)

    def resume_needed(self, awaited: list[RunView]) -> None:
        """Resume the paused runs for which this call is waiting, and the actors with new mail."""
        for run in awaited:
            if run.paused and run.repair.note.startswith(_NOTE):
                self._resume(run.workflow_id)
                self._handle(run).resume()
        for actor, count in list(self._inboxes.items()):
            if self._inbox_of(actor) != count:
                del self._inboxes[actor]
                self._client.get_handle(actor).resume()

    def check_slots(self, awaited: list[RunView]) -> None:
        """Raise ``DeterminismViolation`` if only a paused run could free the slot for which this
        call waits. Two checks in a row must agree, because a slot may just be changing hands.
        """
        callers = {run.run_id: caller for caller, runs in self._paused.items() for run in runs}
        before = self._blocker
        self._blocker = blocking_run(self._client, awaited, callers) if callers else ""
        if before and before == self._blocker:
            caller = callers[RunId(before)]
            raise DeterminismViolation(
                f"run {self._own_id!r} cannot continue, because the interrupted run {caller!r} is"
                " paused, and holds a slot that it needs in a queue. To finish the interrupted run,"
                " call fa.run with its arguments again. To discard it, run the script once with"
                f" {DISCARD_VARIABLE}={shlex.quote(caller)}"
            )

    def finish(self) -> None:
        """The call has its outcome. The children that it leaves open continue in the next call."""
        self._current.set("")

    def _resume(self, caller: str) -> None:
        for run in self._paused.pop(caller, ()):
            with suppress(AlreadyClosed):
                self._handle(run).resume()

    def _discard(self, caller: str) -> None:
        """Terminate the runs that an interrupted call has started. Actors cannot be terminated,
        and the children of earlier calls are still wanted, so both continue.
        """
        began_ns = 0
        with suppress(NotFound):  # the script was killed before it had started the run
            began_ns = self._client.get_handle(caller).describe().started_ns
        for run in self._paused[caller]:
            if run.version != ACTOR_VERSION and 0 < began_ns <= run.started_ns:
                with suppress(AlreadyClosed):
                    self._handle(run).terminate(f"discarded with {DISCARD_VARIABLE}")
        self._resume(caller)

    def _report(self, caller: str, paused: list[RunView]) -> None:
        if paused[0].run_id not in _REPORTED:
            _REPORTED.update(run.run_id for run in paused)
            _LOGGER.warning(
                "the interrupted run %r is paused, because this call of fa.run is for another run."
                " To finish it, call fa.run with its arguments again. To discard it, run the script"
                " once with %s=%s",
                caller,
                DISCARD_VARIABLE,
                shlex.quote(caller),
            )

    def _inbox_of(self, actor: str) -> int:
        return self._client.get_handle(actor).describe().inbox

    def _handle(self, run: RunView) -> sync.WorkflowHandle[Any]:
        return self._client.get_handle(run.workflow_id, run.run_id)
