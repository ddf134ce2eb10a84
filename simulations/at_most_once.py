"""A workload of steps that must not be repeated, and of attempts that faults cut off."""

from collections import Counter
from contextlib import suppress
from random import Random
from typing import Final

import trio
from attrs import evolve

import flowactor as fa
from flowactor.extending import Reason, give_reason, never_after_interruption
from flowactor.levels import AT_MOST_ONCE_ATTEMPTS, ATTEMPT_REASONS, ONLY_FAILURES_COUNT
from flowactor.limits import LOST_COMMITS_MAX
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Act, Depth, Pause, Resume, Scenario, Start
from flowactor.simulation.world import World, current_world
from flowactor.workflow import has_level
from simulations.child_runs import moves_near

PREFIX: Final = "payout/"
TRANSFERS: Final = 6
REFUSED: Final = 2
"""The number of the transfer that the bank refuses."""
TOO_SLOW: Final = 4
"""The number of the transfer that exceeds its timeout."""
REMINDERS: Final = 3
STATEMENT_ATTEMPTS: Final = 3
OLDER: Final = "reminder of an older run"
"""In a run that started below level 6, attempts that were cut off count, too."""


@fa.step(at_most_once=True, start_to_close=1)
async def transfer(number: int) -> str:
    """The bank has no idempotency keys, so every start of this body pays."""
    await current_world().ledger("transfers").record((fa.step_info().workflow_id, number))
    await trio.sleep(5 if number == TOO_SLOW else 0.3)
    if number == REFUSED:
        raise ConnectionError("the bank refuses the transfer")
    return "paid"


@fa.step(retry=fa.RetryPolicy(initial_interval=0.05, maximum_attempts=REMINDERS))
async def remind_the_bank(kind: str) -> None:
    """Fails at the end of every attempt that is not cut off."""
    call = (fa.step_info().workflow_id, kind)
    await current_world().ledger("calls").record(call, seconds=0.4)
    raise ConnectionError("the bank does not answer")


@fa.step(retry=fa.RetryPolicy(initial_interval=0.05, maximum_attempts=STATEMENT_ATTEMPTS))
async def send_statement() -> None:
    """Only the last attempt gets through. Another attempt may follow only an error."""
    await trio.sleep(0.4)
    if not fa.step_info().is_last_attempt:
        raise ConnectionError("the mail server is busy")


@fa.step(retry=fa.RetryPolicy(maximum_attempts=1))
async def pay_fee() -> str:
    """A single attempt, whose host cannot call it at first."""
    info = fa.step_info()
    if info.attempt == 1:
        error = ConnectionError("the host is not ready")
        give_reason(error, Reason.NOT_BEGUN, delay=0.05)
        raise error
    await current_world().ledger("transfers").record((info.workflow_id, "fee"))
    await trio.sleep(0.6)
    return "paid"


@fa.step(retry=fa.FAIL_ON_ERROR)
async def book_payout() -> None:
    """Loses every commit, as a transaction does that always outlasts its database's limit."""
    await trio.sleep(0.05)
    error = ConnectionError("the commit was lost")
    give_reason(error, Reason.COMMIT_LOST, delay=0.05)
    if fa.step_info().lost_commits > LOST_COMMITS_MAX:
        await current_world().ledger("calls").record((fa.step_info().workflow_id, "too often"))
    raise error


@fa.workflow
class Payout:
    """Returns the outcomes of its transfers, which it makes in pairs."""

    async def run(self) -> list[str]:
        outcomes: list[str] = []
        for number in range(0, TRANSFERS, 2):
            outcomes += await fa.gather(self._pay(number), self._pay(number + 1))
        with suppress(ConnectionError):
            await remind_the_bank("reminder" if has_level(ONLY_FAILURES_COUNT) else OLDER)
        if has_level(AT_MOST_ONCE_ATTEMPTS):
            with suppress(fa.StepOutcomeUnknown):
                await never_after_interruption(send_statement)()
        if has_level(ATTEMPT_REASONS):
            with suppress(fa.StepOutcomeUnknown):
                await pay_fee()
            with suppress(ConnectionError):
                await book_payout()
        return outcomes

    async def _pay(self, number: int) -> str:
        try:
            return await transfer(number)
        except fa.StepOutcomeUnknown:
            return "unknown"
        except ConnectionError:
            return "refused"


WORKFLOWS: Final = (Payout,)


def check_at_most_once(world: World) -> None:
    """No transfer is made twice, a known outcome is true, and only failures use up attempts."""
    made = Counter(world.ledger("transfers").values)
    for (name, number), times in made.items():
        if times > 1:
            raise CheckFailed("payouts", f"{name} made transfer {number} {times} times")
    for name, outcomes in world.results.items():
        if not name.startswith(PREFIX):
            continue
        if not isinstance(outcomes, list):
            raise CheckFailed("payouts", f"{name} ended with {outcomes!r}")
        for number, outcome in enumerate(outcomes):
            expected = {REFUSED: "refused", TOO_SLOW: "unknown"}.get(number, "paid")
            if outcome != "unknown" and (outcome != expected or not made[name, number]):
                raise CheckFailed("payouts", f"transfer {number} of {name} is not {outcome}")
        calls = world.ledger("calls").values
        if (name, "too often") in calls:
            raise CheckFailed("payouts", f"{name} has repeated a lost commit too often")
        if (failures := calls.count((name, "reminder"))) < REMINDERS and (name, OLDER) not in calls:
            raise CheckFailed("payouts", f"{name} gave up after {failures} failures")


def with_at_most_once(scenario: Scenario, depth: Depth) -> Scenario:
    """Add payouts, some of which are paused. At node depth groups split and slots move."""
    random = Random(f"payouts {scenario.seed}")
    acts: list[Act] = []
    for number in range(random.randint(2, 4)):
        name, begins = f"{PREFIX}{number}", random.uniform(0, scenario.seconds / 2)
        acts.append(Start(round(begins, 3), "Payout", name))
        for _ in range(random.choice((0, 3))):
            at = begins + random.choice((0, 0.3, 0.6)) + random.uniform(0, 0.03)  # steps start
            until = at + random.choice((0.002, 0.2, 1.5))
            acts.append(Pause(round(min(at, scenario.seconds), 3), name, 2))
            acts.append(Resume(round(min(until, scenario.seconds), 3), name, 2))
    moves = moves_near(random, acts, scenario.seconds) if depth is Depth.NODE else []
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_at_most_once),
        changes=(*scenario.changes, *moves),
    )
