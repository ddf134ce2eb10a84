"""Workflows with children and messages. Node processes import this module too."""

import flowactor as fa
from simulations.child_runs import Board, Regret
from tests.features.messages import long_lived

POLICIES = ("terminate", "abandon", "cancel")


class Broken(Exception):
    pass


@fa.workflow
class Square:
    """Fails for negative numbers."""

    async def run(self, number: int, seconds: float = 0) -> int:
        await fa.sleep(seconds)
        if number < 0:
            raise Broken(f"no square of {number}")
        return number * number


@fa.workflow
class Listens:
    """Collects notes until it is stopped, and cleans up if it is cancelled."""

    def __init__(self) -> None:
        self.notes: list[str] = []
        self.stopped = False

    async def run(self) -> list[str]:
        try:
            await fa.wait_condition(lambda: self.stopped)
        except fa.Cancelled:
            with fa.CancelScope(shield=True):
                await fa.variable("cleaned", True)
            raise
        return self.notes

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text)

    @fa.update
    async def add(self, text: str) -> int:
        await fa.sleep(1000 if text == "slow" else 0.01)
        self.notes.append(text)
        return len(self.notes)

    @add.validator
    def _(self, text: str) -> None:
        if not text:
            raise Broken("no text")

    @fa.signal
    def stop(self) -> None:
        self.stopped = True


def own(name: object) -> str:
    return f"{fa.workflow_info().workflow_id}-{name}"


async def ending(awaitable) -> str:
    try:
        return repr(await awaitable)
    except fa.RunError as error:
        return f"{type(error).__name__} {error.workflow_id} {error.__cause__!r}"
    except fa.UpdateFailed as error:
        return f"{error.refused} {type(error.__cause__).__name__}"
    except fa.FlowactorError as error:
        return type(error).__name__


@fa.workflow
class Outcomes:
    async def run(self) -> list[str]:
        killed = await fa.start_child(Listens.run, id=own("killed"))
        stopped = await fa.start_child(Listens.run, id=own("stopped"))
        await killed.terminate()
        await stopped.cancel()
        return [
            await ending(fa.execute_child(Square.run, 3)),
            await ending(fa.execute_child("Square", -1, id=own("bad"))),
            await ending(fa.execute_child(Square.run, 3, 100, id=own("slow"), timeout=0.1)),
            await ending(killed.result()),
            await ending(stopped.result()),
            await ending(fa.execute_child("Nothing")),
            await ending(killed.signal(Listens.stop)),
            await ending(fa.get_handle("nobody").cancel()),
            await ending(fa.get_handle("nobody").result()),
            await ending(fa.get_handle(own("bad")).result()),
        ]


@fa.workflow
class Policies(Listens):
    async def run(self, fails: bool = False) -> list[str]:
        for policy in POLICIES:
            await fa.start_child(Listens.run, id=own(policy), on_parent_close=policy)
        await fa.variable("started", True)
        await super().run()
        if fails:
            raise Broken("the parent")
        return []


@fa.workflow
class Claims:
    """Asks for a child under the id of another run. The second time it ends without waiting."""

    async def run(self, taken: str) -> str:
        told = await ending(fa.execute_child(Listens.run, id=taken))
        await fa.race(
            fa.start_child(Listens.run, id=taken, on_parent_close="terminate"), fa.sleep(0)
        )
        return told


@fa.workflow
class FansOut:
    """Every fiftieth child fails at once."""

    async def run(self, count: int, collect: bool, seconds: float = 0) -> list[int | str]:
        calls = [(-n, 0) if n % 50 == 7 else (n, seconds) for n in range(count)]
        children = [fa.execute_child(Square.run, n, wait, id=own(abs(n))) for n, wait in calls]
        ends = await fa.gather(*children, return_exceptions=collect)
        return [end if isinstance(end, int) else end.workflow_id for end in ends]


@fa.workflow
class Races:
    async def run(self) -> int:
        waits = {2: 100, 3: 0.05, 4: 100}
        self.winner = await fa.race(
            *(fa.execute_child(Square.run, n, s, id=own(n)) for n, s in waits.items())
        )
        await fa.gather(*(ending(fa.get_handle(own(n)).result()) for n in waits))
        return self.winner

    @fa.query
    def won(self) -> int:
        return self.winner


@fa.workflow
class Waits:
    async def run(self) -> None:
        await fa.gather(
            *(
                fa.execute_child(Listens.run, id=own(each), on_parent_close=each)
                for each in POLICIES
            )
        )


@fa.workflow
class Tells:
    """Sends ``rounds`` times ``width`` notes, those of one round at once."""

    async def run(self, target: str, rounds: int, width: int, seconds: float = 0) -> None:
        other = fa.get_handle(target)
        for first in range(0, rounds * width, width):
            await fa.gather(*(other.signal(Listens.note, own(first + n)) for n in range(width)))
            await fa.sleep(seconds)


@fa.workflow
class Watches:
    async def run(self, target: str) -> list[str]:
        turns = await fa.variable("turns", 0)
        while True:
            with fa.move_on_after(0.05):
                return await fa.get_handle(target, workflow=Listens.run).result()
            await turns.set(turns.value + 1)


@fa.workflow
class Asks:
    async def run(self) -> list[str]:
        other = await fa.start_child(Listens.run, id=own("asked"))
        return [
            await ending(other.update(Listens.add, "a", id="once")),
            await ending(other.update(Listens.add, "a", id="once")),
            await ending(other.update("add", "b")),
            await ending(other.update(Listens.add, "")),
            await ending(other.update("nothing")),
            *await fa.gather(ending(other.update(Listens.add, "slow")), ending(other.terminate())),
            await ending(other.update(Listens.add, "late")),
        ]


WORKFLOWS = [
    Asks,
    Square,
    Listens,
    Outcomes,
    Policies,
    Claims,
    FansOut,
    Races,
    Waits,
    Tells,
    Watches,
]
APP = fa.App([*WORKFLOWS, *long_lived.WORKFLOWS, Board, Regret])
