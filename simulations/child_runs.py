"""Tests child runs and the messages between runs."""

from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Final

from attrs import evolve

import flowactor as fa
from flowactor.simulation.changes import Change
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import DiskSlow
from flowactor.simulation.orders import Abort, Drain, Shift, Split
from flowactor.simulation.scenario import Act, Cancel, Depth, Scenario, Start
from flowactor.simulation.world import World

NOTES: Final = 12
WRITERS: Final = 3


def _below(name: object) -> str:
    return f"{fa.workflow_info().workflow_id}.{name}"


@fa.workflow
class Tree:
    """Counts its leaves. A leaf that is the first of three fails."""

    async def run(self, depth: int, position: int = 1) -> int:
        await fa.sleep(fa.random().choice((0, 0, 0.3, 1)))
        if not depth and not position:
            raise ValueError("a bad leaf")
        if not depth:
            return 1
        branches = (fa.execute_child(Tree.run, depth - 1, n, id=_below(n)) for n in range(3))
        ends = await fa.gather(*branches, return_exceptions=True)
        return sum(end if isinstance(end, int) else 100 for end in ends)


@fa.workflow
class Board:
    """Collects notes, by writer, until it is closed."""

    def __init__(self) -> None:
        self.notes: list[list[int]] = [[] for _ in range(WRITERS)]
        self.closed = False

    async def run(self) -> list[list[int]]:
        await fa.wait_condition(lambda: self.closed)
        return self.notes

    @fa.signal
    def note(self, writer: int, number: int) -> None:
        """Add a note."""
        self.notes[writer].append(number)

    @fa.update
    def count(self, writer: int) -> int:
        """The number of a writer's notes."""
        return len(self.notes[writer])

    @fa.signal
    def close(self) -> None:
        """End the run."""
        self.closed = True


@fa.workflow
class Writer:
    """Sends notes without waiting for the answers of earlier ones."""

    async def run(self, board: str, writer: int) -> int:
        other = fa.get_handle(board)
        async with fa.open_nursery() as nursery:
            for number in range(NOTES):
                nursery.start_soon(other.signal, "note", writer, number)
                await fa.sleep(fa.random().choice((0, 0, 0.002, 0.1, 0.7)))
            count = await other.update(Board.count, writer)
        return count  # noqa: RET504  # for mypy a nursery may swallow a return


@fa.workflow
class Meeting:
    """A board and its writers."""

    async def run(self) -> list[list[int]]:
        board = await fa.start_child(Board.run, id=_below("board"))
        counts = await fa.gather(
            *(fa.execute_child(Writer.run, board.id, n) for n in range(WRITERS))
        )
        await board.signal(Board.close)
        return [counts, *await fa.get_handle(board.id, workflow=Board.run).result()]


@fa.workflow
class Guardian:
    """Ends while its children are open, and while it asks for a child under a stranger's id."""

    async def run(self, stranger: str) -> None:
        await fa.start_child(Board.run, id=_below("cancel"))
        await fa.start_child(Board.run, id=_below("terminate"), on_parent_close="terminate")
        await fa.start_child(Board.run, id=_below("abandon"), on_parent_close="abandon")
        await fa.sleep(fa.random().choice((0, 1)))
        await fa.race(
            fa.start_child(Board.run, id=stranger, on_parent_close="terminate"), fa.sleep(0)
        )


@fa.workflow
class Estate:
    """Returns what has become of the children of a guardian."""

    async def run(self) -> list[str]:
        with suppress(fa.WorkflowTimedOut):
            await fa.execute_child(Tree.run, 1, id=_below("hurried"), timeout=0.3)
        await fa.execute_child(Guardian.run, fa.workflow_info().workflow_id, id=_below("g"))
        await fa.get_handle(_below("g.abandon")).signal(Board.close)
        heirs = [fa.get_handle(_below(f"g.{name}")) for name in ("cancel", "terminate", "abandon")]
        ends = await fa.gather(*(heir.result() for heir in heirs), return_exceptions=True)
        return [type(end).__name__ for end in ends]


@fa.workflow
class Regret:
    """Writes notes in a saga whose time runs out, and takes them back."""

    async def run(self) -> list[list[int]]:
        board = await fa.start_child(Board.run, id=_below("board"))
        write, erase = (partial(board.signal, "note", writer) for writer in (0, 1))
        with suppress(fa.TooSlowError):
            async with fa.saga() as saga:
                for number in range(3 if fa.patched("three notes") else 2):
                    await saga.step(write, number, undo=erase)
                with fa.fail_after(0.5):
                    await board.result()
        await board.signal(Board.close)
        return await board.result()


FAMILIES: Final = (Regret, Tree, Board, Writer, Meeting, Guardian, Estate)
_WORKLOADS: Final[dict[str, tuple[tuple[Any, ...], Any]]] = {
    "Tree": ((2,), 306),
    "Meeting": ((), [[NOTES] * WRITERS, *[list(range(NOTES))] * WRITERS]),
    "Regret": ((), [[0, 1, 2], [2, 1, 0], []]),
    "Estate": ((), ["WorkflowCancelled", "WorkflowTerminated", "list"]),
}
"""Arguments and result. A run's id is ``family:TYPE:NUMBER``, with ``!`` if it is cancelled."""


def check_child_runs(world: World) -> None:
    """Every workload of this module that has ended has exactly its result."""
    for name, outcome in world.results.items():
        if name.startswith("family:") and "." not in name:
            is_cancelled = name.endswith("!") and outcome is fa.RunStatus.CANCELLED
            if outcome != _WORKLOADS[name.split(":")[1]][1] and not is_cancelled:
                raise CheckFailed("results", f"{name} ended with {outcome!r}")


def each_family(at: float, number: int = 0) -> tuple[Act, ...]:
    """Start each workload once."""
    return tuple(
        Start(at, kind, f"family:{kind}:{number}", args) for kind, (args, _) in _WORKLOADS.items()
    )


def with_child_runs(scenario: Scenario, depth: Depth) -> Scenario:
    """Add some of these workloads. Mostly their messages need a courier: at node depth because
    groups split and slots move meanwhile.
    """
    rng = Random(f"families {scenario.seed}")
    acts: list[Act] = []
    for number in range(rng.randint(1, 3)):
        at, kind = round(rng.uniform(0, scenario.seconds / 2), 3), rng.choice((*_WORKLOADS,))
        name = f"family:{kind}:{number}" + "!" * (rng.random() < 0.2)
        acts.append(Start(at, kind, name, _WORKLOADS[kind][0], client=number + 1))
        if name.endswith("!"):
            acts.append(Cancel(round(at + rng.uniform(0, 1.5), 3), name, number + 1))
    scenario = evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_child_runs),
    )
    if rng.random() < 0.5:  # a fault seldom hits a delivery that takes a millisecond
        slow = (DiskSlow(node + 1, 0.04, 0.0, scenario.seconds) for node in range(scenario.nodes))
        scenario = evolve(scenario, faults=(*slow, *scenario.faults))
    if rng.random() < 0.2:
        return scenario
    if depth is Depth.CORE:
        return evolve(scenario, direct_messages=rng.choice((0, 1, 2)))
    return evolve(scenario, changes=(*scenario.changes, *moves_near(rng, acts, scenario.seconds)))


def moves_near(rng: Random, acts: list[Act], seconds: float) -> list[Change]:
    changes: list[Change] = [Split(0, min(0.5, seconds))]
    for _ in range(rng.randint(0, 4)):
        at = round(min(rng.choice(acts).at + rng.uniform(0, 3), seconds - 0.1), 3)
        every = rng.choice((1, 2, 3))
        shift = Shift(rng.randrange(2), at, every, rng.randrange(every))
        kinds: list[list[Change]] = [[shift], [shift, Abort(round(at + 0.03, 3))], [Drain(0, at)]]
        changes += rng.choices(kinds, (4, 2, 1))[0]
    return changes
