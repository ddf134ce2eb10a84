"""Small workflows for the tests of the dashboard, with markup wherever users can write text."""

from pathlib import Path
from typing import Final

import flowactor as fa

MARKUP: Final = "<img src=x onerror=\"document.title='owned'\">'&amp;"


@fa.step(retry=fa.RetryPolicy(initial_interval=3600))
async def charge(card: str) -> str:
    fa.logger.warning("charging %s", card)
    if fa.step_info().attempt == 1 and card != "good":
        raise ConnectionError(f"no answer for {card}")
    return f"paid with {card}"


@fa.workflow(version=2)
class Order:
    def __init__(self) -> None:
        self.notes: list[str] = []

    async def run(self, card: str) -> str:
        fa.logger.warning("ordered")
        await fa.variable(card, card)
        paid = await charge(card)
        await fa.wait_condition(lambda: self.notes)
        return f"{paid}, {self.notes}"

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text)


@fa.workflow(version=1)
class Broken:
    async def run(self, text: str) -> None:
        raise ValueError(text)


@fa.step
async def double(number: int) -> int:
    return 2 * number


@fa.workflow(version=1)
class Long:
    async def run(self, steps: int) -> None:
        async with fa.open_nursery() as nursery:
            for number in range(steps):
                nursery.start_soon(double, number)


@fa.workflow(version=1, standby="cold")
class Fickle:
    """Does not fit its history while a file exists, so a new owner parks it."""

    async def run(self, flag: str) -> None:
        await (fa.sleep(1) if Path(flag).exists() else double(1))  # noqa: ASYNC240
        await fa.sleep(3600)


graph = fa.Graph("Sum", int)
_first = graph.step(double, graph.input)
Sum = graph.returns(graph.step(double, _first))

app = fa.App([Order, Broken, Long, Fickle, Sum])
