"""A signal with an id is delivered once within its window."""

import pytest

from flowactor.identity import UNIQUE_ID_PREFIX, slot_of
from flowactor.levels import LASTING_IDS, OUTBOX_SIGNALS, REPEATABLE_SIGNALS
from flowactor.limits import ID_USES_SECONDS, LEVEL, MESSAGE_ID_SECONDS, SIGNAL_IDS_SWEPT
from flowactor.machine import TABLES
from flowactor.machine.commands import CompleteRun, ContinueAsNew, Send
from flowactor.machine.entries import ClientOperation
from flowactor.machine.events import SignalReceived
from flowactor.machine.level import RaiseLevel
from flowactor.machine.messages.kinds import SendSignal
from flowactor.machine.migration import rows as migrated_rows
from flowactor.machine.operations import OpenSession
from flowactor.machine.replies import Done
from flowactor.machine.requests import DeleteRun, SignalRun, StartRun
from flowactor.machine.start_policy import IfTaken, StartPolicy
from tests.machine.migration.migrating import Migration

REPEATED = Done(changed=False)


@pytest.fixture
def group(group, request):
    group.apply(RaiseLevel(getattr(request, "param", LEVEL), "test"))
    return group


def signal(signal_id, name="paid", to="w", start=None):
    return SignalRun(to, "", name, b"", start, id=signal_id and UNIQUE_ID_PREFIX + signal_id)


def start(run_id, **options):
    return StartRun("w", run_id, "T", 1, b"", 1, **options)


def delivered(group, run_id="w"):
    return sum(isinstance(event, SignalReceived) for event in group.run(run_id).inbox.values())


def send_many(group, count):
    """Send signals with distinct ids in one log entry."""
    first = group.sequence + 1
    group.sequence += count
    group.apply(*(ClientOperation("s", first + n, 1, signal(str(n))) for n in range(count)))


def stored(group):
    group.flush()
    return [len(group.rows.scan(table)) for table in ("signal_ids", "signal_id_expiries")]


def test_an_id_belongs_to_one_signal_of_one_workflow_id(group):
    """Other ids, other runs and signals without an id are delivered. Another name is an error."""
    group.start(), group.start("other")
    replies = [group.ask(signal(each)) for each in ("a", "a", "b", "", "")]
    assert replies == [Done(), REPEATED, Done(), Done(), Done()]
    assert group.ask(signal("a", to="other")) == Done()
    assert group.ask(signal("a", "refunded")).code == "AlreadyExists"
    assert delivered(group) == 4


def test_a_refused_signal_leaves_its_id_free(group):
    """The retry of a signal that came before its run is delivered."""
    assert group.ask(signal("a")).code == "NotFound"
    group.start()
    assert group.ask(signal("a")) == Done()


def test_ids_survive_continue_as_new_and_the_end_of_the_run(group):
    """A repeated signal is still acknowledged when new signals are refused."""
    group.start()
    group.ask(signal("a"))
    group.advance(ContinueAsNew(b"", 0))
    assert (group.ask(signal("a")), delivered(group)) == (REPEATED, 0)
    group.advance(CompleteRun(b""))
    assert group.ask(signal("a")) == REPEATED
    assert group.ask(signal("b")).code == "AlreadyClosed"


def test_a_repeated_signal_with_start_starts_nothing(group):
    """That holds after its run has ended, has been replaced, and has been deleted."""
    assert group.ask(signal("a", start=start("first"))) == Done()
    group.advance(CompleteRun(b""), name="first")
    assert group.ask(signal("a", start=start("x"))) == REPEATED
    assert group.ask(signal("b", start=start("second"))) == Done()
    assert group.ask(signal("a", start=start("y"))) == REPEATED
    assert delivered(group, "second") == 1
    group.advance(CompleteRun(b""), name="second")
    group.ask(DeleteRun("w", ""))
    assert group.ask(signal("b", start=start("z"))) == REPEATED
    assert not group.machine.runs


def test_a_new_run_of_the_workflow_id_gets_its_own_signals(group):
    """A run that replaces another can get the same id, which then has a full window of its own."""
    group.start()
    approve = SignalRun("w", "", "paid", b"", id="approve")
    group.ask(approve)
    group.advance(CompleteRun(b""))
    group.ask(start("second", policy=StartPolicy(if_closed=IfTaken.REPLACE)))
    assert group.ask(approve, at=100) == Done()
    group.apply(at=MESSAGE_ID_SECONDS + 1)
    group.apply(OpenSession("s"))
    assert group.ask(approve) == REPEATED


@pytest.mark.parametrize(
    ("group", "count"), [(OUTBOX_SIGNALS - 1, 1), (OUTBOX_SIGNALS, 0)], indirect=["group"]
)
def test_a_repeated_signal_of_an_outbox_spares_a_later_run(group, count):
    """Its relay cannot know that the run was replaced after the first delivery."""
    group.start()
    group.ask(signal("a"))
    group.ask(start("second", policy=StartPolicy(if_running=IfTaken.REPLACE)))
    group.ask(signal("a"))
    assert delivered(group, "second") == count


@pytest.mark.parametrize(
    ("group", "days"), [(LASTING_IDS - 1, 1), (LASTING_IDS, 4)], indirect=["group"]
)
def test_an_id_outlasts_the_retries_of_a_webhook(group, days):
    """An old log keeps its rule."""
    group.start()
    group.ask(signal("a"))
    for seconds, count in ((days * 86_400 - 1, 1), (days * 86_400, 2)):
        group.apply(at=seconds)
        group.apply(OpenSession("s"))
        group.ask(signal("a"))
        assert delivered(group) == count


def test_ids_expire_and_their_rows_are_deleted_in_batches(group):
    """An id counts until the end of its window, whether or not its row is still there."""
    group.start()
    send_many(group, 3 * SIGNAL_IDS_SWEPT)
    assert group.machine.next_due_ns is None
    group.apply(at=MESSAGE_ID_SECONDS - 1)
    group.apply(OpenSession("s"))
    assert group.ask(signal("0")) == REPEATED
    group.apply(at=MESSAGE_ID_SECONDS)
    assert stored(group) == [2 * SIGNAL_IDS_SWEPT] * 2
    send_many(group, 3 * SIGNAL_IDS_SWEPT)
    assert delivered(group) == 6 * SIGNAL_IDS_SWEPT
    for _ in range(3):
        group.apply(at=2 * MESSAGE_ID_SECONDS)
    assert stored(group) == [0, 0]


def test_the_uses_of_a_chosen_id_are_counted_for_longer(group):
    """Each reuse has a cause of its own. The row goes once the id is no longer used."""
    group.start()
    for day in range(3):
        group.apply(at=day * MESSAGE_ID_SECONDS)
        group.apply(OpenSession("s"))
        assert group.ask(SignalRun("w", "", "paid", b"", id="daily")) == Done()
    causes = [x.cause for x in group.run("w").inbox.values() if isinstance(x, SignalReceived)]
    assert (causes[0], len(set(causes))) == (b"", 3)
    group.apply(at=3 * MESSAGE_ID_SECONDS + ID_USES_SECONDS - 1)
    assert stored(group) == [1, 1]
    group.apply(at=3 * MESSAGE_ID_SECONDS + ID_USES_SECONDS)
    assert stored(group) == [0, 0]


def test_ids_migrate_with_their_slot(groups, monkeypatch):
    """All of them arrive, across pages of rows, and they expire in the new group."""
    monkeypatch.setattr(migrated_rows, "_PAGE_ROWS", 3)
    monkeypatch.setattr("flowactor.machine.migration.moves.MOVE_PAGE_ROWS_MAX", 7)
    source, target = groups
    target.apply(RaiseLevel(LEVEL, "test"))
    source.start()
    send_many(source, 9)
    for second in range(1, 6):
        source.ask(signal(f"late {second}"), at=second)
    Migration(source, target, (slot_of("w"),)).run()
    assert (stored(source), stored(target)) == ([0, 0], [14, 14])
    assert [target.ask(signal(each)) for each in ("0", "8", "late 5")] == [REPEATED] * 3
    target.apply(at=MESSAGE_ID_SECONDS + 5)
    assert stored(target) == [0, 0]


def test_a_message_with_an_id_waits_for_the_level(empty_group):
    """A group that is upgraded later than the sender's group must not store the id yet."""
    group = empty_group
    group.announce(1, ("T", 1))
    group.apply(RaiseLevel(REPEATABLE_SIGNALS - 1, "test"))
    group.start(), group.start("sender")
    group.advance(Send(((), "s", 0), "w", "", SendSignal("paid", b"", id="a")), name="sender")
    assert (delivered(group), group.machine.outbox.unanswered) == (0, 1)


def test_every_table_with_a_slot_is_migrated():
    """A new table whose key begins with the hash slot must be added to the migration."""
    walked = {"workflows", "open_runs", "past_runs", "variables"}
    walked |= {table.name for _, table in migrated_rows._BY_SLOT}
    assert {table.name for table in TABLES if table.key[0][0] == "slot"} == walked
