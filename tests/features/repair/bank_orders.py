"""A bank, and orders of many shapes that pay it. The bank knows nothing of flowactor's rules."""

import re
from collections import Counter
from contextlib import nullcontext
from random import Random
from typing import NamedTuple

import trio

import flowactor as fa

TWICE = fa.RetryPolicy(initial_interval=0.1, maximum_attempts=2)


class Bank:
    """Charges once for each idempotency key, and repeats its answer even after a void or refund."""

    def __init__(self):
        self.reset(Random(0))

    def reset(self, rng):
        self.rng = rng
        self.trouble = 0.0
        self.charges = {}  # the order of each key, which is also the receipt
        self.answered = set()  # the receipts that the bank has returned
        self.undone = set()
        self.shipped = set()
        self.most_paid = Counter()
        self.edit = ""
        self.fault = ""  # of every charge, unless it is drawn

    async def charge(self, key, order):
        faults = ("lost", "lost", "down", "declined", "slow")
        fault = self.rng.choice(faults) if self.fails() else self.fault
        if fault == "down":
            raise ConnectionError("no connection")
        if fault == "declined" and key not in self.charges:
            raise fa.NonRetryableError("declined")
        with trio.CancelScope(shield=True):  # a request that was sent cannot be taken back
            await trio.sleep(3 if fault == "slow" else self.rng.random() / 2)
            self.charges.setdefault(key, order)
            self.most_paid[order] = max(self.most_paid[order], self.paid(order))
        if fault == "lost":
            raise TimeoutError("the answer did not arrive")
        self.answered.add(key)
        return key

    def fails(self, share=1.0):
        return self.rng.random() < self.trouble * share

    def void(self, order):
        self.undone.update(key for key, each in self.charges.items() if each == order)

    def paid(self, order):
        return sum(each == order and key not in self.undone for key, each in self.charges.items())


BANK = Bank()


async def _charge(order: str) -> str:
    return await BANK.charge(fa.step_info().idempotency_key, order)


charge = fa.step(name="charge", retry=TWICE)(_charge)
charge_card = fa.step(name="charge_card", retry=TWICE)(_charge)


@fa.step(retry=TWICE)
async def charge_amount(order: str, _cents: int) -> str:
    return await _charge(order)


@fa.step(retry=TWICE)
async def charge_and_book(order: str) -> str:
    """The charge is a checkpoint, after which the step can still fail."""
    receipt = await fa.compute("charge", _charge, order)
    if BANK.fails(0.5):
        raise BANK.rng.choice((fa.NonRetryableError, TimeoutError))("the books are closed")
    return receipt


@fa.step
async def void(order: str) -> None:
    BANK.void(order)


@fa.step
async def refund(receipt: str) -> None:
    BANK.undone.add(receipt)


@fa.step(after_repair="rerun")
async def prepare(_order: str) -> None: ...


@fa.step
async def release(_order: str) -> None: ...


@fa.step
async def refresh_token() -> None: ...


@fa.step(retry=TWICE)
async def reserve(_order: str) -> None:
    await trio.sleep(BANK.rng.random())
    if BANK.fails(0.4):
        raise BANK.rng.choice((fa.NonRetryableError, TimeoutError))("the warehouse is closed")


@fa.step(retry=TWICE)
async def ship(order: str) -> None:
    if BANK.fails(0.4):
        raise ConnectionError("the carrier is down")
    BANK.shipped.add(order)


async def _charge_or_void(order):
    try:
        return await charge(order)
    except (TimeoutError, ConnectionError):
        await void(order)
        raise


@fa.actor
class Account:
    @fa.update
    async def pay(self, order: str) -> str:
        return await charge(order)

    @fa.update
    async def pay_or_void(self, order: str) -> str:
        return await _charge_or_void(order)


@fa.workflow
async def payment(order: str) -> str:
    return await charge(order)


PAYERS = {
    "step": charge,
    "checkpoint": charge_and_book,
    "child": lambda order: fa.execute_child(payment, order, id=f"payment of {order}"),
    "actor": lambda order: fa.get_actor(Account, order).update(Account.pay, order),
    "voiding actor": lambda order: fa.get_actor(Account, order).update(Account.pay_or_void, order),
}


async def _after_new_step(order):
    await refresh_token()
    return await charge(order)


async def _by_number(order):
    return await create_payment([int(part) for part in re.findall(r"\d+", order)])


@fa.step(retry=TWICE)
async def create_payment(number: list[int]) -> str:
    return await _charge("order-{}.{}".format(*number))


async def _in_branch(order):
    (receipt,) = await fa.gather(charge(order))
    return receipt


EDITS = {
    "renamed": charge_card,
    "renamed with a new parameter": lambda order: charge_amount(order, 100),
    "renamed with other arguments": _by_number,
    "moved into a branch": _in_branch,
    "moved into a child": PAYERS["child"],
    "moved into an actor": PAYERS["actor"],
    "step inserted": _after_new_step,
}
"""What a deploy may turn the call of ``charge`` into."""


class Program(NamedTuple):
    guard: str = "none"
    payer: str = "step"
    is_parallel: bool = False
    has_deadline: bool = False
    orders: int = 1
    host: str = "workflow"


async def _with_others(program, order, paying):
    """Await ``paying()``, perhaps beside a reservation and under a deadline."""
    with fa.fail_after(2) if program.has_deadline else nullcontext():
        if program.is_parallel:
            await fa.gather(paying(), reserve(order))
        else:
            await paying()


async def unguarded(program, order, pay):
    await _with_others(program, order, lambda: pay(order))
    await ship(order)


async def voids_in_except(program, order, pay):
    try:
        await _with_others(program, order, lambda: pay(order))
    except Exception:
        await void(order)
        raise
    await ship(order)


async def refunds_in_except(program, order, pay):
    await _with_others(program, order, lambda: pay(order))
    try:
        await ship(order)
    except ConnectionError:
        await void(order)
        raise


async def refunds_in_finally(program, order, pay):
    is_shipped = False
    try:
        await _with_others(program, order, lambda: pay(order))
        await ship(order)
        is_shipped = True
    finally:
        if not is_shipped:
            await void(order)


async def refunds_after_except(program, order, pay):
    await _with_others(program, order, lambda: pay(order))
    try:
        return await ship(order)
    except ConnectionError as error:
        failure = error
    await void(order)
    raise failure


async def releases_in_finally(program, order, pay):
    try:
        await _with_others(program, order, lambda: pay(order))
        await ship(order)
    finally:
        await release(order)


async def saga_with_undo(program, order, pay):
    async with fa.saga() as saga:
        await _with_others(program, order, lambda: saga.step(pay, order, undo=void))
        await ship(order)


async def mixed_saga(program, order, pay):
    async with fa.saga() as saga:
        await prepare(order)
        saga.on_failure(release, order)
        await _with_others(program, order, lambda: saga.step(pay, order, undo=void))
        await ship(order)


async def saga_with_receipt(program, order, pay):
    async def paying():
        saga.on_failure(refund, await pay(order))

    async with fa.saga() as saga:
        await prepare(order)
        saga.on_failure(release, order)
        await _with_others(program, order, paying)
        await ship(order)


async def saga_that_voids(program, order, pay):
    async with fa.saga() as saga:
        await prepare(order)
        saga.on_failure(void, order)
        await _with_others(program, order, lambda: pay(order))
        await ship(order)


GUARDS = {
    "none": unguarded,
    "except": voids_in_except,
    "refund": refunds_in_except,
    "refund in finally": refunds_in_finally,
    "later refund": refunds_after_except,
    "finally": releases_in_finally,
    "undo": saga_with_undo,
    "mixed": mixed_saga,
    "receipt": saga_with_receipt,
    "on_failure": saga_that_voids,
}


def orders_of(name, program):
    return [f"{name}.{number}" for number in range(program.orders)]


async def _purchase(name, program):
    """Handle each order, and raise their errors at the end."""
    pay = EDITS.get(BANK.edit) or PAYERS[program.payer]
    errors = []
    await prepare(name)
    for order in orders_of(name, program):
        try:
            await GUARDS[program.guard](program, order, pay)
        except Exception as error:
            if program.orders == 1:
                raise
            errors.append(error)
    if errors:
        raise ExceptionGroup("some orders have failed", errors)


@fa.workflow
async def purchase(name: str, program: Program) -> None:
    await _purchase(name, program)


@fa.actor
class Shop:
    purchases: int = 0

    @fa.signal
    async def buy(self, name: str, program: Program) -> None:
        await _purchase(name, program)
        self.purchases += 1

    @fa.query
    def is_done(self) -> bool:
        return self.purchases > 0


STEPS_OF_SCRIPTS = [charge, charge_and_book, prepare, release, ship, void]
APP = fa.App([purchase, payment, Account, Shop, *STEPS_OF_SCRIPTS])
