"""The records of a script's journal, and the file that holds them.

The journal lets an interrupted script skip the ``fa.run`` calls that it has already finished.

An ordinary call appends ``CallBegun``, then ``CallClaimed`` with its workflow id, and then
``FinishedCall`` with its outcome. Most other records control which outcomes can be reused.
"""

import enum
import os
import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.payloads.bytes_kinds import Payload
from flowactor.codec.record_layouts import record, since
from flowactor.identity import RunId
from flowactor.levels import ACCOUNTED_RETRIES, CHECKED_RETRIES
from flowactor.protocol.requests import Ended
from flowactor.storage.file_locks import FileLock

_HEADER_BYTES: Final = 8
"""Each record begins with its size and its checksum."""


@record(1830)
@frozen
class CallBegun:
    """A call that has no stored outcome.

    Attributes:
        execution, number: identify the call in the journal.
        command: a digest of the command line.
        arguments: with their context.
        is_handling: the script made the call while it was handling an error.
        is_rerun: it runs because of a decision or a declaration, perhaps for a finished call.
    """

    execution: int
    number: int
    command: Payload
    name: str
    arguments: Payload
    is_handling: bool = since(CHECKED_RETRIES, default=False)
    is_rerun: bool = since(ACCOUNTED_RETRIES, default=False)


@record(2004)
@frozen
class CallMatched:
    """In a job that has had failures, a call has reused or repeated an earlier call.

    Attributes:
        earlier: the execution and the number with which that call has begun.
        is_chosen: a person has decided to reuse it.
    """

    execution: int
    number: int
    earlier: tuple[int, int]
    is_chosen: bool


@record(2005)
@frozen
class CallDoubted:
    """An execution has stopped at this call, to ask the user for a decision.

    Attributes:
        execution, number: identify the call. The number 0 stands for the end of the script.
        offered: the execution and the number of the earlier call whose outcome the user could
            choose to reuse, if there was one.
    """

    execution: int
    number: int
    offered: tuple[int, ...]


@record(1831)
@frozen
class CallClaimed:
    """The call runs under this workflow id."""

    execution: int
    number: int
    workflow_id: str


@record(1552)
@frozen
class FinishedCall:
    """The outcome of the call that has claimed this workflow id last."""

    name: str
    arguments: Payload
    workflow_id: str
    ended: Ended


@record(1553)
@frozen
class CallDelivered:
    """The node knows that the outcome of this run has reached its caller."""

    run_id: RunId


@record(1554)
@frozen
class CallsReusable:
    """Says whether a later execution gets the outcomes of these runs. By default it does."""

    run_ids: tuple[RunId, ...]
    are_reusable: bool


@record(1832)
@frozen
class CallsPolling:
    """Says whether these runs look like polling, so that a later execution asks about them."""

    run_ids: tuple[RunId, ...]
    are_polling: bool


@record(1833)
@frozen
class JobContinued:
    """An execution has made the last call of a job. The job has that execution's number now."""

    job: int
    execution: int


@record(1834)
@frozen
class JobsFinished:
    """An execution that continued these jobs has ended."""

    jobs: tuple[int, ...]


@record(2800)
@frozen
class OutcomesStored:
    """The time at which the outcomes of these runs were stored."""

    run_ids: tuple[RunId, ...]
    at_ns: int


class Concern(enum.Enum):
    """Why a call that has matched an earlier call may not want its outcome or its run."""

    CONTEXT = 0
    """The earlier call had another context, which may be a request id or a tenant."""
    AGE = 1
    """The outcome is old."""
    NO_PROGRESS = 2
    """An execution has failed after it had only read stored outcomes."""
    UNKNOWN_END = 3
    """It is unknown whether the last execution has finished the job."""
    POLLING = 4
    """The call was part of a loop that only repeated the same calls."""
    CLEANUP = 5
    """The script has reacted to an error with a call, which may have been a refund."""
    COMMAND = 6
    """The earlier call had another command line, which may or may not select other work."""


@record(2801)
@frozen
class OutcomesSuspected:
    """A later execution must ask before it uses the outcomes of these runs."""

    run_ids: tuple[RunId, ...]
    concern: Concern


@record(2802)
@frozen
class ConcernRaised:
    """An execution has stopped to ask about a concern. Only the next execution can answer.

    Attributes:
        command: a digest of the command line.
        earlier: the execution that has made the earlier call. The answer applies to its whole job.
        names: the names that have other values in the context.
    """

    command: Payload
    concern: Concern
    earlier: int
    names: tuple[str, ...]


@record(2803)
@frozen
class ConcernAnswered:
    """The user's answer to the preceding ``ConcernRaised``."""

    reuses: bool
    at_ns: int


@record(2804)
@frozen
class ExecutionEnded:
    """The end of an execution that may have finished its job. If its exit code is not known yet,
    this is the last entry, and the next execution acts on it.

    Attributes:
        earlier_bytes: the size of the file before this execution.
        has_other_jobs: the file has unfinished jobs that this execution has not continued.
        taken: the runs of earlier executions whose outcomes it has used.
        continued: the jobs that it has continued.
        outcomes: the runs whose outcomes it has used or stored.
        has_failed_call: one of its calls has failed.
    """

    earlier_bytes: int
    has_other_jobs: bool
    taken: tuple[RunId, ...]
    continued: tuple[int, ...]
    outcomes: tuple[RunId, ...]
    has_failed_call: bool


@record(2805)
@frozen
class CallRetries:
    """This call retries a failed run, instead of starting a new one."""

    execution: int
    number: int
    workflow_id: str
    run_id: RunId


@record(2806)
@frozen
class CleanupBegun:
    """While handling an error, the script makes a call that may undo its calls so far.

    Attributes:
        command: a digest of the command line.
    """

    command: Payload


@record(2807)
@frozen
class CallDeclared:
    """This call runs a step that declares ``after_repair``, so it undoes nothing."""

    execution: int
    number: int


Entry = (
    CallBegun
    | CallMatched
    | CallDoubted
    | CallClaimed
    | FinishedCall
    | CallDelivered
    | CallsReusable
    | CallsPolling
    | JobContinued
    | JobsFinished
    | OutcomesStored
    | OutcomesSuspected
    | ConcernRaised
    | ConcernAnswered
    | ExecutionEnded
    | CallRetries
    | CleanupBegun
    | CallDeclared
)


class JournalFile:
    """The locked file of a journal. Its methods do nothing once the script has deleted its data.

    Attributes:
        earlier_bytes: the size of the entries that ``read`` has returned last.

    Raises:
        Locked: another execution is using it.
    """

    def __init__(self, path: Path) -> None:
        self._path: Final = path
        self._lock: Final = FileLock(path)
        self.earlier_bytes = 0

    def read(self) -> list[Entry]:
        """Return the entries of earlier executions. Call this first."""
        frames = list(_frames(self._path.read_bytes()))
        self.earlier_bytes = sum(_HEADER_BYTES + len(data) for data in frames)
        self.truncate(self.earlier_bytes)  # a crash may have torn the last record
        self._sync_directory()
        return [records.decode(data) for data in frames]

    def append(self, *entries: Entry) -> None:
        """Add entries, and wait until they are on disk."""
        with suppress(FileNotFoundError), self._path.open("ab") as file:
            for data in map(records.encode, entries):
                file.write(len(data).to_bytes(4) + zlib.crc32(data).to_bytes(4) + data)
            file.flush()
            os.fsync(file.fileno())

    def truncate(self, size: int) -> None:
        """Remove the entries after the first ``size`` bytes."""
        with suppress(FileNotFoundError):
            os.truncate(self._path, size)

    def delete(self) -> None:
        """Remove the file."""
        with suppress(FileNotFoundError):
            self._path.unlink()
            self._sync_directory()

    def close(self) -> None:
        """Unlock the file."""
        self._lock.close()

    def _sync_directory(self) -> None:
        descriptor = os.open(self._path.parent, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _frames(content: bytes) -> Iterator[bytes]:
    """Yield the records up to the first that is incomplete."""
    at = 0
    while size := int.from_bytes(content[at : at + 4]):
        data = content[at + _HEADER_BYTES : at + _HEADER_BYTES + size]
        if len(data) < size or zlib.crc32(data).to_bytes(4) != content[at + 4 : at + _HEADER_BYTES]:
            return
        yield data
        at += _HEADER_BYTES + size
