"""Mutants of messages between runs, and of children."""

from typing import Any, Final

from attrs import evolve

from flowactor.cluster.runs.message_delivery import Courier
from flowactor.machine.commands import Send
from flowactor.machine.messages.exchange import MessageExchange
from flowactor.machine.messages.kinds import SendTerminate
from flowactor.machine.messages.lanes import Lanes
from flowactor.machine.messages.operations import Delivery
from flowactor.machine.messages.outbox import GroupOutbox
from flowactor.machine.messages.relations import Relations
from flowactor.machine.migration import rows as slot_rows
from flowactor.simulation.scenario import Depth
from simulations import swarm
from simulations.child_runs import with_child_runs
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload, scripted
from simulations.scenarios import messages_on_the_move, messages_through_power_cuts

ONE_GROUP: Final = Workload(lambda seed: with_child_runs(swarm.draw(seed), Depth.CORE))
POWER_CUTS: Final = scripted(messages_through_power_cuts.STORY)
MOVES: Final = scripted(messages_on_the_move.STORY)
PROTOCOL: Final = "tests/features/messages/test_protocol.py"
WALK: Final = f"{PROTOCOL}::test_any_schedule_handles_each_message_once_and_in_order"


@mutant(Lanes.get, rule="message_once_and_in_order", workload=POWER_CUTS)
def target_forgets_its_lanes(original: Original, lanes: Lanes, lane: Any) -> None:
    """A delivery that is repeated is handled again."""


@mutant(GroupOutbox.is_waiting, rule="message_once_and_in_order", workload=ONE_GROUP)
def message_overtakes_its_lane(original: Original, outbox: GroupOutbox, lane: Any) -> bool:
    """A message within the group is handled at once, although an earlier one waits."""
    return False


@mutant(Courier.tick, rule="message_once_and_in_order", workload=ONE_GROUP)
def courier_never_tries_again(original: Original, courier: Courier) -> None:
    """What a lost leader did not deliver stays in the outbox."""


@mutant(GroupOutbox.serve, rule="message_once_and_in_order", workload=MOVES)
def moved_outbox_is_not_read(
    original: Original, outbox: GroupOutbox, slots: Any, clock_ns: int
) -> None:
    """Messages that have moved with the slot of their sender are never delivered."""


@mutant(slot_rows.copies, rule="message_once_and_in_order", test=WALK)
def lanes_stay_behind(original: Original, rows: Any, slots: Any, after: Any) -> Any:
    """The next group of a slot handles again what the last one has handled."""
    return ((cursor, row) for cursor, row in original(rows, slots, after) if row.table != "lanes")


@mutant(GroupOutbox.freeze, rule="message_once_and_in_order", test=WALK)
def frozen_outbox_goes_on(original: Original, outbox: GroupOutbox, slots: Any) -> None:
    """A group settles messages whose rows were copied to another group."""


@mutant(MessageExchange._deliver, rule="message_once_and_in_order", test=WALK)
def old_stamp_is_accepted(original: Original, exchange: MessageExchange, delivery: Delivery) -> Any:
    """A delayed delivery begins a lane again that was cleaned up."""
    return original(exchange, evolve(delivery, time_ns=exchange._live.clock_ns))


@mutant(GroupOutbox._end_children, rule="children_end_by_policy", workload=ONE_GROUP)
def children_are_forgotten(original: Original, outbox: GroupOutbox, run: Any) -> None:
    """The end of a run leaves its children running."""


@mutant(GroupOutbox.send, rule="children_end_by_policy", workload=ONE_GROUP)
def policy_hits_a_stranger(original: Original, outbox: GroupOutbox, run: Any, send: Send) -> None:
    """A parent terminates whichever run has the workflow id that it wanted for its child."""
    original(
        outbox, run, evolve(send, run_id="") if isinstance(send.message, SendTerminate) else send
    )


@mutant(Relations.set_parent, rule="children_end_by_policy", workload=ONE_GROUP)
def parent_is_never_told(original: Original, relations: Relations, run: Any, parent: Any) -> None:
    """A parent waits for ever for a child that has ended."""
