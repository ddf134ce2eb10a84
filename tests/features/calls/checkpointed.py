"""Steps and workflows with checkpoints. ``CALLS`` lists what was really executed."""

import asyncio
import random

import trio

import flowactor as fa

CALLS: list[str] = []
BROKEN: set[str] = set()
KEYS: list[str] = []
RETURNED: dict[int, trio.Event] = {}
QUICKLY = fa.RetryPolicy(initial_interval=0.01, maximum_attempts=2)
pieces = fa.Stream("pieces", str)


def call(word: str) -> str:
    """Each execution has another result."""
    if word in BROKEN:
        raise ConnectionError(f"{word} is broken")
    CALLS.append(word)
    KEYS.append(fa.step_info().idempotency_key)
    return f"{word}{CALLS.count(word)}"


@fa.step(retry=QUICKLY)
async def spell(word: str) -> list[str]:
    return [await fa.compute("letter", call, letter) for letter in word]


@fa.step
async def slowly(word: str) -> list[str]:
    results = []
    for letter in word:
        results.append(await fa.compute("letter", call, letter))
        await trio.sleep(1)
    return results


@fa.step(loop="asyncio", retry=QUICKLY)
async def side_by_side(word: str) -> list[str]:
    results = await asyncio.gather(*(fa.compute(letter, call, letter) for letter in word))
    if fa.step_info().attempt == 1:
        raise ConnectionError("once")
    return list(results)


@fa.step(retry=QUICKLY)
async def hoard(count: int, size: int) -> int:
    def make() -> bytes:
        CALLS.append("make")
        return random.Random(len(CALLS)).randbytes(size)  # deltas would shrink equal values

    total = sum([len(await fa.compute("make", make)) for _ in range(count)])
    if fa.step_info().attempt == 1:
        raise ConnectionError("once")
    return total


@fa.step
async def dictate(count: int) -> None:
    def send() -> None:
        for _ in range(count):
            pieces.send("x" * 100_000)

    await fa.compute("send", send)
    RETURNED[0].set()
    await trio.sleep(1)


@fa.step
async def undo(word: str) -> None:
    CALLS.append(f"undo {word}")


SECOND = ["cde"]
"""The argument of the second step, which a test can change like a fix of the code."""


@fa.workflow
class Pair:
    async def run(self) -> list[str]:
        return await spell("ab") + await spell(SECOND[0])


@fa.workflow
async def compensated() -> list[str]:
    async with fa.saga() as saga:
        return await saga.step(spell, "cde", undo=undo)


@fa.workflow
async def rounds(left: int) -> list[str]:
    results = await spell("ab")
    if left:
        fa.continue_as_new(rounds, left - 1)
    return results


@fa.actor
class Speller:
    @fa.update
    async def say(self, word: str) -> list[str]:
        return await side_by_side(word)


app = fa.App([Pair, Speller, compensated, dictate, hoard, rounds, side_by_side, slowly, spell])
