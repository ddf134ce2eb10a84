"""A workflow that waits in several ways, and a count of the runs that are in memory."""

import flowactor as fa
from tests.cluster.harness import OUTSIDE, Cluster

WAIT_SECONDS = 30


@fa.step
async def gated(name: str) -> str:
    OUTSIDE.bump(name)
    await OUTSIDE.gate(name)
    return name


@fa.workflow(version=1)
class Collects:
    """Waits for signals, timers and steps, in any order, and has clean-up code."""

    def __init__(self) -> None:
        self.notes: list[str] = []
        self.read = 0

    async def run(self, step: str) -> list[str]:
        try:
            while "end" not in self.notes:
                with fa.move_on_after(WAIT_SECONDS) as timeout:
                    await fa.wait_condition(lambda: len(self.notes) > self.read)
                if timeout.cancelled_caught:
                    self.notes.append("time is up")
                elif self.notes[self.read] == "step":
                    self.notes.append(await gated(step))
                self.read += 1
        finally:
            fa.logger.warning("ends after %d notes", len(self.notes))
            await gated("clean-up")
        return self.notes

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text)

    @fa.query
    def look(self) -> list[str]:
        return self.notes


def in_memory(c: Cluster) -> list[int]:
    """Number of runs in memory, for each running node."""
    return [len(c.node(number).instances._actors) for number in c.running]
