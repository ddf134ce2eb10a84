"""A workflow that collects numbers from signals."""

import flowactor as fa
from tests.cluster.workflows import gated


@fa.workflow(version=1)
class Collect:
    """Collects ``count`` numbers from signals."""

    def __init__(self) -> None:
        self.got: list[int] = []
        self.first = "nothing"

    async def run(self, count: int) -> list[int]:
        self.first = "slept"
        await fa.sleep(0.2)
        await fa.wait_condition(lambda: len(self.got) >= count)
        return self.got

    @fa.signal
    def give(self, number: int) -> None:
        self.got.append(number)

    @fa.query
    def total(self) -> int:
        return sum(self.got)

    @fa.query
    def above(self, limit: int) -> list[int]:
        return [number for number in self.got if number > limit]

    @fa.query
    def spoil(self) -> int:
        self.got.append(-1)
        return len(self.got)

    @fa.query
    def stumble(self) -> int:
        raise ValueError("over nothing")

    @fa.query
    def rename(self) -> int:
        self.first = "spoiled"
        return 1

    @fa.query
    def act(self) -> int:
        gated("from a query").send(None)
        return 1
