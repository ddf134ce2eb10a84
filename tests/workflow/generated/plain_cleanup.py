"""Interrupts generated programs at every ``await``, and compares their effects with asyncio's.

    python -m tests.workflow.generated.plain_cleanup FIRST_SEED COUNT

A program uses ``lib`` for its steps, deadlines and branches. It runs under asyncio in virtual time,
and as a workflow. An interruption is a cancellation, the deadline of a block around the program, or
the timeout of a run on a node. The same steps must begin and end at the same times.

``DIFFERENCES`` lists where flowactor differs on purpose. The asyncio side notices the first three,
and the effects are then compared up to that moment. The programs are too short for the last.
``test_generated_programs.py`` has an example of each.
"""

import asyncio
import itertools
import logging
import math
import random
import re
import selectors
import sys
import tempfile
import textwrap
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from types import ModuleType

import trio
from attrs import define, field
from trio.testing import MockClock

import flowactor as fa
from flowactor.identity import describe_key
from flowactor.limits import NANOSECONDS
from tests.cluster.harness import cluster
from tests.workflow.driver import START_NS, Driver
from tests.workflow.generated.plain_python import load

DIFFERENCES = {
    "recovered": "Code that recovers from a cancellation stays cancelled. Otherwise one `except`"
    " block could charge an order that the customer has cancelled.",
    "interrupted twice": "A second cancellation or deadline does not interrupt cleanup, which would"
    " leave half of it undone.",
    "waits": "A wait in cleanup is cancelled, or a poller's pause would delay every cancellation.",
    "time limit": "Cleanup is cancelled after 60 seconds, because steps are retried forever.",
}

GRAMMAR = {
    "BLOCK": ["<STATEMENT>", "<STATEMENT>\n<STATEMENT>"],
    "STATEMENT": [
        *["<LEAF>"] * 3,
        *["try:\n    <BLOCK>\nfinally:\n    <CLEANUP>"] * 4,
        "try:\n    <BLOCK>\nexcept asyncio.CancelledError:\n    <CLEANUP>\n    raise",
        "try:\n    <BLOCK>\nexcept BaseException:\n    <CLEANUP>\n    raise",
        (
            "with lib.recovering():\n    try:\n        <BLOCK>\n"
            "    except* (Declined, lib.TooSlow):\n        <BLOCK>"
        ),
        (
            "with lib.recovering():\n    try:\n        <LEAF>\n"
            "    except asyncio.CancelledError:\n        pass\n"
            "    finally:\n        await lib.do(<STEP>)"
        ),
        "async with holding(lib, <STEP>):\n    <BLOCK>",
        (
            "async with contextlib.AsyncExitStack() as stack:\n"
            "    stack.push_async_callback(lib.do, <STEP>)\n    <BLOCK>"
        ),
        "async with lib.move_on_after(<SECONDS>):\n    <BLOCK>",
        "async with lib.fail_after(<SECONDS>):\n    <BLOCK>",
        "async def helper():\n    <BLOCK>\nawait helper()",
        "async def branch():\n    <BLOCK>\nawait lib.gather(branch(), lib.do(<STEP>))",
        "async def branch():\n    <BLOCK>\nawait lib.gather(lib.do(<FAILING>), branch())",
    ],
    "LEAF": [*["await lib.do(<STEP>)"] * 5, "await lib.do(<FAILING>)", "<WAIT>"],
    "WAIT": ["await lib.sleep(<SECONDS>)"],
    "CLEANUP": ["<BLOCK>"],
}

PROGRAM = """
import asyncio, contextlib
from tests.workflow.generated.plain_cleanup import Declined

@contextlib.asynccontextmanager
async def holding(lib, *step):
    try:
        yield
    finally:
        await lib.do(*step)

async def program(lib):
{body}
"""


class Declined(fa.NonRetryableError):
    pass


def body_of(seed: int) -> str:
    rng, numbers = random.Random(seed), itertools.count()

    def expanded(text: str, depth: int, *, in_cleanup: bool) -> str:
        def replace(found: re.Match[str]) -> str:
            indent, symbol = found.groups()
            if symbol in ("STEP", "FAILING"):
                name = f"{symbol.lower()} {next(numbers)}"
                return f"{indent or ''}{name!r}, {rng.uniform(1, 2):.5f}"
            if symbol == "SECONDS":
                return f"{indent or ''}{rng.uniform(0.5, 3):.5f}"
            if (symbol == "STATEMENT" and depth >= 7) or (symbol == "WAIT" and in_cleanup):
                symbol = "LEAF"
            inner = in_cleanup or symbol == "CLEANUP"
            chosen = expanded(rng.choice(GRAMMAR[symbol]), depth + 1, in_cleanup=inner)
            return textwrap.indent(chosen, indent or "")

        return re.sub("(?m)(^ +)?<([A-Z]+)>", replace, text)

    return expanded("try:\n    <BLOCK>\nfinally:\n    <CLEANUP>", 1, in_cleanup=False)


# -- under asyncio --------------------------------------------------------------------------------


class _SkippingSelector(selectors.SelectSelector):
    now = 0.0

    def select(self, timeout=None):
        assert timeout is not None, "the program waits forever"
        self.now += timeout
        return []


@define(eq=False)
class _Scope:
    """A block that can be cancelled, with the times at which it was entered and cancelled."""

    entered: float
    around: tuple["_Scope", ...]
    cancelled: float = math.inf


_SCOPES: ContextVar[tuple[_Scope, ...]] = ContextVar("scopes", default=())


@define
class Plain:
    """``lib`` for asyncio. ``differs`` has the first time of each difference that has occurred."""

    TooSlow = TimeoutError

    effects: list[tuple[float, str]] = field(factory=list)
    awaits: list[float] = field(factory=list)
    differs: dict[str, float] = field(factory=dict)
    _open: list[_Scope] = field(factory=list)
    _selector: _SkippingSelector = field(factory=_SkippingSelector)

    def run(self, program, seconds: float | None = None) -> "Plain":
        """Run the program, and interrupt it after ``seconds``."""

        async def main() -> None:
            with suppress(Declined, TimeoutError, ExceptionGroup):
                async with self.fail_after(seconds):
                    await program(self)

        loop = asyncio.SelectorEventLoop(self._selector)
        loop.time = lambda: self.now
        try:
            loop.run_until_complete(main())
        finally:
            loop.close()
        return self

    @property
    def now(self) -> float:
        return self._selector.now

    async def do(self, name: str, seconds: float) -> None:
        self.effects.append((self.now, f"{name} begins"))
        self.awaits.append(self.now)
        await asyncio.sleep(seconds)
        self.effects.append((self.now, f"{name} ends"))
        if name.startswith("failing"):
            raise Declined(name)

    async def sleep(self, seconds: float) -> None:
        if any(scope.cancelled <= self.now for scope in _SCOPES.get()):
            self.differs.setdefault("waits", self.now)
        self.awaits.append(self.now)
        await asyncio.sleep(seconds)

    @asynccontextmanager
    async def fail_after(self, seconds: float | None):
        with self._scope() as scope:
            timer = seconds and asyncio.get_running_loop().call_later(seconds, self._cancel, scope)
            try:
                async with asyncio.timeout(seconds):
                    yield
            finally:
                if timer:
                    timer.cancel()

    @asynccontextmanager
    async def move_on_after(self, seconds: float):
        is_from_inside = False
        with self.recovering():
            try:
                async with self.fail_after(seconds):
                    try:
                        yield
                    except TimeoutError:
                        is_from_inside = True
                        raise
            except TimeoutError:
                if is_from_inside:
                    raise

    async def gather(self, *calls) -> None:
        async def branch(call) -> None:
            try:
                await call
            except Exception:
                self._cancel(scope)
                raise

        async def together() -> None:
            async with asyncio.TaskGroup() as group:
                for call in calls:
                    group.create_task(branch(call))

        # In Python 3.11, a group that fails leaves its task marked as cancelled.
        with self._scope() as scope:
            await asyncio.create_task(together())

    @contextmanager
    def recovering(self):
        entered = self.now
        yield
        if any(entered < scope.cancelled <= self.now for scope in _SCOPES.get()):
            self.differs.setdefault("recovered", self.now)

    @contextmanager
    def _scope(self):
        scope = _Scope(self.now, _SCOPES.get())
        token = _SCOPES.set((*scope.around, scope))
        self._open.append(scope)
        try:
            yield scope
        finally:
            self._open.remove(scope)
            _SCOPES.reset(token)

    def _cancel(self, scope: _Scope) -> None:
        for other in self._open:
            is_related = other in scope.around or scope in other.around
            if is_related and scope.entered < other.cancelled < self.now:
                self.differs.setdefault("interrupted twice", self.now)
        scope.cancelled = min(scope.cancelled, self.now)


# -- as a workflow --------------------------------------------------------------------------------

PROGRAMS = {}
EFFECTS_ON_NODE: dict[str, list[tuple[float, str]]] = {}


@fa.step
async def do(name: str, seconds: float) -> None:
    """Only nodes execute this body. ``driven`` does the same in its own virtual time."""
    effects = EFFECTS_ON_NODE.setdefault(fa.step_info().workflow_id, [])
    effects.append((trio.current_time(), f"{name} begins"))
    await trio.sleep(seconds)
    effects.append((trio.current_time(), f"{name} ends"))
    if name.startswith("failing"):
        raise Declined(name)


class Durable:
    """``lib`` for workflows."""

    TooSlow = fa.TooSlowError
    do = do
    sleep = fa.sleep
    gather = fa.gather
    recovering = suppress

    @staticmethod
    @asynccontextmanager
    async def fail_after(seconds: float):
        with fa.fail_after(seconds):
            yield

    @staticmethod
    @asynccontextmanager
    async def move_on_after(seconds: float):
        with fa.move_on_after(seconds):
            yield


@fa.workflow
async def generated(name: str, deadline: float = math.inf) -> None:
    with fa.fail_after(deadline):
        await PROGRAMS[name](Durable)


def driven(name: str, *, deadline: float = math.inf, cancel: float = math.inf):
    """Return the effects of a run. Its history is replayed at the end."""
    driver, effects, running = Driver(generated, name, deadline, replays=False), [], {}
    while driver.ended is None:
        if waits := [key for key in driver.steps if key[1] != "do"]:
            driver.execute(waits[0])
            continue
        for key in [key for key in driver.steps if key not in running]:
            (step, seconds), _ = do.signature.decode(driver.steps[key].arguments)
            running[key] = (driver.seconds + seconds, step)
            effects.append((driver.seconds, f"{step} begins"))
        ends = [(*running[key], key) for key in driver.steps]
        timers = [((due - START_NS) / NANOSECONDS, "timer", None) for due in driver.timers.values()]
        at, what, key = min([*ends, *timers, (cancel, "cancel", None)])
        driver.now_ns = max(driver.now_ns, START_NS + round(at * NANOSECONDS))
        if what == "cancel":
            cancel = math.inf
            driver.cancel()
        elif what == "timer":
            driver.fire()
        else:
            effects.append((at, f"{what} ends"))
            if what.startswith("failing"):
                driver.fail_step(describe_key(key), Declined(what))
            else:
                driver.finish_step(describe_key(key), None)
    driver.replay().close()
    return effects


async def timed_out(folder: Path, starts: list[tuple[str, float]]):
    """Run programs with these timeouts on a node, and return the status and effects of each."""
    EFFECTS_ON_NODE.clear()
    async with cluster(folder, fa.App([generated]), 1, seconds=3600) as c:
        ends = []
        for name, timeout in starts:
            run = await c.client(1).start(generated, name, timeout=timeout)
            began = trio.current_time()
            status = (await run.wait()).status.value
            ends.append((status, [(at - began, x) for at, x in EFFECTS_ON_NODE.get(run.id, [])]))
    return ends


# -- the comparison -------------------------------------------------------------------------------


@contextmanager
def loaded(body: str, folder: Path, name: str):
    module = ModuleType(name)
    load(module, folder / f"{name}.py", PROGRAM.format(body=textwrap.indent(body, "    ")))
    PROGRAMS[name] = module.program
    try:
        yield module.program
    except Exception as error:
        error.add_note(f"{name}:\n{body}")
        raise
    finally:
        del PROGRAMS[name]


def compare(expected: Plain, effects: list[tuple[float, str]], what: str) -> None:
    until = min(expected.differs.values(), default=math.inf) - 1e-4
    wanted, got = (
        {name: at for at, name in each if at < until} for each in (expected.effects, effects)
    )
    assert got.keys() == wanted.keys(), (what, got, wanted)
    assert all(abs(got[name] - at) < 1e-4 for name, at in wanted.items()), (what, got, wanted)


def check(seed: int, folder: Path, clock: MockClock | None) -> tuple[int, int]:
    """Return the number of interruptions, and how many of them were compared to the end.

    With a ``clock``, a node also runs the program with timeouts in that virtual time.
    """
    name = f"plain_cleanup_{seed}"
    with loaded(body_of(seed), folder, name) as program:
        whole = Plain().run(program)
        compare(whole, driven(name), "no interruption")
        times = sorted({round(at + 0.001234, 6) for at in whole.awaits})
        expected = {at: Plain().run(program, at) for at in times if at < whole.now}
        for at, plain in expected.items():
            compare(plain, driven(name, cancel=at), f"cancelled at {at}")
            compare(plain, driven(name, deadline=at), f"deadline at {at}")
        if clock is not None:
            ends = trio.run(timed_out, folder / name, [(name, at) for at in expected], clock=clock)
            for (at, plain), (status, effects) in zip(expected.items(), ends, strict=True):
                compare(plain, effects, f"timeout at {at}")
                assert status == "timed_out" or plain.differs, (at, status)
    return len(expected), sum(not plain.differs for plain in expected.values())


if __name__ == "__main__":
    from tests.workflow.generated import plain_cleanup  # the programs import this module by name

    logging.disable(logging.ERROR)
    first, count = map(int, sys.argv[1:])
    with tempfile.TemporaryDirectory() as directory:
        counts = []
        for each in range(first, first + count):
            node_clock = MockClock(autojump_threshold=0) if each % 10 == 0 else None
            counts.append(plain_cleanup.check(each, Path(directory), node_clock))
    total, whole = map(sum, zip(*counts, strict=True))
    sys.stdout.write(f"{total} interruptions agree with asyncio, {whole} of them to the end\n")
