"""Lets requests wait on this node until something happens in a run.

A request waits for a subject, which is a string that names what it is interested in. For example, a
client that has sent an update waits with the update's id as the subject, and is woken when an
applied log entry answers that update. The constants below are the other subjects.
"""

from collections.abc import Sequence
from typing import Final

import trio

from flowactor.concurrency import Promise
from flowactor.identity import RunId
from flowactor.machine.commands import AnswerUpdate, SendValue
from flowactor.machine.notices import (
    Advanced,
    Notice,
    ProgressRecorded,
    RunClosed,
    RunLeft,
    RunWoke,
)

ADVANCED: Final = "\0advanced"
"""The subject for waiting until the run's next activation is committed."""
WOKE: Final = "\0woke"
"""The subject for waiting until a dormant run is loaded."""
STREAMS: Final = ""
"""The subject for all streams of a run. Other subjects are the ids of updates."""


class CallWaiters:
    """The waiting requests, by run and subject. A woken request must check the state again."""

    def __init__(self) -> None:
        self._runs: Final[dict[RunId, dict[str, dict[Promise[None], None]]]] = {}

    async def wait(self, run_id: RunId, subject: str, deadline: float) -> None:
        """Return when the subject may have changed, or the run is not open here any more."""
        promise: Promise[None] = Promise()
        subjects = self._runs.setdefault(run_id, {})
        subjects.setdefault(subject, {})[promise] = None
        try:
            with trio.move_on_at(deadline):
                await promise.wait()
        finally:
            del subjects[subject][promise]
            if not subjects[subject]:
                del subjects[subject]
            if not subjects:
                del self._runs[run_id]

    def notify(self, applied: Sequence[Notice]) -> None:
        """Wake the requests that are affected by the notices of an applied log entry."""
        if not self._runs:
            return
        for notice in applied:
            if isinstance(notice, RunClosed | RunLeft):
                self._wake(notice.run_id, *self._runs.get(notice.run_id, ()))
            elif isinstance(notice, Advanced) and notice.run_id in self._runs:
                self._wake(notice.run_id, ADVANCED)
                for command in notice.advance.commands:
                    if isinstance(command, AnswerUpdate):
                        self._wake(notice.run_id, command.id)
                    elif isinstance(command, SendValue):
                        self._wake(notice.run_id, STREAMS)
            elif isinstance(notice, RunWoke):
                self._wake(notice.run_id, WOKE)
            elif isinstance(notice, ProgressRecorded) and notice.values:
                self._wake(notice.run_id, STREAMS)

    def wake_all(self) -> None:
        """Wake every request, after a snapshot has replaced the state or hash slots have left."""
        for run_id, subjects in self._runs.items():
            self._wake(run_id, *subjects)

    def _wake(self, run_id: RunId, *subjects: str) -> None:
        for subject in subjects:
            for promise in self._runs.get(run_id, {}).get(subject, ()):
                if not promise.done:
                    promise.set(None)
