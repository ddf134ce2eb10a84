"""Makes a queue's decisions in the log entry that causes them. Since level 13.

At the end of an entry, the state machine passes the entry's events to the queue's ``policy``, which
works on the rows of the queue's actor. So the entry that starts a run or frees a slot also admits
the next run, if both are in the queue's group. Events from other groups are handled in the entry
that delivers them.

The rows have one writer at a time (rule *direct_decisions_match_the_actor*):

- While the actor is idle, it has no owner, and the machine decides.
- Any other message wakes the actor as usual: new settings, an operator's change, a check that may
  log a warning, or a signal with encrypted arguments. New events then wait behind it in the inbox.
- As soon as the inbox has only messages for the policy, the machine handles them all, and makes the
  actor idle. The new epoch refuses anything that the former owner was about to record.

A decision that raises changes nothing, and is left to the actor. That needs rows which an old
release has encrypted, or events that someone has sent by hand. The actor has the keys, and keeps a
message that fails.

**Why.** Hosting the policy in the actor costs two more commits for each run, and many times the CPU
time of the policy. Tables of its own would need a migration, and a second implementation of views
and moves. An actor is also needed below level 13, while older nodes are in the cluster.

**Costs.** The decisions are replicated rules, and every replica caches the queue's rows. The
actor's history lacks the decisions of the machine, but the history of each run has its admission.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from flowactor.codec import records
from flowactor.codec.changes.envelope import only_value
from flowactor.codec.payloads import api as payloads
from flowactor.codec.sealing import is_sealed
from flowactor.errors import InvalidInput, MalformedDataError
from flowactor.identity import ACTOR_VERSION, QUEUE_TYPE, RunId, actor_of
from flowactor.levels import DIRECT_ADMISSIONS
from flowactor.limits import NANOSECONDS, QUEUE_TAKEOVER_MESSAGES_MAX
from flowactor.machine.actors.rows import reminder_key
from flowactor.machine.commands import Send
from flowactor.machine.events import Reminder, SignalReceived
from flowactor.machine.messages.kinds import Admit, Wanted
from flowactor.machine.notices import QueueDecided
from flowactor.machine.queues.declarations import in_portions
from flowactor.machine.queues.policy import Admission, QueuePolicy
from flowactor.machine.queues.state import News
from flowactor.machine.queues.stored_state import StoredQueue
from flowactor.machine.requests.state import MachineState
from flowactor.machine.rows.tables import INTEGER_MAX
from flowactor.machine.state import RunState, RunSummary

_Message = SignalReceived | Reminder
_ARGUMENTS: Final[Mapping[str, Any]] = {
    "hear": tuple[list[News], int],
    "admit": tuple[()],
    "review": tuple[str],
    "join_deferred": tuple[str],
    "end_overstay": tuple[str, int],
    "restore_order": tuple[list[str], int],
}
"""The messages that the machine handles, with the types of their arguments."""
_BAD_DATA: Final = (
    ArithmeticError,
    AttributeError,
    InvalidInput,
    LookupError,
    MalformedDataError,
    TypeError,
    ValueError,
)
"""What unexpected rows or arguments can raise, which is the same on every node."""


class DirectQueues:
    """Decides for the queues that a group serves."""

    def __init__(self, state: MachineState) -> None:
        self._live: Final = state.live
        self._actors: Final = state.actors
        self._declarations: Final = state.declarations
        self._ownership: Final = state.ownership
        self._cached: Final[dict[RunId, StoredQueue]] = {}
        state.actors.on_change = self.forget

    def forget(self, run_id: RunId) -> None:
        """Drop the cached state of a queue, because its rows have changed."""
        self._cached.pop(run_id, None)

    def forget_all(self) -> None:
        """Drop all cached state, because queues may have moved."""
        self._cached.clear()

    def decide(self) -> None:
        """Handle the buffered events of all queues, or send them to the queues' actors. The
        admissions may leave new messages and new events for the caller.
        """
        events = self._declarations.events
        active = self._actors.active_queues
        admissions: list[tuple[RunState | RunSummary, Send]] = []
        if (events or active) and self._may_decide():
            for actor in sorted(events.keys() | active):
                run = self._live.find(actor, "")
                if run and (decided := self._decide_for(run, events.get(actor, ()))):
                    events.pop(actor, None)
                    self._store(run, decided)
                    admissions += [(run, send) for send in decided.admissions]
        self._declarations.flush()
        for run, send in admissions:
            self._live.outbox.send_about_queue(run, send)

    def _may_decide(self) -> bool:
        """A queue stands still while no node takes runs, because its actor is parked. Otherwise
        each run that it admits would be parked, and would pass its slot on to the next one.
        """
        if self._live.level < DIRECT_ADMISSIONS or self._ownership.awaits_first_voter:
            return False
        return bool(self._ownership.choose(QUEUE_TYPE, ACTOR_VERSION))

    def _decide_for(self, run: RunState | RunSummary, news: Sequence[News]) -> QueueDecided | None:
        """Run the policy without changing the machine. None leaves everything to the actor."""
        taken = self._inbox_of(run) if isinstance(run, RunState) else {}
        if taken is None or not (taken or news):
            return None
        now_ns = self._live.clock_ns
        # The cached state changes at once, so it is put back only if the decision counts.
        state = self._cached.pop(run.run_id, None)
        try:
            state = state or StoredQueue(
                self._actors.rows, run.run_id, actor_of(run.workflow_id)[1]
            )
            policy = QueuePolicy(state, now_ns)
            for message in taken.values():
                self._handle(policy, run.run_id, message)
            for portion in in_portions(news):
                policy.hear(portion, now_ns)
            writes = state.take_writes() | _reminder_rows(policy, now_ns)
        except _BAD_DATA:
            return None
        if policy.lost:  # only the actor can log a warning
            return None
        self._cached[run.run_id] = state
        sends = tuple(map(_message_of, policy.admissions))
        return QueueDecided(run.run_id, now_ns, taken, news, writes, sends)

    def _inbox_of(self, run: RunState) -> dict[int, _Message] | None:
        """The messages of an active actor by number, or None if the actor must handle them."""
        if len(run.inbox) > QUEUE_TAKEOVER_MESSAGES_MAX or not self._actors.is_between_messages(
            run
        ):
            return None
        messages: dict[int, _Message] = {}
        for number in sorted(run.inbox):
            event = self._live.inbox.event(run, number)
            if not (isinstance(event, _Message) and _is_for_the_policy(event)):
                return None
            messages[number] = event
        return messages

    def _handle(self, policy: QueuePolicy, run_id: RunId, message: _Message) -> None:
        """Pass a message from the inbox to the policy."""
        if isinstance(message, Reminder):
            name = (message.name, message.key)
            row = self._actors.rows.get(run_id, reminder_key(*name))
            if name in policy.reminders or row != records.encode(message):
                return  # it was replaced or removed while it waited
            policy.reminders[name] = ((), None)
        data = only_value(message.arguments)
        arguments = payloads.decode_payload(data, _ARGUMENTS[message.name], "a queue's message")
        getattr(policy, message.name)(*arguments)

    def _store(self, run: RunState | RunSummary, decided: QueueDecided) -> None:
        live = self._live
        live.notices.append(decided)
        if isinstance(run, RunState):
            self._actors.take_over(run)
        self._actors.write_idle(run, decided.writes)
        if decided.admissions:
            self._actors.watch.admitted(run.run_id, live.clock_ns)


def _is_for_the_policy(message: _Message) -> bool:
    """A redelivered reminder has no row to compare it with, so it stays with the actor."""
    if isinstance(message, Reminder) and message.redelivered:
        return False
    return message.name in _ARGUMENTS and not is_sealed(message.arguments)


def _reminder_rows(policy: QueuePolicy, now_ns: int) -> dict[bytes, bytes]:
    """The rows for the reminders that the policy has set or cancelled."""
    rows = {}
    for (name, key), (arguments, seconds) in policy.reminders.items():
        row = b""
        if seconds is not None:
            due_ns = min(now_ns + max(0, round(seconds * NANOSECONDS)), INTEGER_MAX)
            row = records.encode(Reminder(name, key, records.encode_plain(arguments), due_ns, 0))
        rows[reminder_key(name, key)] = row
    return rows


def _message_of(admission: Admission) -> Send:
    run_id, _, step = admission.entry.partition(" ")
    message = Admit(admission.ticket, admission.reports, step)
    return Send(((), "admit", 0), admission.workflow_id, run_id, message, Wanted.NONE)
