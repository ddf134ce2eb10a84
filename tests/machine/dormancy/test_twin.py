"""A machine that unloads every waiting run at once gives the same answers as one that never does.

Both get the same generated operations. Unloading raises a run's epoch, so the operations of owners
are translated for the twin. Everything else that a client can see must be equal after each entry.
"""

from collections import Counter
from random import Random

import pytest
from attrs import evolve

from flowactor.cluster.group.findings import failing_of
from flowactor.cluster.service import views
from flowactor.codec import records
from flowactor.machine import Machine, StepState
from flowactor.machine.commands import CreatePromise, RetryRule, ScheduleStep, Send
from flowactor.machine.dormancy.index import WithPromises
from flowactor.machine.entries import Batch, ClientOperation
from flowactor.machine.failures import Failure
from flowactor.machine.history import OwnerAssigned
from flowactor.machine.interaction.promises import OPEN_PROMISES
from flowactor.machine.level import LEVEL, RaiseLevel
from flowactor.machine.messages.kinds import AwaitEnd, SendCancel, SendSignal, StartChild
from flowactor.machine.operations import (
    Advance,
    AnnounceNode,
    FailAttempt,
    OpenSession,
    UnloadRuns,
    WakeRuns,
)
from flowactor.machine.requests import SignalRun, StartRun, control
from flowactor.machine.requests.promise import SettlePromise
from flowactor.machine.requests.update import UpdateRun
from flowactor.machine.start_policy import IfTaken, StartPolicy
from flowactor.simulation.checks.features.dormancy import check_dormant_runs, open_runs
from tests.machine.random_operations import random_advance, random_command
from tests.machine.rows import Rows

SECOND = 10**9
NAMES = "abcdef"
CODE = (("T", 1),)


class Author:
    """Generates the operations of clients and owners for the machine that unloads nothing."""

    def __init__(self, machine, random):
        self.machine = machine
        self.random = random
        self.sequence = 0
        self.promises = [""]

    def operations(self):
        if self.random.random() < 0.04:
            return [AnnounceNode(1, self.unique(), CODE)]  # the node has restarted
        found = [self.request() for _ in range(self.random.randint(0, 2))]
        for run in self.machine.runs.values():
            running = [key for key, step in run.steps.items() if step.state is StepState.RUNNING]
            if running and self.random.random() < 0.6:
                attempt = run.steps[running[0]].attempt
                failure = Failure(self.random.choice("EF"), "no")
                found.append(FailAttempt(run.run_id, run.epoch, running[0], attempt, failure))
            elif running or run.inbox:
                found.append(random_advance(self.random, run, self.command, end_odds=0.03))
        self.random.shuffle(found)
        return found

    def unique(self):
        return self.random.randbytes(16).hex()

    def span_ns(self):
        return self.random.choice([0, 0, 3, 20, 90]) * SECOND

    def command(self, random):
        if random.random() < 0.15:
            self.promises.append(self.unique())
            return CreatePromise(self.promises[-1])
        if random.random() < 0.25:
            child = StartChild("T", 1, b"", delay_ns=self.span_ns(), if_closed=IfTaken.REPLACE)
            message = random.choice([child, AwaitEnd(), SendSignal("note", b""), SendCancel("no")])
            run_id = self.unique() if message is child else ""
            return Send(((), self.unique(), 0), random.choice(NAMES), run_id, message)
        key = ((), "s", random.randrange(3))
        step = ScheduleStep(key, "s", b"", RetryRule(8 * SECOND, 2000, 0, 3, ()))
        due_ns = self.machine.clock_ns + self.span_ns()
        return random_command(random, step, due_ns, [3, 1, 4, 1, 2])

    def request(self):
        name = self.random.choice(NAMES)
        policy = StartPolicy(self.random.choice(list(IfTaken)), IfTaken.REPLACE, self.span_ns())
        weighted = [
            (8, StartRun(name, self.unique(), "T", 1, b"", 1, self.span_ns(), policy=policy)),
            (4, SignalRun(name, "", "note", b"x")),
            (4, SettlePromise(name, "", self.random.choice(self.promises[-3:]), b"x")),
            (0.3, UpdateRun(name, "", self.unique(), "change", b"x")),
            (1, control.CancelRun(name, "", "enough")),
            (1, control.TerminateRun(name, "", "over")),
            (1, control.PauseRun(name, "", "wait")),
            (2, control.ResumeRun(name, "")),
            (2, control.RetryRun(name, "")),
            (1, control.DeleteRun(name, "")),
        ]
        weights, bodies = zip(*weighted, strict=True)
        self.sequence += 1
        (body,) = self.random.choices(bodies, weights)
        return ClientOperation("s", self.sequence, max(self.sequence - 5, 1), body)


class Replica:
    def __init__(self):
        self.rows = Rows()
        self.machine = Machine((1,), self.rows)
        self.index = 0
        self.apply(SECOND, [RaiseLevel(LEVEL, "test"), OpenSession("s"), AnnounceNode(1, "", CODE)])

    def apply(self, stamp_ns, operations):
        self.index += 1
        batch = Batch(stamp_ns, tuple(operations), (None,) * len(operations))
        return self.machine.apply(self.index, 1, batch)

    def flush(self):
        self.rows.write(self.machine.take_writes())

    def restart(self):
        self.flush()
        self.machine = Machine((1,), self.rows)

    def histories(self):
        self.flush()
        rows = [(row[0], records.decode(row[-1])) for row in self.rows.scan("history")]
        return [
            (run_id, evolve(row, epoch=0) if isinstance(row, Advance) else row)
            for run_id, row in rows
            if not isinstance(row, OwnerAssigned)
        ]


def visible(machine):
    """What clients see of the open runs, without owners and epochs."""
    described = []
    for run in open_runs(machine):
        summary = evolve(machine.find(run.workflow_id, ""), owner=0, epoch=0)
        view = views.with_lineage(machine, views.run_view(summary, run))
        calls = views.calls_view(machine, summary, run)
        described.append((view, calls, views.family_view(machine, summary)))
    promises = machine.records.table(OPEN_PROMISES).count()
    promises += machine.dormant.counts(WithPromises).total()
    return described, +machine.open_by_type, promises, set(failing_of(machine)), machine.next_due_ns


def translated(operations, twin):
    """The twin's owner acts under other epochs, and only on runs that are awake."""
    for each in operations:
        if isinstance(each, Advance | FailAttempt):
            yield evolve(each, epoch=twin.find("", each.run_id).epoch)
        else:
            yield each


def compare(seed, entries):
    random = Random(seed)
    plain, twin, restarting = Replica(), Replica(), Replica()
    author = Author(plain.machine, random)
    seen = Counter()
    late = []
    for _ in range(entries):
        stamp_ns = plain.machine.clock_ns + random.choice([0, 1, 1, 2, 15]) * SECOND
        operations = author.operations()
        for_twin = [*translated(operations, twin.machine), *random.sample(late, min(len(late), 1))]
        applied = twin.apply(stamp_ns, for_twin)
        assert applied.replies == plain.apply(stamp_ns, operations).replies
        assert applied == restarting.apply(stamp_ns, for_twin)
        seen.update(type(notice).__name__ for notice in applied.notices)

        loaded = twin.machine.runs.values()
        unload = UnloadRuns(tuple((run.run_id, run.epoch, run.history_length) for run in loaded))
        late += [unload, WakeRuns(tuple(twin.machine.runs)[:1])]  # they may arrive at any time
        assert twin.apply(stamp_ns, [unload]) == restarting.apply(stamp_ns, [unload])
        assert visible(twin.machine) == visible(plain.machine)
        check_dormant_runs(twin.machine)
        assert twin.machine.digest() == restarting.machine.digest(), "reading has changed the twin"
        if random.random() < 0.2:
            twin.flush()
        if random.random() < 0.2:
            restarting.restart()

    assert twin.histories() == plain.histories() == restarting.histories()
    for table in twin.rows.tables:
        assert twin.rows.scan(table) == restarting.rows.scan(table)
    assert seen["RunWoke"] > entries // 5


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_the_twin_gives_the_same_answers(seed):
    """Replies, views, counts, due times and histories agree, whenever rows are written."""
    compare(seed, entries=150)
