"""The state machine decides for a queue whose actor is idle, and takes turns with that actor."""

from contextlib import closing
from functools import partial
from typing import Any

import pytest

import flowactor as fa
from flowactor.codec.payloads.api import encode_exact
from flowactor.codec.sealing import Sealer, is_sealed
from flowactor.identity import ACTOR_VERSION, QUEUE_TYPE
from flowactor.levels import DIRECT_ADMISSIONS
from flowactor.library import QueueActor
from flowactor.limits import QUEUE_TAKEOVER_MESSAGES_MAX
from flowactor.machine import OperationRefused
from flowactor.machine.actors.state_rows import StateRows
from flowactor.machine.commands import CompleteRun
from flowactor.machine.entries import ClientOperation
from flowactor.machine.level import RaiseLevel
from flowactor.machine.messages.relations import RELATIONS
from flowactor.machine.operations import Advance, DrainNode, InboxRef
from flowactor.machine.queues.declarations import Declare
from flowactor.machine.queues.policy import AT_ONCE_MAX
from flowactor.machine.requests import SignalRun, StartRun, TerminateRun, UpdateRun
from flowactor.machine.start_policy import QueuePlace, StartPolicy
from flowactor.workflow import RunInfo
from flowactor.workflow.definition import definition_of
from flowactor.workflow.keyed.interpreter import ActorInterpreter
from flowactor.workflow.keyed.message import query_actor
from flowactor.workflow.starting.declared import declarations_of
from tests.machine.conftest import SECOND

ACTOR = f"{QUEUE_TYPE}/q"


def declare(group, level=DIRECT_ADMISSIONS, **limits):
    """Let node 1 have the workflow T and the queue q."""
    group.apply(RaiseLevel(level, "test"))
    group.announce(1, ("T", 1), (QUEUE_TYPE, ACTOR_VERSION))
    group.apply(Declare(tuple(declarations_of([fa.Queue("q", **limits)], [], 0))))
    group.apply(activation(group))


def actor_of(group):
    """The queue's actor, or None if it is idle."""
    return group.machine.runs.get(group.machine.find(ACTOR, "").run_id)


def code_of_actor(group):
    """The definition, the info and the rows from which a node runs the actor's code."""
    run = group.machine.find(ACTOR, "")
    definition = definition_of(QueueActor)
    definition.resolve()
    info = RunInfo(ACTOR, run.run_id, QUEUE_TYPE, ACTOR_VERSION, run.started_ns)
    return definition, info, StateRows(partial(group.machine.actors.rows.page, run.run_id))


def activation(group):
    """What the owner of the queue's actor would propose for the whole inbox."""
    machine, run = group.machine, actor_of(group)
    offered = [InboxRef(number) for number in run.inbox]
    events = [machine.inbox_event(run, number) for number in run.inbox]
    with closing(ActorInterpreter(*code_of_actor(group))) as actor:
        slices = actor.activate_in_slices(machine.clock_ns, offered, events, machine.level)
        try:
            while True:
                next(slices)
        except StopIteration as end:
            return Advance(run.run_id, run.epoch, run.position, machine.clock_ns, *end.value)


def start(group, *names, key="", priority=0):
    """Start these runs in one log entry."""
    policy = StartPolicy(place=QueuePlace("q", key, priority))
    starts = [StartRun(name, name, "T", 1, b"input", 1, policy=policy) for name in names]
    numbered = enumerate(starts, group.sequence + 1)
    group.apply(*(ClientOperation("s", number, 1, body) for number, body in numbered))
    group.sequence += len(starts)


def end(group, name):
    group.advance(CompleteRun(b"result"), name=name)


def admitted(group):
    runs = group.machine.runs.values()
    return [
        x.run_id for x in runs if x.workflow_type == "T" and not group.machine.hold_of(x.run_id)
    ]


def arguments(*values):
    return encode_exact(list(values), Any, "arguments")


def test_the_entry_that_brings_a_run_or_frees_a_slot_admits(empty_group):
    """Priorities and the turns of keys apply. The actor sleeps, and no message is sent."""
    declare(group := empty_group, concurrency=1)
    start(group, "first")
    start(group, "a1", "a2", key="a")
    start(group, "b1", key="b")
    start(group, "urgent", priority=1)
    for name in ("first", "urgent", "a1", "b1", "a2"):
        assert (admitted(group), actor_of(group)) == ([name], None)
        end(group, name)
    assert not admitted(group)
    group.flush()
    assert not group.rows.scan(RELATIONS.name)


@pytest.mark.parametrize("limit", ["rate", "rate_per_key"])
def test_the_machine_handles_the_reminders_of_a_rate(empty_group, limit):
    """The entry at the end of the window admits the next run."""
    declare(group := empty_group, **{limit: fa.Rate(1, per=10)})
    start(group, "a", "b", key="k")
    end(group, "a")
    group.apply(at=10)
    assert not admitted(group)
    group.apply(at=group.machine.next_due_ns / SECOND)
    assert (admitted(group), actor_of(group)) == (["b"], None)


def test_the_actor_answers_queries_from_the_rows_of_the_machine(empty_group):
    """A query fails if the actor would store a collection that it has read in another form."""
    declare(group := empty_group, rate=fa.Rate(1, per=10))
    start(group, "a", "b")
    end(group, "a")
    query = (group.machine.clock_ns, "view_limits", arguments([""]))
    answer = query_actor(*code_of_actor(group), *query)
    assert b"the queue has reached its rate of 1/10s" in answer


def test_a_backlog_of_the_actor_continues_in_its_order(empty_group):
    """Some runs are in the actor's rows and some in its inbox when the level rises. The activation
    that its owner was about to record is refused as stale.
    """
    declare(group := empty_group, DIRECT_ADMISSIONS - 1, concurrency=1)
    start(group, "a", "b", "c")
    assert not admitted(group)
    group.apply(activation(group))
    start(group, "d")
    end(group, "a")
    late = activation(group)
    group.apply(RaiseLevel(DIRECT_ADMISSIONS, "test"))
    start(group, "e")
    (refusal,) = group.apply(late).notices
    assert isinstance(refusal, OperationRefused)
    assert refusal.stale
    for name in "bcde":
        assert admitted(group) == [name]
        end(group, name)


def test_events_wait_behind_the_change_of_an_operator(empty_group):
    """The machine takes over in the entry that records the change, and knows the new limit."""
    declare(group := empty_group, concurrency=1)
    start(group, "a", "b")
    changed = arguments(fa.Queue("q", concurrency=3), ["concurrency"])
    group.ask(UpdateRun(ACTOR, "", "u", "change", changed))
    change = activation(group)
    start(group, "c", "d")
    assert admitted(group) == ["a"]
    group.apply(change)
    assert (admitted(group), actor_of(group)) == (["a", "b", "c"], None)


def test_a_long_inbox_is_left_to_the_actor(empty_group):
    """That bounds the work of one entry."""
    declare(group := empty_group, DIRECT_ADMISSIONS - 1, concurrency=1)
    for number in range(QUEUE_TAKEOVER_MESSAGES_MAX + 1):
        start(group, f"w{number}")
    group.apply(RaiseLevel(DIRECT_ADMISSIONS, "test"))
    assert not admitted(group)
    group.apply(activation(group))
    end(group, "w0")
    assert (admitted(group), actor_of(group)) == (["w1"], None)


def test_one_entry_admits_a_limited_number_of_waiting_runs(empty_group):
    """A reminder continues with the others."""
    declare(group := empty_group, rate=fa.Rate(1000, per=1))
    group.ask(UpdateRun(ACTOR, "", "pause", "pause", arguments("note")))
    group.apply(activation(group))
    start(group, *(f"w{number}" for number in range(2 * AT_ONCE_MAX + 1)))
    group.ask(UpdateRun(ACTOR, "", "resume", "pause", arguments(None)))
    group.apply(activation(group))
    # The actor has admitted one portion, and the machine another for the actor's reminder.
    assert len(admitted(group)) == 2 * AT_ONCE_MAX
    group.apply(at=group.machine.next_due_ns / SECOND)
    assert len(admitted(group)) == 2 * AT_ONCE_MAX + 1


@pytest.mark.parametrize(
    "data",
    [
        b"\xff",
        arguments([["joined", "x", "x", "one", "", 0]], 0),
        arguments([["left", "a", "a", 1, "", 0], ["joined", "x", "x" * 2000, 1, "", 0]], 0),
    ],
    ids=["malformed", "wrong type", "fails halfway"],
)
def test_a_message_that_fails_is_left_to_the_actor(empty_group, data):
    """It neither stops the group nor changes the queue, and is kept as a failed message."""
    declare(group := empty_group, concurrency=1)
    start(group, "a", "b")
    group.ask(SignalRun(ACTOR, "", "hear", data))
    run_id = actor_of(group).run_id
    group.apply(activation(group))
    assert group.machine.actors.failed.count(run_id) == 1
    start(group, "c")
    assert admitted(group) == ["a"]
    end(group, "a")
    assert admitted(group) == ["b"]


def test_sealed_arguments_are_left_to_the_actor(empty_group):
    """The machine has no keys, and does not decompress either."""
    declare(group := empty_group)
    data = Sealer(None, compress=True).seal(arguments(["x" * 32] * 200, 0))
    assert is_sealed(data)
    group.ask(SignalRun(ACTOR, "", "restore_order", data))
    assert len(actor_of(group).inbox) == 1


def test_a_queue_stands_still_while_no_node_takes_runs(empty_group):
    """Otherwise each admitted run would be parked, and would pass its slot on."""
    declare(group := empty_group, concurrency=1)
    start(group, "a", "b")
    group.apply(DrainNode(1, "first"))
    group.ask(TerminateRun("a", "", "enough"))
    assert group.machine.hold_of("b").is_in_line
    group.announce(1, ("T", 1), (QUEUE_TYPE, ACTOR_VERSION), incarnation="second")
    assert admitted(group) == ["b"]
