"""Gives back the queue slots of runs that a restore has lost.

The directories of a restore may end at different moments, and whole groups may be lost. A queue
can then list a run that no longer exists, or whose end it will never hear of. That run would hold
its slot forever, or take one when its turn comes.

A running cluster cannot tell such a run from one whose group is merely slow. A restore can, because
it has every group that is left: a run is lost only if no group has it as an open run. The queue
then gets the ordinary event that the run has left, so no replicated rule is involved.
"""

from collections.abc import Collection, Iterator
from typing import Any, Final

from flowactor.cluster.stored_group import StoredGroup
from flowactor.codec.payloads.api import decode_payload
from flowactor.errors import FlowactorError
from flowactor.identity import RunId
from flowactor.machine import Machine
from flowactor.machine.actors.map_keys import unpack_key
from flowactor.machine.actors.rows import ENTRY, PAST_ALL
from flowactor.machine.events import SignalReceived
from flowactor.machine.messages.kinds import Address, TellQueue

_MAPS: Final = (b"running", b"places", b"aside")
"""The attributes of ``library.queues.QueueActor`` whose keys name runs and steps."""


def release_lost_runs(groups: Collection[StoredGroup]) -> None:
    """Tell each queue that its lost runs have left. Each hash slot must be served by one group."""
    for group in groups:
        machine: Machine = group.machine
        for _, shard in list(machine.declarations.served_queues()):
            summary = machine.find("", shard)
            assert summary is not None, "served_queues has found it"
            for entry in sorted({*_stored_entries(machine, shard), *_unread(machine, shard)}):
                # The entry of a step has the step's name after the run id.
                run_id, _, step = entry.partition(" ")
                if not any(each.machine.is_open(run_id) for each in groups):
                    sender = Address("", RunId(run_id), ((), "", 0))
                    left = TellQueue("left", step=step)
                    machine.declarations.note(summary.workflow_id, sender, left)
        if machine.declarations.events:
            group.append([])  # the end of an entry passes the events on


def _stored_entries(machine: Machine, shard: RunId) -> Iterator[str]:
    """The runs and steps in the state of a queue's actor."""
    for name in _MAPS:
        yield from (entry for entry, _ in _items(machine, shard, name))
    yield from (entry for entry, value in _items(machine, shard, b"expected") if _has_joined(value))


def _items(machine: Machine, shard: RunId, name: bytes) -> Iterator[tuple[str, bytes]]:
    prefix = ENTRY + name + b"\x00"
    for key, value in machine.actors.rows.between(shard, prefix, prefix + PAST_ALL):
        yield unpack_key(key.removeprefix(prefix)), value


def _has_joined(expected: bytes) -> bool:
    """False for a run that is still delayed. The queue asks about that run itself, and logs its
    workflow id if it is lost. An encrypted entry cannot be read, and counts as joined.
    """
    try:
        *_, (what, *_) = decode_payload(expected, Any, "an expected run")
    except FlowactorError:
        return True
    return bool(what == "joined")


def _unread(machine: Machine, shard: RunId) -> Iterator[str]:
    """The runs and steps that have joined a queue in events which its actor has not handled."""
    if (run := machine.runs.get(shard)) is None:
        return  # the actor is idle
    events = [machine.inbox_event(run, number) for number in run.inbox]
    if current := machine.actors.active[shard].current:
        events.append(current.event)
    for event in events:
        if isinstance(event, SignalReceived) and event.name == "hear":
            news, *_ = decode_payload(event.arguments, Any, "news")
            yield from (entry for what, _, entry, *_ in news if what == "joined")
