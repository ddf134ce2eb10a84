"""The workflows in the fixtures of data format 5. Frozen, like those of format 1."""

from dataclasses import dataclass, field

import flowactor as fa
from tests.released.workflows_v4 import HOUR, ROWS, Listener, Parcel, Rounds, book


@fa.workflow
class Diary:
    """Has two history rows for each day."""

    async def run(self, days: int) -> int:
        today = await fa.variable("today", -1)
        for day in range(days):
            await today.set(day)
            ROWS.send(day)
            await fa.sleep(0.01)
        return days


@fa.actor(idle=1)
@dataclass
class Shelf:
    books: fa.Map[int, int] = field(default_factory=fa.Map)

    @fa.update
    def fill(self, first: int, count: int) -> None:
        self.books.update(dict.fromkeys(range(first, first + count), 1))

    @fa.query
    def content(self) -> list[int]:
        return list(self.books)


@fa.workflow
class Desk:
    """Continues as new after each question. Its first history is long."""

    async def run(self, naps: int, asked: int = 0) -> None:
        self.asked = asked
        for _ in range(naps):
            await fa.sleep(0.01)
        await fa.wait_condition(lambda: self.asked > asked)
        fa.continue_as_new(self.run, 0, self.asked)

    @fa.update
    def ask(self) -> int:
        self.asked += 1
        return self.asked


APP = fa.App(
    [Desk, Shelf, Diary, Listener, Parcel, Rounds, book], retention=fa.Retention(failed=24 * HOUR)
)
