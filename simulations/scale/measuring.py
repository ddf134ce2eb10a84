"""Measures the costs of simulated clusters."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from flowactor.codec.records import encode_plain
from flowactor.identity import GroupId
from flowactor.placement.operations import ChangeSettings
from flowactor.placement.state import MANAGEMENT_GROUP
from flowactor.placement.tables import rows_of
from flowactor.simulation.runtime.running import Runtime, simulate
from simulations.scale.counting import Count
from simulations.scale.fleet import Fleet, Waits
from simulations.scale.model import RANGE_BYTES, Costs, Shape

COMMANDS: Final = 20
GROUPS_MEASURED: Final = 5
OPEN_RUNS: Final = 60
"""Open runs. They must add nothing but their number to the management state."""
MOMENT_SECONDS: Final = 0.02
"""Time after which a command has reached all replicas."""
REPORTED_SECONDS: Final = 5.0
"""Time after which the number of runs has been reported to the management group."""
WINDOW_SECONDS: Final = 2.0
BUSY_SECONDS: Final = 10
REST_SECONDS: Final = 15.0
"""Time after which all groups of an idle cluster are quiet."""


def measure(shape: Shape, seed: int = 1) -> Costs:
    """Simulate a cluster of this shape and measure its costs."""
    return simulate(partial(_measure, shape), seed=seed)


async def _measure(shape: Shape, runtime: Runtime) -> Costs:
    async with trio.open_nursery() as nursery:
        fleet = Fleet(runtime, nursery, shape)
        await fleet.grow()
        costs = await _costs(fleet, runtime)
        nursery.cancel_scope.cancel()
    return costs


async def _costs(fleet: Fleet, runtime: Runtime) -> Costs:
    groups = [GroupId(number) for number in range(1, fleet.shape.groups + 1)]
    counts = [(group, await _commands(fleet, group)) for group in groups[:GROUPS_MEASURED]]
    commands = COMMANDS * len(counts)
    await _change(fleet)  # the first request also opens a session
    changed = await _each(fleet, partial(_change, fleet))
    for number in range(OPEN_RUNS):
        await fleet.client.start(Waits.run, id=fleet.name_in(groups[number % len(groups)], number))
    await trio.sleep(REPORTED_SECONDS)
    await _change(fleet)
    for group in groups:
        await _write(fleet, group)
    await trio.sleep(MOMENT_SECONDS)
    awake = await _passing(fleet, WINDOW_SECONDS)
    state = list(rows_of(fleet.topology, runtime.time.now_ns))
    further_ranges = sum(row[0] == "slots" for row in state) - len(groups)
    await trio.sleep(REST_SECONDS)
    resting = await _passing(fleet, WINDOW_SECONDS)
    entries = fleet.management_index
    await _come_and_go(fleet, groups)
    return Costs(
        busy_entries=(fleet.management_index - entries) / BUSY_SECONDS,
        command_messages=sum(count.replication(group) for group, count in counts) / commands,
        command_bytes=sum(count.append_bytes[group] for group, count in counts) / commands,
        command_syncs=sum(count.syncs for _, count in counts) / commands,
        management_messages=changed.replication(MANAGEMENT_GROUP) / COMMANDS,
        management_syncs=changed.syncs / COMMANDS,
        awake_messages=sum(awake.sent.values()) / WINDOW_SECONDS,
        lead_messages=awake.most(MANAGEMENT_GROUP) / WINDOW_SECONDS,
        rest_frames=resting.frames / WINDOW_SECONDS / len(fleet.pairs()),
        state_bytes=sum(len(encode_plain(row[1:])) for row in state) - further_ranges * RANGE_BYTES,
    )


async def _come_and_go(fleet: Fleet, groups: list[GroupId]) -> None:
    """Start four runs in each group and end them, once a second."""

    async def keep_busy(group: GroupId) -> None:
        client = fleet.leader(group).client
        for number in range(BUSY_SECONDS):
            names = (fleet.name_in(group, OPEN_RUNS + 10 * number + more) for more in range(4))
            runs = [await client.start(Waits.run, id=name) for name in names]
            await trio.sleep(0.5)
            for run in runs:
                await run.terminate()
            await trio.sleep(0.5)

    async with trio.open_nursery() as nursery:
        for group in groups:
            nursery.start_soon(keep_busy, group)


async def _commands(fleet: Fleet, group: GroupId) -> Count:
    """Count what repeated writes by a client at the group's leader cost."""
    await _write(fleet, group)  # the first request also opens a session
    return await _each(fleet, partial(_write, fleet, group))


async def _write(fleet: Fleet, group: GroupId) -> None:
    await fleet.leader(group).client.variable(fleet.name_in(group), int).set(1)


async def _change(fleet: Fleet) -> None:
    seconds = fleet.topology.settings.replace_after_seconds + 1
    await fleet.client.manage(ChangeSettings((("replace_after_seconds", seconds),)))


async def _each(fleet: Fleet, act: Callable[[], Awaitable[None]]) -> Count:
    """Count what ``COMMANDS`` sequential calls of ``act`` cost."""
    await trio.sleep(MOMENT_SECONDS)
    before = fleet.census.take()
    for _ in range(COMMANDS):
        await act()
        await trio.sleep(MOMENT_SECONDS)
    return fleet.census.take().since(before)


async def _passing(fleet: Fleet, seconds: float) -> Count:
    before = fleet.census.take()
    await trio.sleep(seconds)
    return fleet.census.take().since(before)
