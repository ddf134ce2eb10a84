"""A step that is called without ``await`` fails its run, with its line."""

import contextlib
import functools
import linecache
import re
from collections.abc import Awaitable

import pytest

import flowactor as fa
from flowactor.levels import EVERY_AWAIT_IS_CHECKED, MISUSE_IS_EXPLAINED
from flowactor.machine.commands import FailRun
from flowactor.workflow import summary
from tests.workflow.driver import Driver
from tests.workflow.flows import echo
from tests.workflow.guards import forgetful
from tests.workflow.guards.forgetful import WAYS, ended

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


@pytest.mark.parametrize("how", WAYS)
def test_a_forgotten_await_fails_the_run(how):
    """The error names file and line of the call, and what to write."""
    driver = ended(how)
    assert isinstance(driver.ended, FailRun)
    text = summary(driver.ended.failure)
    found = re.search(r"tests/workflow/guards/forgetful\.py:(\d+) calls step echo", text)
    assert found, text
    line = linecache.getline(forgetful.__file__, int(found[1])).rstrip()
    assert line.endswith("# here")
    assert "await echo(...)" in text


@pytest.mark.parametrize("how", [name for name in WAYS if name != "by_a_signal"])
def test_older_runs_go_on(how):
    """A run that started in the first release keeps its result."""
    assert ended(how, level=2).result() == "went on"


@fa.workflow
class ForgetsInSaga:
    async def run(self) -> None:
        async with fa.saga() as saga:
            saga.step(echo, 1, undo=echo)


@pytest.mark.parametrize(
    ("level", "advice"),
    [(MISUSE_IS_EXPLAINED, "Write: await step"), (EVERY_AWAIT_IS_CHECKED, "Put await before")],
)
def test_the_advice_for_a_method_is_valid_code(level, advice):
    """``await step(...)`` would be a NameError, but older runs must keep their text."""
    with pytest.raises(fa.WorkflowMisuse, match=advice):
        Driver(ForgetsInSaga, level=level).run()


@fa.workflow
class Correct:
    """Keeps coroutines in every way, and awaits them later, or never because of an error."""

    async def run(self) -> list[int]:
        calls: list[Awaitable[int]] = []
        calls.append(echo(1))
        calls.extend(map(echo, [2, 3]))
        calls.extend(echo(number) for number in (4, 5))
        calls += [functools.partial(echo, 6)()]
        later = echo(7)
        await (await self.made_later())
        one = await fa.race(echo(8), fa.sleep_forever())
        with contextlib.suppress(LookupError):
            await fa.gather(echo(9), self.broken())
        _ = (await echo(10)) and echo
        async with fa.open_nursery() as nursery:
            nursery.start_soon(echo, 11)
        if await echo(12):
            await echo(13)
        return [*await fa.gather(*calls), await later, one]

    async def made_later(self) -> Awaitable[int]:
        return echo(0)

    def broken(self) -> Awaitable[int]:
        raise LookupError


def test_coroutines_that_are_kept_are_no_mistake():
    """Nothing that a correct program does with a step is taken for a forgotten ``await``."""
    assert Driver(Correct).run() == [*range(1, 9)]
