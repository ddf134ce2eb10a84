"""Messages between two machines. Each operation may arrive at any later time, or again."""

from random import Random

import pytest

from flowactor.identity import slot_of
from flowactor.limits import (
    INBOX_ITEMS_MAX,
    LANE_SWEEP_SLOTS_MAX,
    LEVEL,
    MESSAGE_PATIENCE_SECONDS,
    SLOTS,
)
from flowactor.machine import Machine
from flowactor.machine.commands import CompleteRun, Send
from flowactor.machine.entries import Batch, ClientOperation
from flowactor.machine.events import MessageAnswered
from flowactor.machine.level import RaiseLevel
from flowactor.machine.messages.deliveries import Route
from flowactor.machine.messages.kinds import (
    AwaitEnd,
    ParentClose,
    SendCancel,
    SendSignal,
    StartChild,
    id_of_message,
)
from flowactor.machine.messages.operations import Deliver, Settle
from flowactor.machine.migration.operations import ForgetSlots
from flowactor.machine.requests import SignalRun
from flowactor.simulation.checks.features.messages import MessagesChecker
from tests.machine.conftest import SECOND, Group, apply_to
from tests.machine.migration.migrating import ALL, Migration

NAMES = ("a", "b", "c", "d", "e", "f")
SIGNAL = SendSignal("note", b"")


class Watched(Group):
    """A group under the simulator's checker. It restarts on demand, not before each entry."""

    def __init__(self, checker, slots, seconds):
        self.checker = checker
        super().__init__((1,), slots)
        self.apply(RaiseLevel(LEVEL, ""), at=seconds)
        self.announce(1, ("T", 1))

    def _append(self, term, entry):
        self.log.append((term, entry))
        applied = apply_to(self.machine, len(self.log), term, entry)
        for notice in applied.notices:
            self.checker.look(notice)
        return applied

    def restart(self):
        before = self.machine
        self.flush()
        self.machine = Machine(self.voters, self.rows)
        assert self.machine.digest() == before.digest()
        assert self.machine.outbox.lanes == before.outbox.lanes

    def wait(self, seconds):
        """Let time pass, with enough entries to sweep all slots."""
        batch = Batch(self.machine.clock_ns + seconds * SECOND, (), ())
        for _ in range(SLOTS // LANE_SWEEP_SLOTS_MAX):
            self._append(1, batch)


class Walk:
    """Two groups whose clocks are days apart. ``a`` and ``b`` begin in different ones."""

    def __init__(self, seed=0):
        self.rng, self.checker = Random(seed), MessagesChecker()
        self.groups = [Watched(self.checker, ALL, 0), Watched(self.checker, (), 500_000)]
        self.on_the_way, self.run_ids, self.count = [], {"a": "a", "b": "b"}, 1
        self.moving = iter(())
        self.groups[0].start("a")
        self.groups[0].start("b")
        Migration(*self.groups, [slot_of("b"), slot_of("d")]).run()

    def send(self, group, run_id, target, message):
        self.count += 1
        key = ((), "m", self.count)
        child = id_of_message(run_id, key) if isinstance(message, StartChild) else ""
        group.advance(Send(key, target, child, message), name=run_id)

    def code(self):
        group = self.rng.choice(self.groups)
        if group.machine.runs:
            run_id = self.rng.choice(sorted(group.machine.runs))
            start = StartChild("T", 1, b"", 0, self.rng.choice(list(ParentClose)))
            message = self.rng.choice([SIGNAL, SIGNAL, SIGNAL, start, start, AwaitEnd()])
            if run_id != "a" and self.rng.random() < 0.1:
                group.advance(CompleteRun(b""), name=run_id)
            else:
                self.send(group, run_id, self.rng.choice(NAMES), message)

    def post(self):
        """New leaders send everything to both groups."""
        for target in self.groups:
            stamp = target.apply(Deliver("s", ())).replies[0][2].stamp
            for source in self.groups:
                route, machine = Route(), source.machine
                route.use(stamp)
                if found := route.deliveries(
                    machine.outbox, list(machine.outbox.lanes), machine.clock_ns
                ):
                    self.on_the_way.append((target, source, Deliver("s", found)))

    def apply(self, target, source, operation):
        reply = target.apply(operation).replies[0][2]
        if isinstance(operation, Deliver) and reply.settlements:
            self.on_the_way.append((source, target, Settle("s", reply.settlements)))

    def arrive(self):
        if self.on_the_way:
            self.apply(*self.rng.choice(self.on_the_way[self.rng.choice((0, -4, -4)) :]))

    def exchange(self):
        done = len(self.on_the_way)
        self.post()
        while done < len(self.on_the_way):
            self.apply(*self.on_the_way[done])
            done += 1

    def move(self):
        if not next(self.moving, False):
            self.moving = self._move(self.rng.choice(NAMES))

    def _move(self, name):
        self.count += 1
        source, target = sorted(self.groups, key=lambda each: bool(each.machine.elsewhere(name)))
        move = Migration(source, target, [slot_of(name)], self.count)
        yield move.freeze()
        move.expect()
        move.copy()
        yield True
        if self.rng.random() < 0.2:
            move.release(source)
            move.release(target)
            target.apply(ForgetSlots(move.number))
        else:
            yield move.activate()
            move.forget()

    def wait(self):
        self.rng.choice(self.groups).wait(self.rng.choice((1, 1800, 7200)))

    def restart(self):
        self.rng.choice(self.groups).restart()

    def drain(self):
        list(self.moving)
        for _ in range(8):
            self.exchange()
        for group in self.groups:
            for run_id, run in group.machine.runs.items():
                self.run_ids[run.workflow_id] = run_id
                group.advance(name=run_id)
        self.checker.check_idle(self.run_ids)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_any_schedule_handles_each_message_once_and_in_order(seed):
    """Afterwards no row is left, and all operations can arrive once more."""
    walk = Walk(seed)
    kinds = (walk.arrive, walk.code, walk.move, walk.post, walk.exchange, walk.restart, walk.wait)
    for act in walk.rng.choices(kinds, (30, 20, 20, 10, 3, 2, 1), k=250):
        act()
    walk.drain()
    for group in walk.groups:
        group.wait(7200)
        group.restart()
        assert group.rows.scan("outbox") == group.rows.scan("lanes") == []
    for sent in list(walk.on_the_way):
        walk.apply(*sent)
    walk.drain()


def answers(group):
    return [
        each.answer for each in group.run("a").inbox.values() if isinstance(each, MessageAnswered)
    ]


@pytest.mark.long
@pytest.mark.parametrize("reads", [True, False])
def test_a_lane_waits_a_minute_for_room_in_an_inbox(reads):
    """Then the signal is refused, and the cancellation behind it arrives."""
    walk = Walk()
    here, there = walk.groups
    signal = SignalRun("b", "", "note", b"")
    there.apply(*(ClientOperation("s", 9 + n, 9 + n, signal) for n in range(INBOX_ITEMS_MAX)))
    walk.send(here, "a", "b", SIGNAL)
    walk.send(here, "a", "b", SendCancel(""))
    here.wait(MESSAGE_PATIENCE_SECONDS - 1)
    walk.exchange()
    assert answers(here) == []
    here.wait(1)
    if reads:
        there.advance(name="b")
    walk.exchange()
    assert [getattr(each, "code", "") for each in answers(here)] == [
        "" if reads else "Overloaded",
        "",
    ]
    assert there.run("b").cancel_requested


@pytest.mark.long
def test_an_overdue_start_waits_for_the_node_of_a_restored_cluster():
    """The backup has made it overdue, and its type is unknown until that node announces itself."""
    walk = Walk()
    here, there = walk.groups
    walk.send(here, "a", "d", StartChild("T", 1, b"", 0, ParentClose.ABANDON))
    there.configure(2)
    here.wait(MESSAGE_PATIENCE_SECONDS)
    walk.exchange()
    assert answers(here) == []
    there.announce(2, ("T", 1))
    walk.exchange()
    assert "d" in {run.workflow_id for run in there.machine.runs.values()}


def test_large_messages_are_delivered_a_few_at_a_time():
    """No operation grows beyond what a frame can carry."""
    walk = Walk()
    for _ in range(5):
        walk.send(walk.groups[0], "a", "b", SendSignal("note", bytes(300_000)))
    walk.exchange()
    assert len(answers(walk.groups[0])) == 2
    walk.drain()


def test_a_busy_lane_does_not_starve_others_to_the_same_target():
    """Each delivery is full after two of its messages."""
    walk, route = Walk(), Route()
    here, there = walk.groups
    here.start("c")
    for _ in range(3):
        walk.send(here, "a", "b", SendSignal("note", bytes(300_000)))
    walk.send(here, "c", "b", SendCancel(""))
    route.use(there.apply(Deliver("s", ())).replies[0][2].stamp)
    rounds = [route.deliveries(here.machine.outbox, [slot_of("b")], 0) for _ in range(2)]
    assert [found[0].lane.sender for found in rounds] == ["a", "c"]
