"""A workload that puts a marker into every kind of value, for the checker ``secrecy``.

Each value is checked where it arrives, so a value that cannot be decrypted fails the run. The
workload has an app of its own, because it needs workers and a queue.
"""

import logging
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Final, NoReturn

import trio
from attrs import evolve

import flowactor as fa
from flowactor.identity import DEBOUNCE_TYPE, SCHEDULE_TYPE, NodeId
from flowactor.machine.failures import LogLine
from flowactor.simulation.checks.features.secrecy import marker
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Disaster
from flowactor.simulation.scenario import (
    Act,
    Depth,
    Fork,
    Pause,
    Reimport,
    Resume,
    Scenario,
    Start,
    Write,
)
from flowactor.simulation.sealing import Rotation, Sealing
from flowactor.simulation.world import World
from flowactor.steps.reports import AttemptReports
from flowactor.workflow.steps.calls import current_step
from simulations import workflows
from simulations.child_runs import moves_near

PREFIX: Final = "marked/"
PADDING: Final = " and so on" * 110
"""Makes a value long enough to be compressed."""
QUICKLY: Final = fa.RetryPolicy(initial_interval=0.05, maximum_interval=0.5)
receipts: Final = fa.Stream("receipts", str)
scans: Final = fa.Blobs("scans")


def remarked(text: str, kind: str) -> str:
    """A value of another kind, with the padding of ``text``."""
    return marker(kind) + text.partition(";")[2]


def expect(text: object, kind: str) -> str:
    """Return ``text`` if it is an intact value of this kind."""
    if text not in (marker(kind), marker(kind) + PADDING):
        raise fa.NonRetryableError(f"the {kind} has arrived as {text!r:.100}")
    return str(text)


class Leak(Exception):
    """An error with a value in its message."""


def _fail(text: str, kind: str) -> NoReturn:
    """Raise an error that has values in all its parts."""
    if (step := current_step()) and isinstance(step.reporter, AttemptReports):
        # A simulated node does not listen to ``fa.logger``, whose records have real times.
        line = LogLine(0, NodeId(0), "info", step.name, step.attempt, remarked(text, "log line"))
        step.reporter.log(line)
    error = Leak(remarked(text, kind))
    error.detail = remarked(text, "error attribute")  # type: ignore[attr-defined]
    error.add_note(remarked(text, "error note"))
    raise error from KeyError(remarked(text, "error cause"))  # MARKED:traceback;


def _is_news(line: logging.LogRecord) -> bool:
    """These errors are raised on purpose, and would bury the report of a campaign."""
    return not (line.exc_info and isinstance(line.exc_info[1], Leak))


logging.getLogger("flowactor.run").addFilter(_is_news)


# -- steps --------------------------------------------------------------------------------------


@fa.step
async def relabel(text: str, kind: str, new_kind: str) -> str:
    """Runs without a task in the engine."""
    return remarked(expect(text, kind), new_kind)


async def _report(text: str, source: str) -> str:
    """The first attempt reports and fails. A later attempt reads those reports."""
    saved = await fa.compute("saved", remarked, text, f"{source} checkpoint")
    expect(saved, f"{source} checkpoint")
    expect(fa.current_context()["tenant"], "context")
    if (details := fa.last_heartbeat(str)) is not None:
        expect(details, f"{source} heartbeat")
    receipts.send(remarked(text, f"{source} stream value"))
    fa.heartbeat(remarked(text, f"{source} heartbeat"))
    await trio.sleep(0.05)
    if fa.step_info().attempt == 1:
        _fail(text, f"{source} attempt error")
    return remarked(text, f"{source} result")


@fa.step(retry=QUICKLY)
async def report_here(text: str) -> str:
    return await _report(expect(text, "step argument"), "step")


@fa.step(on="safe", retry=QUICKLY)
async def report_remotely(text: str) -> str:
    return await _report(expect(text, "worker argument"), "worker")


@fa.step(retry=fa.FAIL_ON_ERROR)
async def refuse(text: str, kind: str) -> None:
    _fail(text, kind)


@fa.step(retry=fa.RetryPolicy(initial_interval=5), schedule_to_close=0.3)
async def run_out_of_time(text: str) -> None:
    """The state machine makes the last error the cause of a timeout."""
    _fail(text, "error before a timeout")


@fa.step
async def store_scan(text: str) -> fa.Blob[str]:
    return await scans.put(remarked(text, "blob"))


@fa.step(on="safe")
async def read_scan(scan: fa.Blob[str]) -> None:
    expect(await scans.get(scan), "blob")


@fa.workflow
class MarkedSteps:
    """Uses everything that a run records by itself."""

    async def run(self, text: str) -> str:
        expect(text, "start argument")
        with fa.context(tenant=marker("context")):
            here, there = await fa.gather(
                report_here(remarked(text, "step argument")),
                report_remotely(remarked(text, "worker argument")),
            )
        expect(here, "step result")
        expect(there, "worker result")
        argument = remarked(text, "step argument")
        expect(await relabel(argument, "step argument", "direct result"), "direct result")
        expect(await fa.compute("local", remarked, text, "computed value"), "computed value")
        await fa.variable("draft", remarked(text, "run variable"))
        receipts.send(remarked(text, "run stream value"))
        await read_scan(await store_scan(argument))
        with suppress(fa.StepTimedOut):
            await run_out_of_time(argument)
        try:
            async with fa.saga() as saga:
                undo = remarked(text, "compensation argument")
                saga.on_failure(relabel, undo, "compensation argument", "compensation result")
                await refuse(argument, "step error")
        except Leak as error:
            expect(str(error), "step error")
        with suppress(Leak):
            async with fa.saga() as saga:
                saga.on_failure(relabel, argument, "step argument", "step result")
                _fail(text, "saga error")
        return remarked(text, "run result")


# -- messages between runs ----------------------------------------------------------------------


@fa.workflow
class MarkedChild:
    async def run(self, text: str, kind: str) -> str:
        expect(text, kind)
        if kind == "continuation argument":
            _fail(text, "run error")
        if kind == "child argument":
            expect(fa.current_context()["tenant"], "context")
            return remarked(text, "child result")
        if kind == "queued argument":
            next_kind = "continuation argument"
            fa.continue_as_new(self.run, remarked(text, next_kind), next_kind)
        return kind


@fa.workflow
class MarkedDesk:
    """Takes signals and updates from a ``sender``, and ends after the first signal."""

    def __init__(self) -> None:
        self.text = ""

    async def run(self, sender: str) -> None:
        await fa.wait_condition(lambda: bool(self.text))
        expect(self.text, f"{sender} signal")

    @fa.signal
    def tell(self, text: str) -> None:
        self.text = text

    @fa.update
    def ask(self, text: str, sender: str, outcome: str) -> str:
        expect(text, f"{sender} update")
        if outcome == "error":
            _fail(text, "update error")
        return remarked(text, "update result")

    @ask.validator
    def _(self, text: str, sender: str, outcome: str) -> None:
        if outcome == "refusal":
            _fail(text, f"refusal for a {sender}")


@fa.actor(idle=0.3)
@dataclass
class MarkedLocker:
    label: str = ""
    boxes: fa.Map[int, str] = field(default_factory=fa.Map)
    visits: fa.Log[str] = field(default_factory=fa.Log)

    @fa.update
    def store(self, text: str) -> None:
        self.label = remarked(expect(text, "actor message"), "actor attribute")
        self.boxes[1] = remarked(text, "map value")
        self.visits.append(remarked(text, "log value"))
        fa.remind(self.inspect, remarked(text, "reminder argument"), after=0.5)

    @fa.signal
    def inspect(self, text: str) -> None:
        """Fails, so the actor keeps the message."""
        _fail(expect(text, "reminder argument"), "actor error")

    @fa.update
    def contents(self) -> list[str]:
        return [self.label, self.boxes[1], self.visits[0]]


@fa.workflow
class MarkedMessages:
    """Sends values to children, a queue, an actor, a debounce and a schedule."""

    async def run(self, text: str) -> str:
        name = fa.workflow_info().workflow_id
        with fa.context(tenant=marker("context")):
            await fa.gather(self._children(text), self._desk(text), self._actors(text, name))
        return remarked(text, "run result")

    async def _children(self, text: str) -> None:
        kind = "child argument"
        expect(await fa.execute_child(MarkedChild.run, remarked(text, kind), kind), "child result")
        kind = "queued argument"
        try:
            await fa.execute_child(MarkedChild.run, remarked(text, kind), kind, queue="vault")
        except fa.WorkflowFailed as error:
            expect(str(error.__cause__), "run error")

    async def _desk(self, text: str) -> None:
        desk, question = await fa.start_child(MarkedDesk.run, "run"), remarked(text, "run update")
        expect(await desk.update(MarkedDesk.ask, question, "run", "result"), "update result")
        for outcome in ("error", "refusal"):
            with suppress(fa.UpdateFailed, Leak):
                await desk.update(MarkedDesk.ask, question, "run", outcome)
        await desk.signal(MarkedDesk.tell, remarked(text, "run signal"))
        await desk.result()

    async def _actors(self, text: str, name: str) -> None:
        def call(kind: str) -> fa.Call:
            return fa.call(MarkedChild.run, remarked(text, kind), kind)

        locker = fa.get_actor(MarkedLocker, name)
        await locker.update(MarkedLocker.store, remarked(text, "actor message"))
        debounce = fa.get_actor(DEBOUNCE_TYPE, "MarkedChild/marked")
        await debounce.update("call", call("debounced argument").to_bytes(), 0.2, 0.6)
        schedule = fa.get_actor(SCHEDULE_TYPE, "marked")
        plan = fa.Schedule("marked", call("scheduled argument"), every=1, catch_up=2)
        await schedule.update("put", plan, False)
        await fa.sleep(1.2)
        await schedule.update("remove")
        kinds = ("actor attribute", "map value", "log value")
        for value, kind in zip(await locker.update(MarkedLocker.contents), kinds, strict=True):
            expect(value, kind)


# -- requests of clients ------------------------------------------------------------------------


@fa.step(retry=QUICKLY)
async def send_requests(text: str, promise: str, broken_promise: str) -> None:
    """Uses the real client, and so the real request handlers, at both depths. Any attempt may
    repeat the requests of an earlier one.
    """
    client, name = fa.step_client(), f"{fa.step_info().workflow_id}.desk"
    kind = "client start argument"
    await client.start(MarkedChild.run, remarked(text, kind), kind, id=f"{name}.child")
    desk, question = await client.start(MarkedDesk.run, "client", id=name), "client update"
    with suppress(fa.AlreadyClosed):
        for outcome in ("result", "error", "refusal"):
            with suppress(fa.UpdateFailed):
                arguments = (remarked(text, question), "client", outcome)
                expect(await desk.update(MarkedDesk.ask, *arguments, id=outcome), "update result")
        await desk.signal(MarkedDesk.tell, remarked(text, "client signal"))
    await client.resolve(promise, remarked(text, "promise value"))
    await client.reject(broken_promise, Leak(remarked(text, "promise error")))
    variable = client.variable(name, str)
    version = await variable.set(remarked(text, "variable value"))
    await variable.compare_and_set(version, remarked(text, "compared value"))
    held = await variable.get()
    expect(held, "variable value" if "variable" in held else "compared value")


@fa.workflow
class MarkedRequests:
    async def run(self, text: str) -> str:
        promise, broken = fa.promise(str), fa.promise(str)
        await send_requests(remarked(text, "step argument"), promise.token, broken.token)
        expect(await promise, "promise value")
        try:
            await broken
        except Leak as error:
            expect(str(error), "promise error")
        return remarked(text, "run result")


# -- forks and imports --------------------------------------------------------------------------


@fa.step
async def fail_in_origin(text: str, origin: str) -> str:
    saved = await fa.compute("saved", remarked, text, "inherited checkpoint")
    if fa.step_info().run_id == origin:
        raise fa.NonRetryableError(remarked(text, "error before a fork"))
    return remarked(expect(saved, "inherited checkpoint"), "run result")


@fa.workflow
class MarkedRepair:
    """Fails, and only its forks complete."""

    async def run(self, text: str) -> str:
        origin = fa.workflow_info().run_id
        kept = await relabel(text, "start argument", "result kept by a fork")
        return await fail_in_origin(expect(kept, "result kept by a fork"), origin)


@fa.step
async def linger(text: str) -> str:
    await trio.sleep(0.5)
    return remarked(text, "result during a pause")


@fa.workflow
class MarkedPause:
    """Is paused while its step runs, so the result is recorded without an activation."""

    async def run(self, text: str) -> None:
        expect(await linger(text), "result during a pause")


# -- the workload -------------------------------------------------------------------------------

_STARTED: Final = (MarkedSteps, MarkedMessages, MarkedRequests, MarkedRepair)
vault: Final = fa.App(
    [
        *(known.cls for known in workflows.app.definitions),
        *(*_STARTED, MarkedChild, MarkedDesk, MarkedLocker, MarkedPause),
    ],
    name="vault",
    queues=[fa.Queue("vault", concurrency=1)],
)


_DECLARED: Final = fa.call(MarkedChild.run, marker("declared argument"), "declared argument")
scheduled_vault: Final = fa.App(
    [known.cls for known in vault.definitions],
    name="scheduled_vault",
    queues=vault.queues,
    schedules=[fa.Schedule("declared", _DECLARED, every=1)],
)
"""Other workloads use ``vault``, because they would not expect the runs of this schedule."""


def check_secrecy(world: World) -> None:
    """Every run has received its values intact, and none is left waiting."""
    for name in world.unfinished:
        if name.startswith(PREFIX):
            raise CheckFailed("results", f"{name} never ends")
    for name, outcome in world.results.items():
        shown = repr(outcome)
        is_right = marker("run result") in shown or marker("error before a fork") in shown
        is_started = name.startswith(PREFIX) and "." not in name
        if "has arrived as" in shown or (is_started and not is_right):
            raise CheckFailed("results", f"{name} ended with {shown:.300}")


def secrecy_acts(begin: float, end: float, *, is_long: bool) -> list[Act]:
    """The requests of this workload. Only node depth performs the import."""
    text = marker("start argument") + PADDING * is_long
    repair = f"{PREFIX}MarkedRepair"
    # An integer of this size is stored as its bytes. Client 2 uses a node's fast path for writes.
    number = int.from_bytes(marker("directly written value").encode())
    return [
        *(Start(begin, cls.__name__, PREFIX + cls.__name__, (text,)) for cls in _STARTED),
        Start(begin, "MarkedPause", "paused", (text,)),
        Pause(round(begin + 0.3, 3), "paused"),
        Resume(round(begin + 1, 3), "paused"),
        Write(begin, "marked", 0, client=2),  # opens the session that the fast path needs
        Write(end, "marked", number, client=2),
        Reimport(round((begin + end) / 2, 3), repair, client=3),
        Fork(end, repair, client=3),
    ]


def only_secrecy(
    sealing: Sealing, *, nodes: int = 1, seed: int = 0, backups: bool = False
) -> Scenario:
    """This workload alone and without faults, so that every kind of value is certain to occur."""
    return Scenario(
        app=scheduled_vault,
        nodes=nodes,
        seed=seed,
        acts=tuple(secrecy_acts(1.0, 3.0, is_long=sealing.compress)),
        faults=(Disaster(3.5),) if backups else (),
        seconds=3.6,
        sealing=sealing,
        invariants=(check_secrecy,),
        sockets=False,
    )


def with_sealing(scenario: Scenario) -> Scenario:
    """Draw encryption, compression and up to three rotations, half of which reach one node late."""
    rng = Random(f"sealing {scenario.seed}")
    if rng.random() < 0.15:
        return evolve(scenario, sealing=Sealing(encrypt=False, compress=True), old=())
    rotations = []
    for _ in range(rng.randint(0, 3)):
        rotation = Rotation(round(rng.uniform(0, scenario.seconds * 0.7), 3))
        if rng.random() < 0.5:
            until = round(rotation.at + rng.choice((0.3, 2, 6)), 3)
            rotation = evolve(rotation, late=rng.randint(1, scenario.nodes), until=until)
        rotations.append(rotation)
    rotations.sort(key=lambda rotation: rotation.at)
    sealing = Sealing(compress=rng.random() < 0.5, rotations=tuple(rotations))
    return evolve(scenario, sealing=sealing, old=())


def with_secrecy(scenario: Scenario, depth: Depth) -> Scenario:
    """Add this workload. At node depth, groups split and slots move meanwhile."""
    rng = Random(f"marked {scenario.seed}")
    begin = round(rng.uniform(0, scenario.seconds / 3), 3)
    end = round(min(begin + 3, scenario.seconds), 3)
    acts = secrecy_acts(begin, end, is_long=rng.random() < 0.5)
    moves = moves_near(rng, acts, scenario.seconds) if depth is Depth.NODE else []
    return evolve(
        scenario,
        app=vault,
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_secrecy),
        changes=(*scenario.changes, *moves),
        old=(),
    )
