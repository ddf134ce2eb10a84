"""Updates, promises and streams of runs whose history begins anew, and of actors."""

import pytest

import flowactor as fa
from tests.features.calls.reading_streams import read
from tests.features.calls.together import after, together
from tests.features.calls.workflows import Account, count_to_ten, words


@fa.workflow
class Rounds:
    def __init__(self) -> None:
        self.answer = fa.promise(int)

    async def run(self, seen: list[int]) -> list[int]:
        words.send(self.answer.token)
        seen.append(await self.answer)
        if len(seen) < 3:
            fa.continue_as_new(self.run, seen)
        return seen

    @fa.update
    async def linger(self) -> None:
        await fa.sleep_forever()


@fa.actor(idle=1)
class Parrot:
    @fa.update
    async def say(self, word: str) -> int:
        words.send(word)
        return await count_to_ten()


@pytest.fixture
def flowactor_app():
    return fa.App([Rounds, Account, Parrot])


@pytest.mark.long
async def test_a_new_history_has_new_promises_and_the_same_stream(simulated_cluster):
    """A handler of the old history is cancelled, and its caller is told."""
    client = simulated_cluster.client
    run = await client.start(Rounds.run, [])

    async def answer():
        reader = run.stream(words)
        return [await client.resolve(token, reader.offset) async for token in reader]

    error, firsts = await together(run.update(Rounds.linger, timeout=9), after(1, answer()))
    assert isinstance(error, fa.UpdateFailed)
    assert (firsts, await run.result()) == ([True] * 3, [1, 2, 3])


@pytest.mark.long
async def test_an_actor_has_streams(simulated_cluster):
    """A reader waits while the actor is out of memory. Each message has its own heartbeats."""
    parrot = simulated_cluster.client.get_actor(Parrot, "a")
    assert await parrot.update(Parrot.say, "one") == 6
    run = simulated_cluster.client.get_handle("Parrot/a")
    waiting = anext(run.stream(words, after=11))
    assert await together(waiting, after(3, parrot.update(Parrot.say, "two"))) == ["two", 6]
    assert len(await read(run, follow=False)) == 22
