"""Scripted entries applied by a fake state machine, for tests of the run checker."""

from types import SimpleNamespace

from attrs import Factory, define, frozen

import flowactor as fa
from flowactor.codec import encode_arguments, encode_payload
from flowactor.machine import Applied
from flowactor.machine.commands import (
    CompleteRun,
    RetryRule,
    ScheduleStep,
)
from flowactor.machine.events import RunStarted
from flowactor.machine.failures import Failure
from flowactor.machine.notices import (
    Advanced,
    RunOpened,
    StepsDue,
)
from flowactor.machine.operations import Advance, InboxRef
from flowactor.raft import Configuration, Entry, EntryKind
from flowactor.raft.membership import configuration_entry
from flowactor.simulation.checks.runs import RunsChecker
from flowactor.simulation.coverage import Coverage

PAY = ((), "pay", 0)
TIMER = ((), "timer", 0)
BROKEN = Failure("builtins.OSError", "no answer")
FINAL = Failure("shop.CardRefused", "no money", retryable=False)
LATE = Failure("flowactor.errors.StepTimedOut", "too late")


@fa.workflow
class Answer:
    async def run(self) -> int:
        return 42


def starts(number=1):
    """The inbox item that the first activation consumes."""
    return {
        "consumed": (InboxRef(number),),
        "events": (RunStarted(encode_arguments((), {}, "a test")),),
    }


def answers(result=42):
    """The command that completes ``Answer``."""
    return {"commands": (CompleteRun(encode_payload(result, int, "a test")),)}


def asks(*, attempts_max=3, non_retryable=(), step=PAY):
    """A command that schedules a step with this retry policy."""
    rule = RetryRule(1, 2000, 0, attempts_max, non_retryable)
    return {"commands": (ScheduleStep(step, "pay", b"", rule),)}


@frozen
class Pending:
    """A step of a run in the state machine."""

    command = SimpleNamespace(place=None)
    last_failure: Failure | None


@define
class Run:
    """A run in the state machine."""

    workflow_id: str
    owner: int = 1
    workflow_type: str = "Answer"
    version: int = 1
    started_ns: int = 0
    steps: dict[object, Pending] = Factory(dict)
    position: int = 0
    timers: dict[object, int] = Factory(dict)


@define
class Node:
    """A node in the state machine."""

    draining: bool = False
    alive: bool = True


@define
class Machine:
    """A state machine as the checker sees it. It follows no rules; tests set its state."""

    runs: dict[str, Run] = Factory(dict)
    nodes: dict[int, Node] = Factory(lambda: {node: Node() for node in (1, 2, 3)})
    voters: tuple[int, ...] = (1, 2, 3)
    clock_ns: int = 0
    level: int = 1
    state: bytes = b""
    outbox = SimpleNamespace(unanswered=0, undelivered=tuple)
    failing = SimpleNamespace(by_error={})
    retention = SimpleNamespace(filing_of=lambda _: None)

    def find(self, workflow_id, run_id):
        assert not workflow_id
        return self.runs.get(run_id)

    def is_open(self, run_id):
        return run_id in self.runs

    def digest(self):
        return self.state


class Story:
    """A state machine observed by the checker, with helpers for applied entries."""

    def __init__(self, books=None):
        self.coverage, self.traced, self.given_away = Coverage(), [], []
        self.checker = RunsChecker(
            fa.App([Answer]),
            self.coverage,
            lambda node, kind, details: self.traced.append((node, kind, *details)),
            lambda term, owner: self.given_away.append((term, owner)),
            books,
        )
        self.machine = Machine()
        self.index = 0

    def apply(self, *notices, replies=(), node=1, index=None, term=1, voters=None, outgoing=()):
        """Apply an entry, by default the next one. With ``voters`` it is a configuration."""
        self.index = index or self.index + 1
        entry = Entry(term, self.index, EntryKind.PAYLOAD, b"")
        if voters is not None:
            entry = configuration_entry(term, self.index, Configuration(voters, (), outgoing))
        self.checker.applied(node, entry, Applied(tuple(replies), notices), self.machine)

    def open(self, run_id="r", workflow_id="w", owner=1, workflow_type="Answer"):
        """Start a run."""
        self.machine.runs[run_id] = Run(workflow_id, owner, workflow_type)
        self.apply(RunOpened(run_id))

    def advance(self, position=0, epoch=1, consumed=(), events=(), commands=(), run_id="r"):
        """Commit an activation."""
        advance = Advance(run_id, epoch, position, 0, tuple(consumed), tuple(commands))
        self.apply(Advanced(run_id, position + 1, advance, tuple(events)))

    def body(self, attempt=1, outcome=None, step="pay"):
        """Begin a step body, and end it with ``outcome`` if given."""
        self.checker.step_started("r", step, attempt)
        if outcome:
            self.checker.step_finished("r", step, attempt, outcome)

    def due(self, failure=None):
        """End a back-off."""
        self.machine.runs["r"].steps[PAY] = Pending(failure)
        self.apply(StepsDue("r", (PAY,)))
