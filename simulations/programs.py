"""An interpreter for generated workflows, which nest the features that keep state.

A program is a tree of *parts*. Each part has a ``kind``, some ``flags`` and a ``body`` of further
parts. Its *path* is the id of the root run and its position, such as ``job.0.1``. Paths are the
workflow ids of children, the keys of actors, and the values of effects, so they are the same
whatever faults occur.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import trio

import flowactor as fa
from flowactor.simulation.world import current_world

Part = dict[str, Any]

ITEMS: Final = 3
"""The iterations of the loop in each step."""
DEPTH_MAX: Final = 3
PATHS: Final = fa.Stream("marks", str)
"""Workflow code sends to it, so each value arrives exactly once."""
PROGRESS: Final = fa.Stream("progress", str)
"""Steps send to it, so each value arrives at least once."""
FILES: Final = fa.Blobs("files")
QUEUES: Final = [fa.Queue(f"level-{depth}", concurrency=1) for depth in range(DEPTH_MAX + 1)]
"""A parent that waits for a child in its own queue would deadlock."""
CALLS: Final = fa.Queue("calls", per_key=1, rate_per_key=fa.Rate(2, per=0.3))
"""The queue of steps."""
QUICKLY: Final = fa.RetryPolicy(initial_interval=0.1, maximum_interval=1)


class RolledBackError(Exception):
    """Makes a saga compensate."""


class AlertingError(Exception):
    """Fails a child, so that the failure handler has an effect."""


# -- steps ------------------------------------------------------------------------------------


async def _record(value: str, suffix: str = "") -> str:
    key = fa.step_info().idempotency_key + suffix
    await current_world().ledger("effects").record(value, key=key, seconds=0.05)
    return value


async def _linger() -> None:
    """Runs until it is cancelled, and then takes a while to end."""
    try:
        await trio.sleep(1000)
    finally:
        with trio.CancelScope(shield=True):
            await trio.sleep(0.4)


async def _work(path: str, flags: list[str], blob: fa.Blob[str] | None) -> list[str]:
    """Each item is an effect. The step returns the items, however its attempts have shared them."""
    if "lingers" in flags:
        await _linger()
    if "at-most-once" in flags:
        await current_world().ledger("beginnings").record(path)
    prefix = path if blob is None else await FILES.get(blob)
    done = (fa.last_heartbeat(list[str]) or []) if "heartbeats" in flags else []
    for number in range(len(done), ITEMS):
        item = f"{prefix} item {number}"
        if "checkpoints" in flags:
            done.append(await fa.compute("item", _record, item))
        else:
            done.append(await _record(item, f"/{number}"))
        if "streams" in flags:
            PROGRESS.send(item)
        if "heartbeats" in flags:
            fa.heartbeat(done)
        if "retries" in flags and "at-most-once" not in flags and fa.step_info().attempt == 1:
            raise ConnectionError("try again")
    return done


def _declared_step(*, on_worker: bool, once: bool) -> Any:
    options: dict[str, Any] = {"name": f"work{'_remotely' * on_worker}{'_once' * once}"}
    options |= {"on": "gpu"} if on_worker else {}
    options |= {"at_most_once": True, "start_to_close": 30} if once else {"retry": QUICKLY}
    return fa.step(**options)(_work)


STEPS: Final = {
    (on_worker, once): _declared_step(on_worker=on_worker, once=once)
    for on_worker in (False, True)
    for once in (False, True)
}


@fa.step
async def note(text: str) -> None:
    await _record(text)


@fa.step
async def excuse(path: str) -> None:
    """An at-most-once step was interrupted, so its effects may be missing."""
    await current_world().ledger("excuses").record(path)


@fa.step
async def store(text: str) -> fa.Blob[str]:
    return await FILES.put(text)


@fa.step(retry=QUICKLY)
async def answer(token: str, text: str) -> None:
    await fa.step_client().resolve(token, text)


@fa.step
async def gate(path: str) -> None:
    """Fails in the first run that calls it, and lets a fork through."""
    ledger = current_world().ledger("gates")
    first = await ledger.record(fa.step_info().run_id, key=path)
    if ledger.values[first - 1] == fa.step_info().run_id:
        raise fa.NonRetryableError("closed")


@fa.step
async def alert(run: fa.FailedRun) -> None:
    """The failure handler. After a restore, another run with the same path may fail."""
    if run.error_type.endswith(AlertingError.__name__):
        await current_world().ledger("effects").record(run.reason, key=run.workflow_id)


@fa.step(retry=QUICKLY)
async def repair(workflow_id: str, failed_run: str) -> None:
    with suppress(fa.AlreadyExists):  # an earlier attempt has done it
        handle = fa.step_client().get_handle(workflow_id)
        if (await handle.describe()).run_id == failed_run:
            failed = fa.step_client().get_handle(workflow_id, run_id=failed_run)
            await failed.fork(despite_parent=True)  # the parent waits for the fork


# -- workflow code ----------------------------------------------------------------------------


async def perform(part: Part, path: str) -> Any:
    """Execute a part in the current run or actor. The result does not depend on faults."""
    match part["kind"]:
        case "step":
            return await _step(part["flags"], path)
        case "children":
            return await fa.execute_child(Job.run, part, path, [], **_options(part, path))
        case "alerts":
            with suppress(fa.WorkflowFailed):
                await fa.execute_child(Job.run, part, path, [], **_options(part, path))
            return f"{path} failed"
        case "forks":
            return await _fork(part, path)
        case "updates":
            return await _update(part, path)
        case "actors":
            actor = fa.get_actor(Keeper, path)
            results = await _all(part, path, partial(actor.update, Keeper.keep))
            return [results, await actor.query(Keeper.count)]
        case "sagas":
            return await _saga(part, path)
        case kind:
            raise AssertionError(f"there is no part of the kind {kind!r}")


def _inner(part: Part, path: str) -> list[tuple[Part, str]]:
    return [(each, f"{path}.{number}") for number, each in enumerate(part["body"])]


async def _all(part: Part, path: str, call: Callable[[Part, str], Awaitable[Any]]) -> list[Any]:
    calls = (call(*each) for each in _inner(part, path))
    if "parallel" in part["flags"]:
        return list(await fa.gather(*calls))
    return [await each for each in calls]


def _options(part: Part, path: str) -> dict[str, Any]:
    options: dict[str, Any] = {"id": path}
    if "queues" in part["flags"]:
        options["queue"] = QUEUES[path.count(".")]
    if "retention" in part["flags"]:
        options["retention"] = fa.Retention(completed=1)
    return options


async def _step(flags: list[str], path: str) -> Any:
    blob = await store(path) if "blobs" in flags else None
    promise = fa.promise(str) if "promises" in flags else None
    work = STEPS["workers" in flags, "at-most-once" in flags]
    if "queued steps" in flags:
        work = work.options(queue=CALLS, key="tenant")
    if "awaited cleanups" in flags:
        work = work.options(on_cancel="wait", cancel_timeout=2)
        with suppress(fa.StepOutcomeUnknown), fa.move_on_after(0.3):
            await work(path, ["lingers"], None)
    try:
        items = await work(path, flags, blob)
    except fa.StepOutcomeUnknown:
        await excuse(path)
        items = [f"{path} item {number}" for number in range(ITEMS)]
    if "streams" in flags:
        PATHS.send(path)
    if promise is not None:
        await answer(promise.token, f"{path} answered")
        items.append(await promise.wait())
    return items


async def _saga(part: Part, path: str) -> list[Any]:
    """The first part is the saga's work, and the others are compensations."""
    results, (work, *compensations) = [], _inner(part, path)

    async def compensate(inner: Part, its_path: str) -> None:
        results.append(await perform(inner, its_path))

    with suppress(RolledBackError):
        async with fa.saga() as saga:
            await saga.step(note, f"{path} booked", undo=lambda _: note(f"{path} unbooked"))
            for each in compensations:
                saga.on_failure(compensate, *each)
            results.append(await perform(*work))
            raise RolledBackError
    return results


async def _fork(part: Part, path: str) -> Any:
    """The child fails after its first part. Its fork must not repeat that part."""
    child = await fa.start_child(Job.run, part, path, [], **_options(part, path))
    with suppress(fa.WorkflowFailed):
        await child.result()
    await repair(path, child.run_id)
    return await fa.get_handle(path, workflow=Job.run).result()


async def _update(part: Part, path: str) -> Any:
    host = await fa.start_child(Host.run, part, 0, **_options(part, path))
    results = await _all(part, path, partial(host.update, Host.serve))
    return [results, await host.result()]


@fa.workflow
class Job:
    """The root, a child, a child that is forked, or a child that fails."""

    async def run(self, part: Part, path: str, done: list[Any]) -> list[Any]:
        path = path or fa.workflow_info().workflow_id
        done = await self._work(part, path, done)
        if part["kind"] == "alerts":
            raise AlertingError(f"{path} alerted")
        return done

    async def _work(self, part: Part, path: str, done: list[Any]) -> list[Any]:
        if "parallel" in part["flags"] and not {"continue-as-new", "forks"} & features_of(part):
            return await _all(part, path, perform)
        for each in _inner(part, path)[len(done) :]:
            done = [*done, await perform(*each)]
            if part["kind"] == "forks" and len(done) == 1:
                await gate(path)
            if "continue-as-new" in part["flags"]:
                fa.continue_as_new(self.run, part, path, done)
        return done


@fa.workflow
class Host:
    """Executes parts in the handler of an update."""

    def __init__(self) -> None:
        self.served = 0

    async def run(self, part: Part, before: int) -> int:
        while before + self.served < len(part["body"]):
            seen = self.served
            await fa.wait_condition(lambda: self.served > seen)  # noqa: B023  # awaited at once
            if "continue-as-new" in part["flags"]:
                await fa.wait_condition(lambda: not fa.workflow_info().open_handlers)
                fa.continue_as_new(self.run, part, before + self.served)
        return before + self.served

    @fa.update(unfinished="wait")
    async def serve(self, part: Part, path: str) -> Any:
        result = await perform(part, path)
        self.served += 1
        return result


@fa.actor
class Keeper:
    """Executes parts in the handler of a message."""

    kept: int = 0

    @fa.update
    async def keep(self, part: Part, path: str) -> Any:
        self.kept += 1
        return await perform(part, path)

    @fa.query
    def count(self) -> int:
        return self.kept


def features_of(part: Part) -> set[str]:
    """What this part uses, without its body."""
    return {part["kind"], *part["flags"]}


def app_of(schedules: Sequence[fa.Schedule] = ()) -> fa.App:
    """The interpreter. The simulator finds the workers' steps only if they are listed."""
    return fa.App(
        [Job, Host, Keeper, *STEPS.values()],
        queues=[*QUEUES, CALLS],
        schedules=schedules,
        on_failure=alert,
    )
