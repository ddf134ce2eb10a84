"""Mutants of keyed actors and of continue-as-new."""

from collections.abc import Iterator
from random import Random
from typing import Any, Final

from attrs import evolve, fields

from flowactor.cluster.service import actors as actor_requests
from flowactor.cluster.service.context import RequestContext
from flowactor.machine.actors.failed_messages import FailedMessages
from flowactor.machine.actors.lifecycle import KeyedActors
from flowactor.machine.actors.reminders import Reminders
from flowactor.machine.actors.rows import ClearedEntries
from flowactor.machine.actors.state_rows import StateRows
from flowactor.machine.execution import continuation
from flowactor.machine.interaction.updates import Updates
from flowactor.machine.migration import rows as slot_rows
from flowactor.machine.rows import history
from flowactor.simulation.faults import Fault, SlowLink
from flowactor.simulation.scenario import Act, AskQuery, Depth, Scenario, Update
from flowactor.workflow import App, Interpreter
from flowactor.workflow.keyed.state import ActorObject
from simulations import swarm
from simulations.continue_as_new import check_continue_as_new, draw_continue_as_new
from simulations.keyed_actors import Account, check_keyed_actors, draw_keyed_actors, draw_redelivery
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import CHANGING_CLUSTER, Workload
from simulations.workflows import app

_RULE: Final = "actor_is_linearizable"
_KEPT: Final = "failed_message_is_kept"


def _with_accounts(scenario: Scenario) -> Scenario:
    """Keep the faults, but test only actors and continue-as-new, with no node at an old level."""
    rng = Random(f"only accounts {scenario.seed}")
    acts = (*draw_keyed_actors(rng, scenario.seconds), *draw_continue_as_new(rng, scenario.seconds))
    in_time = tuple(sorted(acts, key=lambda act: act.at))
    return evolve(
        scenario,
        app=app,
        acts=in_time,
        old=(),
        invariants=(check_keyed_actors, check_continue_as_new),
    )


KEYED_ACTORS: Final = Workload(lambda seed: _with_accounts(swarm.draw(seed)))
SMALL_PIECES: Final = Workload(lambda seed: evolve(KEYED_ACTORS.draw(seed), direct_messages=1))
"""A low ``direct_messages`` also deletes obsolete rows in tiny batches, so they stay for longer."""
MOVING_KEYED_ACTORS: Final = Workload(
    lambda seed: _with_accounts(CHANGING_CLUSTER.draw(seed)), Depth.NODE
)


def _lagging_accounts(seed: int) -> Scenario:
    """Delay the messages to each node in turn, while clients update and query an account.

    The three clients connect to different nodes. When a follower lags, the other two nodes
    acknowledge updates without it, and its client sends queries before it has applied them.
    """
    nodes = clients = (1, 2, 3)
    account = "Account/1"
    faults: list[Fault] = []
    acts: list[Act] = []
    for lagging in nodes:
        at = 2.0 * lagging
        faults += [SlowLink(node, lagging, 0.5, at, at + 1) for node in nodes if node != lagging]
        for client in clients:
            acts.append(Update(at + 0.1, account, "book", (1,), client=client))
            acts += [AskQuery(at + wait, account, "statement", (), client) for wait in (0.2, 0.4)]
    return Scenario(
        app=App([Account]),
        nodes=len(nodes),
        seed=seed,
        acts=tuple(sorted(acts, key=lambda act: act.at)),
        faults=tuple(faults),
        seconds=7.0,
        sockets=False,
        invariants=(check_keyed_actors,),
    )


LAGGING_KEYED_ACTORS: Final = Workload(_lagging_accounts, Depth.NODE)


def _with_mailrooms(scenario: Scenario) -> Scenario:
    """Keep the faults, but test only ``Mailroom`` actors, whose failed messages are redelivered."""
    acts = draw_redelivery(Random(f"only mailrooms {scenario.seed}"), scenario.seconds)
    in_time = tuple(sorted(acts, key=lambda act: act.at))
    return evolve(scenario, app=app, acts=in_time, old=(), invariants=())


REDELIVERY: Final = Workload(
    lambda seed: evolve(_with_mailrooms(swarm.draw(seed)), direct_messages=1)
)
MOVING_REDELIVERY: Final = Workload(
    lambda seed: _with_mailrooms(CHANGING_CLUSTER.draw(seed)), Depth.NODE
)


@mutant(StateRows.apply, rule=_RULE, workload=KEYED_ACTORS)
def owner_keeps_old_rows(original: Original, rows: Any, end: Any) -> None:
    """The next message of an actor does not see what the last one has changed."""


@mutant(Updates.find, rule=_RULE, workload=KEYED_ACTORS)
def actor_forgets_answers(original: Original, updates: Any, run_id: Any, update: str) -> Any:
    """An update that is sent again after its answer is handled a second time."""
    return updates.pending(run_id).get(update)


class _NoBarrier(RequestContext):
    async def barrier(self, request: Any) -> None:
        pass


@mutant(actor_requests._wait_until_current, rule=_RULE, workload=LAGGING_KEYED_ACTORS)
async def actor_query_without_barrier(
    original: Original, context: Any, request: Any, actor_id: str
) -> None:
    """A node answers the query of an actor from whatever it has applied."""
    # The constructor takes a private attribute under its alias, without the underscore.
    parts = {str(field.alias): getattr(context, field.name) for field in fields(RequestContext)}
    await original(_NoBarrier(**parts), request, actor_id)


@mutant(KeyedActors._may_idle, rule="idle_actor_loses_nothing", workload=KEYED_ACTORS)
def idle_with_messages(original: Original, actors: Any, run: Any) -> bool:
    """An actor leaves memory although a message has just arrived."""
    return True


@mutant(Reminders.load, rule="idle_actor_loses_nothing", workload=KEYED_ACTORS)
def restart_forgets_reminders(original: Original, reminders: Any) -> None:
    """A restarted node does not know when reminders are due."""


@mutant(slot_rows.copies, rule="idle_actor_loses_nothing", workload=MOVING_KEYED_ACTORS)
def reminders_stay_behind(original: Original, rows: Any, slots: Any, after: Any) -> Iterator[Any]:
    """An actor moves to another group, which does not remind it."""
    return (item for item in original(rows, slots, after) if item[1].table != "reminders")


@mutant(KeyedActors._failed_in, rule=_KEPT, workload=REDELIVERY)
def waiting_message_fails_unseen(original: Original, actors: Any, run: Any, advance: Any) -> Any:
    """A message that fails after it has waited for a step is not kept."""
    return [each for each in original(actors, run, advance) if each[0] in run.inbox]


@mutant(FailedMessages._discarded, rule=_KEPT, workload=REDELIVERY)
def discarded_messages_linger(original: Original, failed: Any, run_id: Any) -> int:
    """Discarded messages can be listed and redelivered until their rows are deleted."""
    return 0


@mutant(slot_rows.copies, rule=_KEPT, workload=MOVING_REDELIVERY)
def failed_messages_stay_behind(original: Original, rows: Any, slots: Any, after: Any) -> Any:
    """An actor moves to another group without its failed messages."""
    return (item for item in original(rows, slots, after) if item[1].table != "failed_messages")


@mutant(continuation._unread, rule="message_once_and_in_order", workload=KEYED_ACTORS)
def new_history_lacks_messages(original: Original, live: Any, run: Any, consumed: int) -> Any:
    """Messages that came right after continue_as_new are not carried over."""
    return original(live, run, 0)


@mutant(Interpreter._start, rule="message_once_and_in_order", workload=KEYED_ACTORS)
def new_history_repeats_keys(original: Original, interpreter: Any, event: Any) -> None:
    """Steps and messages after continue_as_new have the keys of earlier ones."""
    original(interpreter, evolve(event, position=0))


@mutant(ClearedEntries.written, rule=_RULE, workload=SMALL_PIECES)
def new_entries_are_swept(
    original: Original, cleared: Any, run_id: Any, key: Any, value: Any
) -> None:
    """What is written into a collection that was just cleared is deleted with its old entries."""


@mutant(history.history_start, rule="message_once_and_in_order", workload=SMALL_PIECES)
def old_history_is_replayed(original: Original, rows: Any, run_id: Any) -> int:
    """A replay after continue_as_new begins in rows that wait to be deleted."""
    return 2


@mutant(
    ActorObject._store,
    rule="idle_actor_loses_nothing",
    test="tests/features/actors/test_code_changes.py::test_an_attribute_whose_default_is_none_accepts_none",
)
def none_is_not_stored(
    original: Original, actor: ActorObject, attribute: Any, value: Any, writes: Any
) -> Any:
    """An attribute cannot return to its initial value of None."""
    actor._optional = set()
    return original(actor, attribute, value, writes)
