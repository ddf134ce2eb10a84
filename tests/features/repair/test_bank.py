"""Generated orders fail and are retried, and the ledger of a bank judges the result.

Each retry goes through a random entrance, without options. A purchase may also be an actor's
message, which is redelivered, or a script, which is executed again. The operator follows the advice
of each refusal, and answers a question by looking into the ledger. To run many seeds and print the
share of retries that ask:

    python -m tests.features.repair.test_bank 0 1000
"""

import itertools
import logging
import re
import sys
import tempfile
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random

import pytest
import trio
import trio.testing
from trio._core import _run as trio_run

import flowactor as fa
from flowactor.machine.events import Subject
from flowactor.machine.forks.decisions import (
    doubtful_call,
    is_confirmation,
    offers_reuse,
    subject_of,
)
from flowactor.machine.requests import SkipMessage
from tests.cluster.harness import cluster
from tests.features.repair.bank_orders import (
    APP,
    BANK,
    EDITS,
    GUARDS,
    PAYERS,
    Program,
    Shop,
    orders_of,
    purchase,
)
from tests.features.repair.bank_scripts import (
    SCRIPT_GUARDS,
    SCRIPT_PAYERS,
    answer_to,
    execute,
    script,
)
from tests.features.repair.entrances import ENTRANCES

ROUNDS = 4
SCRIPT_PERIOD = 5
"""One in so many seeds is a script."""


def generated(rng, *, is_script=False):
    if is_script:
        guard, payer = rng.choice(list(SCRIPT_GUARDS)), rng.choice(list(SCRIPT_PAYERS))
        return Program(guard, payer, orders=3 if rng.random() < 0.25 else 1, host="script")
    guard, is_parallel = rng.choice(list(GUARDS)), rng.random() < 0.5
    payer = rng.choice(["step", "step", *PAYERS])
    has_deadline = rng.random() < 0.25
    orders = 3 if rng.random() < 0.25 else 1
    host = "actor" if rng.random() < 0.25 else "workflow"
    return Program(guard, payer, is_parallel, has_deadline, orders, host)


class Operator:
    """Repairs one purchase, and counts what happens."""

    def __init__(self, client, name, program, counts):
        self.client, self.name, self.program, self.counts = client, name, program, counts
        self.has_asked = False
        self.is_actor = program.host == "actor"
        self.id = f"Shop/{name}" if self.is_actor else f"{name}."
        self.shop = client.get_actor(Shop, name)

    async def start(self):
        if self.is_actor:
            await self.shop.signal(Shop.buy, self.name, self.program)
        else:
            await self.client.start(purchase, self.name, self.program, id=self.id)

    async def status_of(self, workflow_id):
        """A message counts as a run that has the same outcome."""
        view = await self.client.get_handle(workflow_id).describe()
        if workflow_id != self.id or not self.is_actor or view.status is fa.RunStatus.PARKED:
            return view.status
        if view.failed_messages:
            return fa.RunStatus.FAILED
        is_done = await self.shop.query(Shop.is_done)
        return fa.RunStatus.COMPLETED if is_done else fa.RunStatus.RUNNING

    async def quiet(self, workflow_id):
        """Answer the questions of a run and its children, until it ends or only a deploy helps."""
        for _ in range(100):
            await trio.sleep(8)  # also for requests that are still on their way to the bank
            self.check_ledger()
            parked = [x async for x in self.client.select(status="parked")]
            answered = [
                await self.answer(self.client.get_handle(each.workflow_id))
                for each in parked
                if doubtful_call(each.reason)
            ]
            status = await self.status_of(workflow_id)
            if not any(answered) and (parked or not status.is_open):
                return status
        pytest.fail("the questions do not end")

    async def answer(self, run):
        """Returns False if neither answer is right, so that the run keeps waiting."""
        reason = (await run.describe()).reason
        call, subject = doubtful_call(reason), subject_of(reason)
        self.has_asked = True
        topic = call if is_confirmation(reason) else subject.name.lower()
        self.counts[f"questions about {topic}"] += 1
        if self.has_undone_a_payment(reason):
            return await self.start_over(run)
        if is_confirmation(reason):
            return await run.decide("reuse")
        orders = re.findall(rf"'({self.name}\.\d)'", reason)
        if number := re.search(r"This call (?:is: create_payment\(|has: )\[(\d+), (\d)\]", reason):
            orders.insert(0, f"order-{number[1]}.{number[2]}")
        is_paid = re.search("charge|pay", call) and orders and BANK.paid(orders[0])
        if not is_paid:
            return await run.decide("rerun")
        may_reuse = len(set(orders)) == 1 and offers_reuse(reason)
        if subject is Subject.RESULT:
            return may_reuse and await run.decide("reuse")
        if may_reuse and self.has_charged_last(orders[0]):
            return await run.decide("reuse")
        BANK.void(orders[0])  # the question advises a new key only if the effect was undone
        return await run.decide("rerun")

    def has_undone_a_payment(self, reason):
        """True if the question names ``void``, which has undone a payment that had succeeded."""
        refunded = {BANK.charges[key] for key in BANK.answered & BANK.undone}
        return "has called void" in reason and any(not BANK.paid(order) for order in refunded)

    async def start_over(self, run):
        """Repeat the whole purchase, as the question advises. In a batch, that would repeat the
        other orders, so the retry keeps waiting.
        """
        if self.program.orders > 1 or run.id != self.id:
            return False
        if self.is_actor:
            await self.shop.skip()
            await self.start()
            return True
        await run.terminate()
        return await self.retry(self.id, before="prepare") or await self.retry(
            self.id, before="prepare", keys="new"
        )

    def has_charged_last(self, order):
        """True if the payment that stands is the order's latest one."""
        keys = [key for key, each in BANK.charges.items() if each == order]
        return keys[-1] not in BANK.undone

    async def retry(self, workflow_id, **options):
        """Returns False if the retry is refused without advice that leads further."""
        if workflow_id == self.id and self.is_actor:
            self.counts["entrance: redelivery"] += 1
            return await self.shop.redeliver()
        entrance = BANK.rng.choice(list(ENTRANCES))
        self.counts[f"entrance: {entrance}"] += 1
        try:
            await ENTRANCES[entrance](self.client, workflow_id, **options)
        except (fa.InvalidInput, fa.DeterminismViolation) as refusal:
            self.has_asked = True
            return not options and await self.follow(workflow_id, str(refusal))
        return True

    async def follow(self, workflow_id, advice):
        if "Retry the child first" in advice:
            child = re.search("the child '(.*?)'", advice)[1]
            if not await self.retry(child):
                return False
            return await self.quiet(child) is not fa.RunStatus.COMPLETED or await self.retry(
                workflow_id
            )
        if "Check for that effect and undo it" in advice and self.program.orders == 1:
            BANK.void(f"{self.name}.0")
            return await self.retry(workflow_id, keys="new")
        if step := re.search("retry with repair='(.*?)'", advice):
            return await self.retry(workflow_id, repair=step[1])
        self.counts[f"refused: {re.sub(r'order[-. 0-9]*', '', advice):.70}"] += 1
        return False

    def check_ledger(self):
        for order in orders_of(self.name, self.program):
            assert BANK.most_paid[order] <= 1, f"{order} was paid twice"
            assert BANK.paid(order) or order not in BANK.shipped, f"{order} was shipped unpaid"


async def repair_script(client, folder, name, program, counts):
    """Execute a script until it succeeds, or no answer to its question is right."""
    main, orders = partial(script, name, program), orders_of(name, program)
    operator = Operator(client, name, program, counts)
    BANK.trouble = 0.85
    error = await execute(client, folder, main, "")
    for later_rounds in reversed(range(ROUNDS)):
        if not isinstance(error, fa.WorkflowFailed):
            break
        BANK.trouble = 0.6 if later_rounds > 1 else 0
        error = await execute(client, folder, main, "")
        has_asked = isinstance(error, fa.DeterminismViolation)
        is_plain = program.guard == "none" and program.orders == 1
        assert not (is_plain and has_asked), "a plain retry has asked"
        counts.update(["entrance: script", "retries"])
        counts["retries that ask"] += has_asked
        counts["plain retries"] += is_plain
        for questions in itertools.count():
            operator.check_ledger()
            if not isinstance(error, fa.DeterminismViolation):
                break
            assert questions < 20, "the questions do not end"
            counts["questions of scripts"] += 1
            if not (choice := answer_to(str(error), orders)):
                break
            error = await execute(client, folder, main, choice)
    operator.check_ledger()
    assert isinstance(error, fa.DeterminismViolation | None), f"the script ends with {error!r}"
    assert error or [BANK.paid(order) for order in orders] == [1] * program.orders
    counts["scripts that wait" if error else "completed"] += 1


async def repair(client, name, program, rng, counts):
    edit = rng.choice(list(EDITS)) if program.payer == "step" and rng.random() < 0.4 else ""
    operator = Operator(client, name, program, counts)
    BANK.trouble = 0.85
    await operator.start()
    status = await operator.quiet(operator.id)
    BANK.edit = edit
    for later_rounds in reversed(range(ROUNDS)):
        if status is not fa.RunStatus.FAILED:
            break
        BANK.trouble = 0.6 if later_rounds > 1 else 0
        operator.has_asked = False
        is_retried = await operator.retry(operator.id)
        status = await operator.quiet(operator.id)
        is_plain = program[:2] == ("none", "step") and program.orders == 1 and not edit
        assert not (is_plain and operator.has_asked), "a plain retry has asked"
        counts["retries"] += 1
        counts["retries that ask"] += operator.has_asked
        counts["plain retries"] += is_plain
        if not is_retried:
            break
    counts[status.value] += 1
    if status is fa.RunStatus.COMPLETED:
        assert [BANK.paid(order) for order in orders_of(name, program)] == [1] * program.orders
    await terminate_open_runs(client)


async def terminate_open_runs(client):
    async for run in client.select(type=["purchase", "payment"], status=["running", "parked"]):
        with suppress(fa.AlreadyClosed):
            await client.get_handle(run.workflow_id).terminate()
    async for run in client.select(type=Shop, status="parked"):
        await client.get_handle(run.workflow_id).control(SkipMessage, reason="")
    await trio.sleep(10)


async def campaign(folder, seeds):
    counts = Counter()
    async with cluster(folder, APP, 1, seconds=1_000_000) as nodes:
        for seed in seeds:
            rng, name = Random(seed), f"order-{seed}"
            program = generated(rng, is_script=seed % SCRIPT_PERIOD == 0)
            counts.update(
                [f"{kind}: {getattr(program, kind)}" for kind in ("host", "guard", "payer")]
            )
            BANK.reset(rng)
            try:
                if program.host == "script":
                    (folder / name).mkdir()
                    await repair_script(nodes.client(1), folder / name, name, program, counts)
                else:
                    await repair(nodes.client(1), name, program, rng, counts)
            except AssertionError as error:
                where = f"seed {seed}: {program}, edit {BANK.edit!r}"
                counts[f"WRONG: {error}; {where}"] += 1
                await terminate_open_runs(nodes.client(1))
    return counts


@pytest.mark.long
async def test_each_order_is_paid_once_or_waits(tmp_path, autojump_clock):
    """Most orders complete, so the product does not pass by refusing everything."""
    counts = await campaign(tmp_path, range(50))
    assert [label for label in counts if label.startswith("WRONG")] == []
    assert counts["completed"] >= 30, counts
    for kind in ("entrance: script", "entrance: redelivery", "payer: checkpoint", "guard: refund"):
        assert counts[kind], kind


@pytest.mark.long
async def test_a_final_error_after_a_checkpoint_does_not_hide_its_payment(tmp_path, autojump_clock):
    """A saga ends the step's block, so a retry starts the step over. It must ask first."""
    counts = await campaign(tmp_path, [383])
    assert counts["payer: checkpoint"] == counts["guard: receipt"] == 1
    assert [label for label in counts if label.startswith("WRONG")] == []
    assert counts["retries that ask"]


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    first, count = map(int, sys.argv[1:])
    totals = Counter()
    trio_run._ALLOW_DETERMINISTIC_SCHEDULING = True
    for start in range(first, first + count, 25):
        with tempfile.TemporaryDirectory() as path:
            seeds = range(start, min(start + 25, first + count))
            trio_run._r.seed(start)
            clock = trio.testing.MockClock(autojump_threshold=0)
            totals += trio.run(campaign, Path(path), seeds, clock=clock)
    for label, number in sorted(totals.items()):
        print(f"{number:6} {label}")  # noqa: T201
    sys.exit(any(label.startswith("WRONG") for label in totals))
