"""The workflows of these tests."""

from dataclasses import dataclass

import trio

import flowactor as fa

LIMIT = {"deposit": 1000}
"""Tests change it as a new version of the validator would."""


class OverdrawnError(Exception):
    def __init__(self, missing: int) -> None:
        super().__init__(missing)
        self.missing = missing


@dataclass
class Decision:
    approved: bool
    by: str = ""


@fa.step
async def clear(cents: int, seconds: float) -> int:
    await trio.sleep(seconds)
    return cents


@fa.workflow
class Account:
    def __init__(self) -> None:
        self.cents = 0
        self.closed = False
        self.final: int | None = None
        self.cleaned_up = False

    async def run(self, cents: int = 0) -> int:
        self.cents += cents
        await fa.wait_condition(lambda: self.closed)
        self.final = self.cents
        return self.cents

    @fa.update
    def deposit(self, cents: int = 1) -> int:
        self.cents += cents
        return self.cents

    @deposit.validator
    def check_deposit(self, cents: int) -> None:
        if cents > LIMIT["deposit"]:
            raise ValueError("too much")

    @fa.update
    def withdraw(self, cents: int) -> int:
        self.cents -= cents
        return self.cents

    @withdraw.validator
    def check_withdrawal(self, cents: int) -> None:
        if cents > self.cents:
            raise OverdrawnError(cents - self.cents)

    @fa.update
    async def cheque(self, cents: int, seconds: float) -> int:
        try:
            return self.deposit(await clear(cents, seconds))
        finally:
            self.cleaned_up = True

    @fa.update(unfinished="wait")
    async def transfer(self, cents: int, seconds: float) -> int:
        return await self.cheque(cents, seconds)

    @fa.update
    async def statement(self) -> int | None:
        await fa.wait_condition(lambda: self.final is not None)
        return self.final

    @fa.update
    async def long_poll(self) -> None:
        await fa.sleep_forever()

    @fa.update
    async def botch(self, how: str) -> int:
        if how == "raises":
            raise OverdrawnError(await clear(3, 0))
        if how == "forgets":
            clear(1, 0)  # type: ignore[unused-coroutine]
            return 0
        return "no number"  # type: ignore[return-value]

    @fa.update
    def large(self, size: int) -> bytes:
        return bytes(size)

    @fa.signal
    def close(self) -> None:
        self.closed = True

    @fa.signal
    def gift(self, cents: int) -> None:
        self.cents += cents

    @fa.query
    def has_cleaned_up(self) -> bool:
        return self.cleaned_up


@fa.workflow
class Purchase:
    def __init__(self) -> None:
        self.approval = fa.promise(Decision)

    async def run(self, busy: float = 0, patience: float = 3600) -> str:
        await fa.sleep(busy)
        with fa.move_on_after(patience):
            try:
                decision = await self.approval.wait()
            except OverdrawnError as error:
                return f"{error.missing} missing"
            return f"{'approved' if decision.approved else 'refused'} by {decision.by}"
        return "nobody answered"

    @fa.query
    def token(self) -> str:
        return self.approval.token


words = fa.Stream("words", str)
SOON = fa.RetryPolicy(initial_interval=0.01)


@fa.step(heartbeat=3, retry=SOON)
async def count_to_ten() -> int:
    """Its first attempt hangs after 6. Returns where the last one began."""
    first = fa.last_heartbeat(int) or 0
    for number in range(first + 1, 11):
        await trio.sleep(0.01)
        words.send(str(number))
        fa.heartbeat(number)
        if (number, fa.step_info().attempt) == (6, 1):
            await trio.sleep_forever()
    return first


@fa.workflow
class Count:
    async def run(self) -> int:
        words.send("begin")
        first = await count_to_ten()
        words.send("end")
        return first


@fa.step(heartbeat=1)
async def beat(times: int, rest: float) -> int:
    for number in range(1, times + 1):
        await trio.sleep(0.01)
        fa.heartbeat(number)
    for _ in range(int(rest * 2)):
        await trio.sleep(0.5)
        fa.heartbeat()
    return fa.step_info().attempt


@fa.step(retry=fa.RetryPolicy(maximum_attempts=1))
def flood(count: int, size: int) -> None:
    for number in range(count):
        words.send(str(number).ljust(size))


@fa.workflow
class Misuse:
    async def run(self, how: str) -> None:
        match how:
            case "heartbeat":
                fa.heartbeat()
            case "value":
                words.send(5)  # type: ignore[arg-type]
            case "promise":
                fa.promise("approval")


WORKFLOWS = [Account, Purchase, Count, Misuse, beat, flood]
app = fa.App(WORKFLOWS)
