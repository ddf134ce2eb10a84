"""Remembers the ids of recent signals, so that a signal is safe to repeat. Since level 6.

Suppose that a webhook sends a signal with the id "evt-7", times out, and sends it again. The first
signal has stored that id here, so the second is acknowledged without reaching the run.

An id is stored under its workflow id and hash slot, not among the rows of a run. A signal with
``start=`` is therefore recognized even after its run has been replaced or deleted. Ids take no
memory. They expire after ``id_span_ns``, and later log entries delete their rows, so an idle
group is not woken for that.

Since level 7, the idempotency keys of starts are stored in the same way, and since level 8
the ids of cancellations. The uses of the id of a signal or an update are counted for
``ID_USES_SECONDS`` longer, because a message that reuses an expired id is another message (see
``call_identities``).

A plain signal is a duplicate if the run that accepted the id is its target, or a run from which a
chain of forks leads to its target. A signal with ``start=`` is a duplicate whichever run accepted
it, because its sender cannot know how many runs have ended since the first attempt. Since level 10,
so is a signal from an outbox. The limit is a time rather than a count because callers know how long
they retry, but not how many other signals arrive. An imported run has no signal ids.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record, since
from flowactor.identity import ACTOR_VERSION, UNIQUE_ID_PREFIX, RunId, Slot, slot_of
from flowactor.levels import FINGERPRINTS, STABLE_KEYS
from flowactor.limits import ID_USES_SECONDS, NANOSECONDS, SIGNAL_IDS_SWEPT
from flowactor.machine.actors.reminders import Reminders
from flowactor.machine.history import HistoryJournal
from flowactor.machine.interaction.id_spans import id_span_ns
from flowactor.machine.migration.slots import SlotPlacements
from flowactor.machine.replies import Started
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.schema import SLOT, declare_table
from flowactor.machine.rows.tables import INTEGER_MAX
from flowactor.machine.state import RunState

SIGNAL_IDS: Final = declare_table("signal_ids", (SLOT, ("digest", "BLOB")), (("record", "BLOB"),))
SIGNAL_ID_EXPIRIES: Final = declare_table(
    "signal_id_expiries", (SLOT, ("due_ns", "INTEGER"), ("workflow_id", "TEXT"), ("digest", "BLOB"))
)
_START: Final = "start"
"""Keeps the key of a start apart from a signal id with the same text."""
_UPDATE: Final = "update"
_CANCEL: Final = "cancel"


@record(1020)
@frozen
class AcceptedSignal:
    """The run that accepted a signal with an id, the signal's name, and when the id expires.
    ``uses`` is how many messages have had this id, or 0 if they are not counted.

    The ids of updates and cancellations are stored in this record too, with an empty ``name``. The
    ``fingerprint`` is a hash of what the caller sent, and reveals an id that is reused for other
    data.
    """

    run_id: RunId
    name: str
    expires_ns: int
    fingerprint: NotPayload = since(FINGERPRINTS, default=b"")
    uses: int = since(STABLE_KEYS, default=0)


@record(1551)
@frozen
class AcceptedStart:
    """The run that a start with an idempotency key has returned, and when the key expires."""

    run_id: RunId
    version: int
    expires_ns: int
    fingerprint: NotPayload


class SignalIds:
    """The signal ids of a group. ``level`` returns the group's current level."""

    def __init__(
        self,
        rows: RowOverlay,
        journal: HistoryJournal,
        slots: SlotPlacements,
        level: Callable[[], int],
    ) -> None:
        self._level: Final = level
        self._rows: Final = ChainedRows(rows, journal)
        # The ids in the order in which their rows are to be deleted.
        self.expiries: Final = Reminders(rows, slots, SIGNAL_ID_EXPIRIES)
        # How many ids the current log entry has stored.
        self.added = 0
        self.load()

    def load(self) -> None:
        """Find the next expiry. Called at startup and whenever the served hash slots change."""
        self.expiries.load()

    def find(self, workflow_id: str, signal_id: str, now_ns: int) -> AcceptedSignal | None:
        """The latest signal with this id, unless the id has expired."""
        signal = self._read(_key(workflow_id, signal_id))
        return signal if isinstance(signal, AcceptedSignal) and now_ns < signal.expires_ns else None

    def find_start(self, workflow_id: str, key: str, now_ns: int) -> AcceptedStart | None:
        """The start with this idempotency key, unless the key has expired."""
        start = self._read(_key(workflow_id, key, _START))
        return start if isinstance(start, AcceptedStart) and now_ns < start.expires_ns else None

    def find_cancellation(self, workflow_id: str, key: str, now_ns: int) -> str | None:
        """The run that the cancellation with this id has reached. Empty if there was no run, and
        None if the id is new or has expired.
        """
        accepted = self._read(_key(workflow_id, key, _CANCEL))
        return accepted.run_id if accepted is not None and now_ns < accepted.expires_ns else None

    def add_cancellation(self, workflow_id: str, key: str, run_id: str, now_ns: int) -> None:
        """Remember which run the cancellation with this id has reached."""
        accepted = AcceptedSignal(RunId(run_id), "", self._expiry(now_ns))
        self._put(workflow_id, _key(workflow_id, key, _CANCEL), accepted)

    def add(
        self, run: RunState, signal_id: str, name: str, now_ns: int, fingerprint: bytes, uses: int
    ) -> None:
        """Remember that a run has accepted a signal. This replaces an earlier use of the id."""
        # ``floor_ns`` is later than now if the run came from a group whose clock is ahead.
        expires_ns = self._expiry(max(now_ns, run.floor_ns))
        accepted = AcceptedSignal(run.run_id, name, expires_ns, fingerprint, uses)
        self._put(run.workflow_id, _key(run.workflow_id, signal_id), accepted)

    def add_update(self, run: RunState, update_id: str, now_ns: int, level: int) -> int:
        """Count a use of an update's id, and return its number as ``next_use`` does."""
        if uses := self.next_use(run, update_id, level, _UPDATE):
            accepted = AcceptedSignal(run.run_id, "", self._expiry(now_ns), uses=uses)
            self._put(run.workflow_id, _key(run.workflow_id, update_id, _UPDATE), accepted)
        return uses

    def is_chosen(self, run: RunState, update_id: str, level: int) -> bool:
        """True if a caller has chosen the id of this accepted update.

        Generated ids begin with ``UNIQUE_ID_PREFIX``, and their uses are not counted. So an id with
        a counted use must be the caller's own.
        """
        return self.next_use(run, update_id, level, _UPDATE) > 1

    def next_use(self, run: RunState, message_id: str, level: int, *kind: str) -> int:
        """Return which use of this id the next message would be, counting from 1.

        The result is 0 if uses are not counted, because the level is too low or the id is unique
        anyway. Each new run of a workflow id counts from 1 again, but a keyed actor continues its
        count even after it was deleted. ``kind`` is empty for a signal, and ``_UPDATE`` for an
        update.
        """
        if level < STABLE_KEYS or message_id.startswith(UNIQUE_ID_PREFIX):
            return 0
        earlier = self._read(_key(run.workflow_id, message_id, *kind))
        if not isinstance(earlier, AcceptedSignal):
            return 1
        is_same_receiver = run.version == ACTOR_VERSION or earlier.run_id == run.run_id
        return earlier.uses + 1 if is_same_receiver else 1

    def add_start(self, started: Started, key: str, now_ns: int, fingerprint: bytes) -> None:
        """Remember the reply to a start with an idempotency key."""
        accepted = AcceptedStart(started.run_id, started.version, self._expiry(now_ns), fingerprint)
        self._put(started.workflow_id, _key(started.workflow_id, key, _START), accepted)

    def _expiry(self, now_ns: int) -> int:
        return min(now_ns + id_span_ns(self._level()), INTEGER_MAX)

    def _put(
        self, workflow_id: str, key: tuple[Slot, bytes], accepted: AcceptedSignal | AcceptedStart
    ) -> None:
        """Store an id and schedule its deletion, replacing any earlier row with this key."""
        slot, digest = key
        owner = RunId(workflow_id)  # this index has workflow ids where others have run ids
        if earlier := self._read(key):
            self.expiries.discard(slot, _deleted_ns(earlier), owner, digest)
        self._rows.put(SIGNAL_IDS.name, key, (records.encode(accepted),))
        self.expiries.add(slot, _deleted_ns(accepted), owner, digest)
        self.added += 1

    def sweep(self, now_ns: int) -> None:
        """Delete expired ids at the end of a log entry. An entry may delete more ids than it added,
        so deletion keeps up with any load.
        """
        budget = SIGNAL_IDS_SWEPT + self.added
        self.added = 0
        while budget and (expired := self.expiries.pop(now_ns)):
            workflow_id, digest = expired
            self._rows.put(SIGNAL_IDS.name, (slot_of(workflow_id), digest), None)
            budget -= 1

    def _read(self, key: tuple[Slot, bytes]) -> AcceptedSignal | AcceptedStart | None:
        values = self._rows.get(SIGNAL_IDS.name, key)
        return None if values is None else records.decode(values[0])


def _deleted_ns(accepted: AcceptedSignal | AcceptedStart) -> int:
    """When the row is deleted. If it counts the uses of its id, that is later than the id's
    expiry.
    """
    if isinstance(accepted, AcceptedSignal) and accepted.uses:
        return min(accepted.expires_ns + ID_USES_SECONDS * NANOSECONDS, INTEGER_MAX)
    return accepted.expires_ns


def _key(workflow_id: str, *names: str) -> tuple[Slot, bytes]:
    digest = blake2b(records.encode_plain((workflow_id, *names)), digest_size=16).digest()
    return slot_of(workflow_id), digest
