"""Workloads for what a fork repeats and what it inherits, and for ids and names that are reused.

Each workflow returns ``RIGHT`` or says what went wrong. A run that starts below level 6 keeps the
earlier rules, so it returns at once.

Several workflows must fail at first and succeed in a fork. They read their run id before the fork
point, so a fork still has the origin's id in ``first``. Their steps raise ``SoldOut`` only in the
run with that id. Steps also return their run id, which shows whether a fork has reused a result.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final

import trio
from attrs import evolve

import flowactor as fa
from flowactor.identity import RunId
from flowactor.levels import (
    EXPIRING_UPDATE_IDS,
    FAITHFUL_FORKS,
    LASTING_VERSIONS,
    OWN_CHILDREN,
    REPEATED_CLEANUP,
    REUSED_CALLS,
)
from flowactor.limits import MESSAGE_ID_SECONDS
from flowactor.machine.messages.kinds import id_of_message
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import ClockDrift, ClockJump, ClockOffset
from flowactor.simulation.scenario import Act, Fork, Resume, Scenario, Start, Terminate
from flowactor.simulation.world import World
from flowactor.workflow.engine.context import current

PREFIX: Final = "forked/"
RIGHT: Final = "right"
DELAY: Final = 3.0
GARDENER_SHARE: Final = 0.2
"""The share of scenarios with a ``Gardener``. It sleeps for a day, which two groups must measure
alike, so scenarios with clock faults never have one.
"""


class SoldOut(Exception):
    """The deliberate failure of these workloads."""


def _is_old() -> bool:
    return current("level").level < FAITHFUL_FORKS


@fa.step
async def take_deposit() -> str:
    await trio.sleep(0.05)
    return fa.step_info().run_id


@fa.step
async def return_deposit() -> None:
    await trio.sleep(0.05)


@fa.step(retry=fa.RetryPolicy(non_retryable_error_types=(SoldOut,)))
async def take_seat(first_run: str) -> str:
    if fa.step_info().run_id == first_run:
        raise SoldOut
    return fa.step_info().run_id


@fa.step(retry=fa.RetryPolicy(non_retryable_error_types=(SoldOut,)))
async def post_entry(first_run: str) -> bool:
    """Fail in the first run. In a fork, return whether the call has an older ``original_key``."""
    info = fa.step_info()
    if info.run_id == first_run:
        raise SoldOut
    return info.original_key != info.idempotency_key


@fa.workflow
class Ledger:
    """Fails in a step at first. A fork resumes that call, and makes the next one itself."""

    async def run(self) -> str:
        if _is_old():
            return RIGHT
        first = fa.workflow_info().run_id
        await fa.sleep(0.05)
        if not await post_entry(first):
            return "the resumed step has a new original key"
        return "a new step has an old key" if await post_entry(first) else RIGHT


@fa.workflow
class Voucher:
    """Returns the run id of its last descendant. Each descendant has a fixed id."""

    async def run(self, depth: int) -> str:
        info = fa.workflow_info()
        if not depth:
            return info.run_id
        return await fa.execute_child(Voucher.run, depth - 1, id=f"{info.workflow_id}/copy")


@fa.workflow
class Booking:
    """Compensates at first. A fork must take the deposit and issue the voucher again."""

    async def run(self) -> str:
        if _is_old():
            return RIGHT
        first = fa.workflow_info()
        await fa.sleep(0.05)
        async with fa.saga() as saga:
            paid_in = await saga.step(take_deposit, undo=return_deposit)
            issue = partial(fa.start_child, Voucher.run, 1, id=f"voucher/{first.workflow_id}")
            child = await saga.step(issue, undo=return_deposit)
            await child.result()
            seated_in = await take_seat(first.run_id)
        if paid_in != seated_in:
            return "it has a seat, but the deposit was returned"
        if await child.result() != _last_voucher(child.run_id):
            return "it has the voucher of its origin"
        return RIGHT


def _last_voucher(child: str) -> str:
    """The run id that the child's own child has, if the child has started it."""
    return id_of_message(RunId(child), ((), "start Voucher", 0))


@fa.workflow
class WakeUpCall:
    """Is terminated and forked during its start delay. The fork must still wait."""

    async def run(self) -> str:
        waited = (fa.time_ns() - fa.workflow_info().started_ns) / 1e9
        return RIGHT if _is_old() or waited > DELAY / 2 else f"it began after {waited} s"


@fa.workflow
class PiggyBank:
    """Continues as new after each coin. All coins have the same update id."""

    def __init__(self) -> None:
        self.coins = 0

    async def run(self, earlier: int, is_old: bool) -> str:
        is_old |= _is_old()
        await fa.wait_condition(lambda: self.coins > 0, timeout=4)
        if self.coins:
            fa.continue_as_new(self.run, earlier + self.coins, is_old)
        return RIGHT if is_old or earlier <= 1 else f"one coin has counted {earlier} times"

    @fa.update
    def insert(self) -> None:
        self.coins += 1


@fa.workflow
class Saver:
    """Sends a coin to a ``PiggyBank``, always with the same update id."""

    async def run(self, bank: str) -> str:
        with suppress(fa.AlreadyClosed, fa.NotFound, fa.UpdateFailed):
            await fa.get_handle(bank).update(PiggyBank.insert, id="coin")
        return RIGHT


@fa.workflow
class Audition:
    """A child that returns its number, or fails if the number is 0."""

    async def run(self, number: int) -> int:
        if not number:
            raise SoldOut
        return number


@fa.workflow
class Casting:
    """Starts four children under one id."""

    async def run(self) -> str:
        if _is_old():
            return RIGHT
        name, found = f"audition/{fa.workflow_info().workflow_id}", []
        with suppress(fa.WorkflowFailed):
            await fa.execute_child(Audition.run, 0, id=name)
        found.append(await fa.execute_child(Audition.run, 1, id=name, if_closed="retry"))
        found.append(await fa.execute_child(Audition.run, 2, id=name, if_closed="retry"))
        found.append(await fa.execute_child(Audition.run, 3, id=name, if_closed="replace"))
        return RIGHT if found == [1, 1, 3] else f"its children returned {found}"


@fa.workflow
class Encore:
    """Starts two children with one id. The second start must be refused, in a fork too."""

    async def run(self) -> str:
        if current("level").level < OWN_CHILDREN:
            return RIGHT
        name = f"encore/{fa.workflow_info().workflow_id}"
        await fa.execute_child(Audition.run, 1, id=name)
        try:
            await fa.execute_child(Audition.run, 1, id=name)
        except fa.AlreadyExists:
            raise SoldOut from None
        return "it has the result of an earlier run with its child's id"


@fa.workflow
class Payday:
    """Continues after a failed call, and raises its error last. A retry repeats only that call."""

    async def run(self) -> str:
        if current("level").level < REUSED_CALLS:
            return RIGHT
        first, errors = fa.workflow_info().run_id, []
        await fa.sleep(0.05)
        try:
            await take_seat(first)
        except SoldOut as error:
            errors.append(error)
        paid_in, voucher = await take_deposit(), await fa.execute_child(Voucher.run, 0)
        if errors:
            raise errors[0]
        if paid_in != first:
            return "it has taken the deposit again"
        return RIGHT if voucher == _last_voucher(first) else "it has issued the voucher again"


@fa.step(retry=fa.RetryPolicy(non_retryable_error_types=(SoldOut,)))
async def admit(guest: str, first_run: str) -> None:
    if guest == "ann" and fa.step_info().run_id == first_run:
        raise SoldOut


@fa.step
async def print_ticket() -> str:
    return fa.step_info().run_id


@fa.workflow
class BoxOffice:
    """Fails for one guest at first. A retry cannot tell the calls for tickets apart, so
    it asks: that guest needs a new ticket, and the others keep theirs.
    """

    async def run(self) -> str:
        if current("level").level < REUSED_CALLS:
            return RIGHT
        first, errors = fa.workflow_info().run_id, []
        await fa.sleep(0.05)
        verdict = RIGHT  # a retry that returned early would be parked for the calls it left out
        for guest in ("ann", "bob", "cid"):
            try:
                await admit(guest, first)
            except SoldOut as error:
                errors.append(error)
                continue
            if (await print_ticket() == first) == (guest == "ann"):
                verdict = f"{guest} has the wrong ticket"
        if errors:
            raise errors[0]
        return verdict


def decisions(name: str, at: float) -> Iterator[Act]:
    """The answers to the questions of a ``BoxOffice``. One that comes too early has no effect."""
    for number in range(3):
        yield Resume(
            at + 0.4 * number, name, 3, "reuse" if number else "rerun", f"print_ticket#{number}"
        )


@fa.step(after_repair="rerun")
async def sweep() -> str:
    await trio.sleep(0.05)
    return fa.step_info().run_id


@fa.workflow
class Usher:
    """Fails and cleans up at first. A retry must clean up again."""

    async def run(self) -> str:
        if current("level").level < REPEATED_CLEANUP:
            return RIGHT
        first = fa.workflow_info().run_id
        await fa.sleep(0.05)
        try:
            seated_in = await take_seat(first)
        finally:
            swept_in = await sweep()
        return RIGHT if swept_in == seated_in else "it has not cleaned up after its own work"


@fa.actor
class Greenhouse:
    waterings: int = 0

    @fa.update
    def water(self) -> int:
        self.waterings += 1
        return self.waterings


@fa.workflow
class Gardener:
    """Uses the same update id in two weeks."""

    async def run(self) -> str:
        if current("level").level < EXPIRING_UPDATE_IDS:
            return RIGHT
        house = fa.get_actor(Greenhouse, fa.workflow_info().run_id)
        await house.update(Greenhouse.water, id="morning")
        await fa.sleep(MESSAGE_ID_SECONDS + 60)
        count = await house.update(Greenhouse.water, id="morning")
        return RIGHT if count == 2 else "the actor has remembered an id for more than four days"


@fa.step
async def rewrite() -> str:
    """The variable is named like the run, so both are in the same group."""
    variable = fa.step_client().variable(fa.step_info().workflow_id, int)
    before = await variable.set(1)
    await variable.delete()
    after = await variable.set(2)
    if after <= before or await variable.compare_and_set(before, 3):
        return f"version {before} was followed by a delete and by version {after}"
    return RIGHT


@fa.workflow
class Rewriter:
    """Checks that a variable's versions keep rising after it is deleted."""

    async def run(self) -> str:
        return RIGHT if current("level").level < LASTING_VERSIONS else await rewrite()


@fa.workflow
class Chime:
    """Checks that a scheduled run keeps its scheduled time after continue-as-new."""

    async def run(self, rounds: int) -> str:
        time, name = fa.scheduled_time(), fa.workflow_info().workflow_id
        if time is None or not name.endswith(time.isoformat().replace("+00:00", "Z")):
            return f"its scheduled time is {time}"
        if rounds > 1:
            fa.continue_as_new(self.run, rounds - 1)
        return RIGHT


WORKFLOWS: Final = (
    Ledger,
    Voucher,
    Booking,
    WakeUpCall,
    PiggyBank,
    Saver,
    Audition,
    Casting,
    Encore,
    Payday,
    BoxOffice,
    Usher,
    Greenhouse,
    Gardener,
    Rewriter,
    Chime,
)
SCHEDULE: Final = fa.Schedule("chime", fa.call(Chime.run, 2), every=1)


def check_forks(world: World) -> None:
    """A run has the right result, unless it ended in the way that calls for a fork."""
    for name, end in world.results.items():
        awaits_fork = end == fa.RunStatus.TERMINATED or isinstance(end, SoldOut)
        if name.startswith((PREFIX, "chime@")) and end != RIGHT and not awaits_fork:
            raise CheckFailed("results", f"{name} ended with {end!r}")


def with_forks(scenario: Scenario) -> Scenario:
    """Add one run of each workload, and its forks."""
    rng = Random(f"forked {scenario.seed}")
    begins = rng.uniform(0, scenario.seconds / 4)
    wrong = ClockDrift | ClockJump | ClockOffset
    has_right_clocks = not any(isinstance(fault, wrong) for fault in scenario.faults)
    acts = (
        evolve(act, at=round(min(begins + act.at, scenario.seconds), 3))
        for act in _acts(rng, has_right_clocks=has_right_clocks)
    )
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_forks),
    )


def _acts(rng: Random, *, has_right_clocks: bool) -> Iterator[Act]:
    booking, call, bank = (f"{PREFIX}{name}" for name in ("booking", "call", "bank"))
    yield Start(0, "Booking", booking)
    yield Fork(rng.uniform(0.5, 2), booking, client=3)
    yield Start(0, "Casting", f"{PREFIX}casting", client=2)
    yield Start(0, "WakeUpCall", call, delay=DELAY, client=4)
    yield Start(0, "PiggyBank", bank, (0, False))
    for name in (call, bank):
        at = rng.uniform(0.3, 1)
        yield Terminate(at, name, client=4)
        yield Fork(at + 0.1, name, client=4)
    for number, at in enumerate((rng.uniform(0.1, 0.5), rng.uniform(1, 2))):
        yield Start(at, "Saver", f"{PREFIX}saver{number}", (bank,), client=2)
    yield Start(0, "Ledger", f"{PREFIX}ledger", client=2)
    yield Fork(rng.uniform(0.5, 2), f"{PREFIX}ledger", client=3)
    yield Start(0, "Encore", f"{PREFIX}encore", client=2)
    yield Fork(rng.uniform(1, 2), f"{PREFIX}encore", client=3)
    yield Start(0, "Payday", f"{PREFIX}payday", client=2)
    yield Fork(at := rng.uniform(1, 2), f"{PREFIX}payday", client=3)
    for later in (0.4, 0.8, 1.2, 1.6):  # both calls after the failure are closing calls
        yield Resume(at + later, f"{PREFIX}payday", 3, "reuse")
    if rng.random() < GARDENER_SHARE and has_right_clocks:
        yield Start(0, "Gardener", f"{PREFIX}gardener", client=2)
    yield Start(0.2, "Rewriter", f"{PREFIX}rewriter", client=2)
    yield Start(0, "Usher", f"{PREFIX}usher", client=2)
    yield Fork(rng.uniform(1, 2), f"{PREFIX}usher", client=3)
    yield Start(0, "BoxOffice", office := f"{PREFIX}office", client=2)
    yield Fork(at := rng.uniform(1, 2), office, client=3)
    yield from decisions(office, at + 0.3)
    yield from decisions(office, at + 1)
