"""Work for a cluster that is upgraded: workflows, and a client that never stops asking.

Both versions of flowactor run this file, so it uses only what the first release has.
"""

import itertools
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

import trio

import flowactor as fa
from tests.processes.outside import Outside, moment

T = TypeVar("T")

RETRY = fa.RetryPolicy(initial_interval=0.02, maximum_attempts=20)
PAUSE_SECONDS = 0.01
"""Between two requests of one task: the nodes share the cores with their clients."""
LONG_SECONDS = 3600
COUNTER = "errands"
BUSY = (fa.Unavailable, fa.DeadlineExceeded, fa.Overloaded)
"""What a client has to live with while nodes end. Anything else ends it."""


@fa.step(retry=RETRY)
async def fetch(name: str) -> str:
    """Fails at the first attempt."""
    Outside.of_this_process().bump()
    await trio.lowlevel.checkpoint()
    if fa.step_info().attempt == 1:
        raise ConnectionResetError(name)
    return name


@fa.workflow(name="Errand", version=1)
class Errand:
    """Ends while it is still being talked to."""

    def __init__(self) -> None:
        self.words: list[str] = []

    async def run(self, name: str) -> list[str]:
        status = await fa.variable("status", "new")
        await fetch(name)
        await fa.sleep(0.02)
        await status.set("fetched")
        await fa.wait_condition(lambda: bool(self.words))
        return self.words

    @fa.signal
    def say(self, word: str) -> None:
        self.words.append(word)


@fa.workflow(name="Waiting", version=1)
class Waiting:
    """Ends only when it is told to; cancelled, it tidies up."""

    async def run(self, name: str) -> None:
        try:
            await fa.sleep(LONG_SECONDS)
        except fa.Cancelled:
            with fa.CancelScope(shield=True):
                await fetch(name)
            raise


APP = fa.App([Errand, Waiting])


class Load:
    """One client's requests, over and over. What the cluster acknowledged is noted as a fact:

    ``started ID``, ``told ID WORD``, ``cancelled ID``, ``terminated ID``, ``added``; and ``maybe``
    for an addition of unknown outcome.

    Args:
        name: begins the ids of this client's runs.
        note: takes a fact.
    """

    def __init__(self, client: fa.Client, name: str, note: Callable[[str], None]) -> None:
        self._client = client
        self._name = name
        self._note = note
        self._numbers = itertools.count()
        self.is_over = False
        """Set it, and ``repeat`` returns when what is under way has ended."""

    async def repeat(self) -> None:
        while not self.is_over:
            run_id = f"{self._name}-{next(self._numbers)}"
            await self._errand(run_id)
            await self._add()
            await self._ended_early(f"{run_id}-cancelled", "cancelled")
            await self._ended_early(f"{run_id}-terminated", "terminated")

    async def _errand(self, run_id: str) -> None:
        run = await insist(lambda: self._client.start(Errand.run, run_id, id=run_id))
        self._note(f"started {run_id}")
        async with trio.open_nursery() as nursery:
            for speaker in "ab":
                nursery.start_soon(self._talk, run, speaker)

    async def _talk(self, run: fa.WorkflowHandle[list[str]], speaker: str) -> None:
        """Tell the run one word after another, until it has ended."""
        for number in itertools.count():
            word = f"{speaker}{number}"
            try:
                await run.signal(Errand.say, word)
            except fa.AlreadyClosed:
                return
            except BUSY:  # nobody knows whether it was told
                continue
            self._note(f"told {run.id} {word}")
            await moment(PAUSE_SECONDS)

    async def _add(self) -> None:
        counter = self._client.variable(COUNTER, int)
        try:
            await counter.update(lambda count: (count or 0) + 1)
        except BUSY as error:
            if error.outcome_unknown:
                self._note("maybe")
        else:
            self._note("added")

    async def _ended_early(self, run_id: str, how: str) -> None:
        run = await insist(lambda: self._client.start(Waiting.run, run_id, id=run_id))
        self._note(f"started {run_id}")
        with suppress(fa.AlreadyClosed):  # it was asked before, and the answer was lost
            await insist(run.cancel if how == "cancelled" else run.terminate)
        self._note(f"{how} {run_id}")
        await insist(run.wait)


async def insist(ask: Callable[[], Awaitable[T]]) -> T:
    """Ask until there is an answer. Only for what happens once however often it is asked for."""
    while True:
        try:
            return await ask()
        except BUSY:
            await moment(PAUSE_SECONDS)
