"""Chooses where a step body runs.

- An async function runs in an event loop of its kind, Trio or asyncio. In an embedded node, that is
  the program's own loop if the kind matches, because bodies share events, channels and connections
  with the program. Otherwise the loop has a thread of its own.
- A plain function runs in a worker thread, or with ``process=True`` in a worker process.
- A step whose label is in ``App(executors=)`` runs on that executor.
- In simulations and under mock clocks, all bodies run in the node's event loop (``inline``).

The body travels as a ``Job``, and its outcome comes back as bytes or as a ``Failure``, so users'
objects stay in the body's thread. Threads share only queues, and each event loop flushes its queues
after it has run all its tasks. With 32 concurrent runs, that multiplies the engine's CPU time by
1.06, where a wake-up for each job would multiply it by 1.35.

The path of a request, 18 of 20. Next: ``cluster.attempts.step_reports``.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Executor, Future
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from types import MappingProxyType
from typing import Final

import trio

from flowactor.concurrency.bridge import (
    AsyncioLoop,
    EventLoop,
    PassEnd,
    current_loop,
    has_mock_clock,
)
from flowactor.concurrency.bridge.crossing import Crossing
from flowactor.concurrency.gil import GIL_WATCH
from flowactor.observability.events import Observer
from flowactor.orms.attempts import add_attempt, close_idle_connections, with_own_connections
from flowactor.ports import Clock
from flowactor.steps.attempts.collector import Collector
from flowactor.steps.attempts.stop_evidence import StopEvidence
from flowactor.steps.block_watch import BlockWatch
from flowactor.steps.external import ExternalExecutor
from flowactor.steps.host_loop import host_loop
from flowactor.steps.inline import InlineSteps
from flowactor.steps.jobs import BodyRunner, Job
from flowactor.steps.loop_threads import AsyncioThread, LoopThread, SideAsyncioThread, TrioThread
from flowactor.steps.loops import OneLoop, OwnLoops
from flowactor.steps.outcomes import Body, Outcome, StepExecutor
from flowactor.steps.processes import Recycling, WorkerProcesses
from flowactor.steps.side_loops import has_side_loop, without_async_hooks
from flowactor.steps.signal_reach import Canary
from flowactor.steps.slots import Slots
from flowactor.steps.threads import WorkerThreads
from flowactor.steps.variables import StepVariables
from flowactor.transport.contacts import Contact
from flowactor.workflow import Lifespan, LoopKind, Resources, StepCall, StepInfo


class IsolatedSteps:
    """A ``StepExecutor`` with a runner for each kind of body.

    Args:
        own_loops: event loops in threads of the node, of the kind of ``default_loop``.
        slots: the node's slots.
        watch: told when async bodies begin.
        loops: return the runner for async bodies of Trio and of asyncio.
        default_loop: for bodies that do not say which they need.
        threads: for plain functions.
        processes: for those that ask for one.
        executors: for the bodies with these labels.
        side_loops: like ``loops``, for the async bodies that no other body may hold up.
        collector: receives the outcomes of all runners.
        tasks: watches for signals.
    """

    def __init__(
        self,
        slots: Slots,
        watch: BlockWatch,
        *,
        loops: Mapping[LoopKind, Callable[[], BodyRunner]],
        own_loops: Callable[[], OwnLoops],
        default_loop: LoopKind,
        threads: BodyRunner,
        processes: WorkerProcesses,
        executors: Mapping[str, BodyRunner],
        side_loops: Mapping[LoopKind, Callable[[], BodyRunner]],
        collector: Collector,
        tasks: trio.Nursery,
    ) -> None:
        self.slots = slots
        self._watch: Final = watch
        self._loops: Final = loops
        self._own_loops: Final = own_loops
        self._default_loop: Final[LoopKind] = default_loop
        self._threads: Final = threads
        self._processes: Final = processes
        self._executors: Final = executors
        self._side_loops: Final = side_loops
        self._canary: Final = Canary(collector.is_stopping)
        tasks.start_soon(self._canary.watch, name="canary")
        self._collector: Final = collector

    async def open_resources(
        self, lifespan: Lifespan, resources: Resources, tasks: trio.Nursery
    ) -> None:
        """See ``StepExecutor``."""
        del tasks
        await self._own_loops().open_resources(lifespan, resources)

    async def run(
        self, call: StepCall, info: StepInfo, seconds: float | None, ended: Callable[[], None]
    ) -> Outcome | None:
        """See ``StepExecutor``."""
        job = Job(call, info, seconds, ended, self._evidence())
        return await self._collector.run(job, self._runner_for(job))

    def begin(self, call: StepCall, info: StepInfo, ended: Callable[[], None]) -> Body:
        """See ``StepExecutor``."""
        job = Job(call, info, None, ended, self._evidence())
        return self._collector.begin(job, self._runner_for(job))

    def asks_at_gate(self, call: StepCall) -> bool:
        """See ``StepExecutor``. Only event loops do not."""
        return (call.is_plain or self.is_on_executor(call)) and not has_side_loop(call)

    def is_on_executor(self, call: StepCall) -> bool:
        """True if the body runs on one of the app's executors."""
        # ``on`` is the step's label. A replaced function is a test's fake, which other processes
        # cannot import.
        return call.on in self._executors and not call.is_replaced

    def _evidence(self) -> StopEvidence:
        return StopEvidence(self._canary.has_hit_programs, self._collector.is_stopping)

    def _runner_for(self, job: Job) -> BodyRunner:
        """Choose the job's runner. Also wake the watchdogs, and register the job for the shares of
        database connections.
        """
        call = job.call
        if call.in_process and call.on not in self._executors:
            return self._processes
        # ``stir`` wakes a watchdog thread, which rests while there is no work.
        GIL_WATCH.stir()
        add_attempt(job)
        if has_side_loop(call):
            job.call = with_own_connections(without_async_hooks(call))
            return self._side_loops[call.loop or self._default_loop]()
        self._canary.note_job(job)
        if call.on and self.is_on_executor(call):
            return self._executors[call.on]
        if call.is_plain:
            self._processes.note_thread(call, job.info)
            return self._threads
        self._watch.stir()
        job.call = with_own_connections(call)
        return self._loops[call.loop or self._default_loop]()


@contextmanager
def open_steps(
    tasks: trio.Nursery,
    slots: int | Slots,
    default_loop: LoopKind,
    clock: Clock,
    observer: Observer,
    host: EventLoop | None,
    processes: int | None = None,
    executors: Mapping[str, Callable[[], Executor]] = MappingProxyType({}),
    recycling: Recycling | None = None,
    is_stopping: Callable[[], bool] | None = None,
    share: Callable[[int], int] | None = None,
    contact: Contact | None = None,
) -> Iterator[StepExecutor]:
    """Return the executor of a node in this event loop, until the block is left. Its bodies get the
    caller's context variables, and the resources that the caller has shared.

    Args:
        tasks: runs the executor's own tasks.
        slots: how many bodies run at once.
        default_loop: the kind of event loop for async bodies that do not name one.
        clock: measures how long a body blocks its event loop.
        observer: called if it does.
        host: the event loop of the program that the node is embedded in. It runs the async bodies
            that are written for it. All others get event loops in threads of the node.
        processes: how many worker processes there are at most. None means one for each usable CPU.
        executors: see ``App``.
        recycling: when worker processes are replaced.
        is_stopping: returns whether a drain has begun. By default, the slots know that.
        share: returns how many of the machine's CPUs belong to this node. By default, all do.
        contact: how the worker processes reach the cluster, to enqueue tasks.
    """
    own_slots = slots if isinstance(slots, Slots) else Slots(slots)
    variables = StepVariables()
    if has_mock_clock():
        yield InlineSteps(tasks.start_soon, own_slots.total, default_loop, variables.resources)
        return
    # The queue through which other threads send calls back to the node's event loop.
    back = current_loop().inbox
    watch = BlockWatch(clock, own_slots, back, observer)
    with ExitStack() as closing:
        # The callbacks run in reverse order, so these two follow the closing of all runners.
        closing.callback(close_idle_connections)
        closing.callback(watch.close)

        own_loops = partial(_open_loops, tasks, closing, back, watch, variables)
        node_loops = _on_demand(own_loops, AsyncioThread)
        loops: dict[LoopKind, Callable[[], BodyRunner]] = {**node_loops}
        if host is not None:
            program_loop = host_loop(host, watch, variables)
            fallback = node_loops[host.kind]  # used once the program has closed its event loop
            closing.callback(program_loop.close)
            tasks.start_soon(program_loop.watch_end, name="event loop of the program")
            loops[host.kind] = lambda: fallback() if host.has_ended else program_loop
        shared_loop = partial(_shared_loop, current_loop(), host, node_loops["asyncio"])
        threads = WorkerThreads(back, own_slots, variables, shared_loop)
        closing.callback(threads.close)
        is_stopping = is_stopping or (lambda: own_slots.is_draining)
        pool = WorkerProcesses(
            tasks, processes, recycling or Recycling(), is_stopping, share, contact
        )
        own_slots.on_drain = pool.wake
        own_slots.process_waits = pool.waits
        yield IsolatedSteps(
            own_slots,
            watch,
            loops=loops,
            own_loops=node_loops[default_loop],
            default_loop=default_loop,
            threads=threads,
            processes=pool,
            executors=_open_executors(closing, executors, default_loop, back),
            side_loops=_on_demand(own_loops, SideAsyncioThread),
            collector=Collector(is_stopping, tasks),
            tasks=tasks,
        )


def _on_demand(
    create: Callable[[type[OwnLoops], type[LoopThread]], OwnLoops], of_asyncio: type[AsyncioThread]
) -> dict[LoopKind, Callable[[], OwnLoops]]:
    """For each kind of loop, a function that creates its runner once, when it is first needed."""
    return {
        "trio": cache(partial(create, OwnLoops, TrioThread)),
        "asyncio": cache(partial(create, OneLoop, of_asyncio)),
    }


def _open_executors(
    closing: ExitStack,
    executors: Mapping[str, Callable[[], Executor]],
    loop: LoopKind,
    back: Crossing,
) -> dict[str, BodyRunner]:
    """Return a runner for each of the app's executors. ``closing`` closes them."""
    runners: dict[str, BodyRunner] = {}
    for label, create in executors.items():
        runner = runners[label] = ExternalExecutor(label, create, loop, back)
        closing.callback(runner.close)
    return runners


def _open_loops(
    tasks: trio.Nursery,
    closing: ExitStack,
    back: Crossing,
    watch: BlockWatch,
    variables: StepVariables,
    runner: type[OwnLoops],
    kind: type[LoopThread],
) -> OwnLoops:
    """Create a pool of the class ``runner``, whose threads have the class ``kind``."""
    pass_end = PassEnd()  # flushes the queues to those threads
    loops = runner(kind, pass_end, back, watch, variables)
    trio.lowlevel.add_instrument(pass_end)
    closing.callback(loops.close)
    closing.callback(trio.lowlevel.remove_instrument, pass_end)
    tasks.start_soon(loops.watch, name="step loops")
    return loops


@contextmanager
def _shared_loop(
    node: EventLoop, host: EventLoop | None, own_loops: Callable[[], OwnLoops]
) -> Iterator[asyncio.AbstractEventLoop | None]:
    """In the thread of a plain step: provide the event loop in which asyncio bodies run."""

    def find() -> None:  # in the node's event loop
        try:
            found.set_result(own_loops().current())
        except RuntimeError as error:  # no thread can start, or the node has ended
            found.set_exception(error)

    if isinstance(host, AsyncioLoop) and not host.has_ended:
        yield host.loop
        return
    found: Future[LoopThread] = Future()
    node.inbox.put(find)
    node.inbox.flush()
    thread = found.result()
    assert isinstance(thread, AsyncioThread), "that is the kind of this pool"
    yield thread.wait_for_loop()
