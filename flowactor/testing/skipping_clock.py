"""``skipping_time``: real nodes and real steps, with a clock that a test can move forward.

It installs a *redirection* (``node.redirection``). Each node consults it when it starts, so a node
at module level is redirected too. Log time never goes back, so the node gets a temporary directory.

Clients and workers consult ``client/connection/redirection.py``, and get a transport that only
dials that node. A blocking client reconnects when a block begins or ends. An async client that was
connected before the block refuses requests during it.

A skip runs in the node's event loop. It waits until the node is idle, advances the wall clock and
the log clock of every group to the next timer, and repeats. The monotonic clock is left alone,
because ticks and leases depend on it. Client sessions expire during a long skip, and clients then
open new ones as usual.

An ``Assembly`` holds the parts of a running node, and its ``LoopPortal`` runs calls in the node's
event loop.
"""

import logging
import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from copy import copy
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import sniffio
import trio
from attrs import evolve

from flowactor._support.conversions import to_seconds
from flowactor.client import Call
from flowactor.client.connection.redirection import CLIENT_REDIRECTION
from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.group_runtime import GroupRuntime
from flowactor.cluster.system_clock import SystemClock
from flowactor.concurrency.bridge import LoopPortal
from flowactor.errors import (
    CallerError,
    ConfigurationError,
    DeadlineExceeded,
    InvalidInput,
    Refused,
    Unavailable,
    WorkflowMisuse,
)
from flowactor.identity import BACKUP_TYPE
from flowactor.limits import NANOSECONDS
from flowactor.machine.state import StepState
from flowactor.node import Node
from flowactor.node.assembly import Assembly
from flowactor.node.redirection import REDIRECTIONS
from flowactor.node_config import NodeConfig, is_seconds
from flowactor.observability.events import LogTimeLeapt
from flowactor.testing.idleness import is_busy
from flowactor.transport.websocket import WebSocketConnection, WebSocketTransport
from flowactor.workflow import App
from flowactor.workflow.names import ALL_LABELS
from flowactor.workflow.starting.declared import declarations_of

BUSY_SECONDS: Final = 30.0
"""How long a skip waits for running steps at each timer, by default."""
POLL_SECONDS: Final = 0.002
"""How often a skip checks whether the node is idle."""
IDLE_POLLS: Final = 3
"""The node is idle after this many checks without any change."""
SKIP_YEARS_MAX: Final = 100
"""The most that one test can skip. Log time is stored in 64 bits, which end in the year 2262."""
STEPS_NAMED_MAX: Final = 5
"""How many running steps an error names."""

_FREE_PORT: Final = "127.0.0.1:0"
_SKIP_NS_MAX: Final = SKIP_YEARS_MAX * 366 * 86_400 * NANOSECONDS


class _AheadClock(SystemClock):
    """Only the wall clock is ahead. Ticks, leases and the timeouts of requests keep real time."""

    ahead_ns = 0

    def now_ns(self) -> int:
        return super().now_ns() + self.ahead_ns


class _TestNodes:
    """The ``Redirection`` of one block of ``skipping_time``.

    Attributes:
        polls: the calls of the app's polling schedules, which each skip starts once instead.
        has_started: a node has run in this block, although it may have stopped since.
    """

    def __init__(self, folder: Path, ending: ExitStack) -> None:
        self.clock: Final = _AheadClock()
        self.running: Final[list[Node]] = []
        self.polls: list[Call] = []
        self.has_started = False
        self._folder: Final = folder
        self._ending: Final = ending
        # The temporary directory for each real one, so that a restarted node finds its data.
        self._directories: Final[dict[Path, Path]] = {}

    def settings(self, app: App, config: NodeConfig) -> tuple[App, NodeConfig]:
        """Return the app and the configuration for an isolated node with a temporary directory.

        Log time never goes back, so a skip would spoil the real data directory permanently.
        """
        unused = self._folder / str(len(self._directories) + 1)
        self.polls = [schedule.call for schedule in app.schedules if schedule.is_polling]
        return _for_tests(app), evolve(
            config,
            data=self._directories.setdefault(config.data.resolve(), unused),
            listen=_FREE_PORT,
            web=config.web and _FREE_PORT,
            metrics=config.metrics and _FREE_PORT,
            bootstrap=True,
            peers=(),
            join=(),
            advertise=None,
            drain=config.drain or 0,  # a test waits for running steps only if it asks to
            leave=False,
            tls=None,
            tls_optional=False,
            tokens=None,
            keys=None,
            audit=None,
            labels=(ALL_LABELS,),
        )

    @contextmanager
    def serving(self, node: Node) -> Iterator[None]:
        """Surround the life of a node, and refuse a second node with another directory."""
        if any(other.config.data != node.config.data for other in self.running):
            raise ConfigurationError(
                "skipping_time() supports one node at a time, and another one is running: stop it"
                " first, or test a cluster with the fixture simulated_cluster"
            )
        self.running.append(node)
        self.has_started = True
        try:
            yield
        finally:
            self.running.remove(node)

    def at_end(self, callback: Callable[[], None]) -> None:
        self._ending.callback(callback)

    def holder(self) -> tuple[LoopPortal, Assembly] | None:
        """The parts of the running node, or None if no node is running."""
        for node in list(self.running):
            assembly = node._assembly  # noqa: SLF001  # this module is the node's other half
            if assembly.is_running and assembly.portal is not None:
                return assembly.portal, assembly
        return None


class _ToTestNode(WebSocketTransport):
    """Connects to the node of the test, whatever address a client or worker asks for."""

    def __init__(self, nodes: _TestNodes) -> None:
        super().__init__()
        self._nodes: Final = nodes

    async def dial(self, address: str) -> WebSocketConnection:
        if (found := self._nodes.holder()) is not None:
            _, node = found
            # This node has all labels, but a connected worker must still get its steps, because
            # they may need the resources of that worker's lifespan.
            node.workers.prefers_workers = True
            return await super().dial(node.address)
        error = Unavailable if self._nodes.has_started else Refused
        raise error(
            f"{address} is replaced by the test's own node during skipping_time(), but no node is"
            " running: start one first, for example with `with fa.sync.Node(app, config):`"
        )


def _for_tests(app: App) -> App:
    """Return the app without its backup schedule and its polling schedules.

    Scheduled backups would add the test's data to the real backups, and prune those. A polling
    schedule would interrupt a skip every few seconds.
    """
    kept = [each for each in app.schedules if each.call.name != BACKUP_TYPE and not each.is_polling]
    if len(kept) == len(app.schedules):
        return app
    app = copy(app)
    app.schedules = tuple(kept)
    app.declarations = tuple(declarations_of(app.queues, app.schedules, app.release))
    return app


class SkippingClock:
    """The clock of the node in a block of ``skipping_time``. It also advances in real time."""

    def __init__(self, nodes: _TestNodes, busy_seconds: float | timedelta) -> None:
        self._nodes: Final = nodes
        self._busy_seconds: Final = to_seconds(busy_seconds)

    @property
    def now(self) -> datetime:
        """The time that workflows see, in UTC. ``datetime.now()`` is not affected by skips."""
        return datetime.fromtimestamp(self._nodes.clock.now_ns() / NANOSECONDS, UTC)

    async def skip(
        self,
        seconds: float | timedelta = 0.0,
        *,
        minutes: float = 0.0,
        hours: float = 0.0,
        days: float = 0.0,
    ) -> None:
        """Move the clock forward, from each timer, retry or schedule to the next. At each of them,
        and at the end, wait until no step is running and all runs are waiting. Without arguments,
        it only waits. If the node has stopped, the time passes as if the app were down.

        A polling schedule, such as the relay of an outbox, runs once at the start of each skip.

        Raises:
            DeadlineExceeded: a step did not end within ``busy_seconds``. The message names it.
            CallerError: no node has been started in the block.
            InvalidInput: the duration is negative or not a number.
        """
        span_ns = self._span_ns(seconds, minutes, hours, days)
        if (found := self._holder()) is None:
            self._nodes.clock.ahead_ns += span_ns
        else:
            portal, node = found
            await portal.call(self._skip, node, span_ns)

    def skip_blocking(
        self,
        seconds: float | timedelta = 0.0,
        *,
        minutes: float = 0.0,
        hours: float = 0.0,
        days: float = 0.0,
    ) -> None:
        """``skip`` for a test that is not async, such as one that uses FastAPI's ``TestClient``.

        Raises:
            WorkflowMisuse: the caller is async, so it would block the steps in its event loop.
        """
        try:
            library = sniffio.current_async_library()
        except sniffio.AsyncLibraryNotFoundError:
            pass
        else:
            raise WorkflowMisuse(
                f"skip_blocking() would block the {library} event loop: write await clock.skip(...)"
            )
        span_ns = self._span_ns(seconds, minutes, hours, days)
        if (found := self._holder()) is None:
            self._nodes.clock.ahead_ns += span_ns
        else:
            portal, node = found
            portal.call_blocking(self._skip, node, span_ns)

    def _span_ns(
        self, seconds: float | timedelta, minutes: float, hours: float, days: float
    ) -> int:
        seconds = to_seconds(seconds)
        given = {"seconds": seconds, "minutes": minutes, "hours": hours, "days": days}
        for name, value in given.items():
            if not is_seconds(value):
                raise InvalidInput(
                    f"skip: {name} is {value!r}, but it must be a non-negative number"
                )
        span_ns = (seconds + 60 * (minutes + 60 * (hours + 24 * days))) * NANOSECONDS
        if self._nodes.clock.ahead_ns + span_ns > _SKIP_NS_MAX:
            raise InvalidInput(f"skip: a test can skip {SKIP_YEARS_MAX} years at most")
        return math.ceil(span_ns)

    def _holder(self) -> tuple[LoopPortal, Assembly] | None:
        """The parts of the running node, or None if it has stopped."""
        nodes = self._nodes
        if REDIRECTIONS.active is not nodes:
            raise CallerError("this clock's block of skipping_time() has ended")
        if not nodes.has_started:
            raise CallerError(
                "no node has been started inside the block of skipping_time(): enter your fa.Node"
                " or the lifespan of your web app there, or call start() on your fa.sync.Node."
                " httpx.ASGITransport does not run a lifespan, and TestClient does so only in a"
                " `with` block"
            )
        return nodes.holder()

    async def _skip(self, node: Assembly, left_ns: int) -> None:
        """Advance the clocks by ``left_ns``, timer by timer, in the node's event loop."""
        await self._until_idle(node)
        for scheduled_call in self._nodes.polls:
            await node.client.start(scheduled_call)
            await self._until_idle(node)
        while left_ns > 0:
            # ``groups`` has only the groups that execute runs. ``replicas`` also has the management
            # group, whose clock must move with theirs.
            leap_ns = min(left_ns, *map(_until_due_ns, node.replicas.groups.values()))
            left_ns -= leap_ns
            self._nodes.clock.ahead_ns += leap_ns
            for replica in node.replicas.replicas.values():
                replica.group.clock.follow(replica.group.clock.now_ns() + leap_ns)
                replica.group.wake()
            await self._until_idle(node)

    async def _until_idle(self, node: Assembly) -> None:
        """Wait until several polls in a row find no work in progress and no new log entries."""
        idle_polls = 0
        applied = list[int]()
        groups = node.replicas.groups
        with trio.move_on_after(self._busy_seconds):
            while idle_polls < IDLE_POLLS:
                await trio.sleep(POLL_SECONDS)
                groups = node.replicas.groups
                before = applied
                applied = [group.applied for group in groups.values()]
                runtimes = [node.runtimes[key] for key in groups]
                is_idle = runtimes and applied == before and all(map(_is_idle, runtimes))
                idle_polls = idle_polls + 1 if is_idle else 0
            return
        running = [
            f"step {step.command.name} of {run.workflow_id}"
            for group in groups.values()
            for run in group.machine.runs.values()
            for step in run.steps.values()
            if step.state is StepState.RUNNING
        ]
        raise DeadlineExceeded(
            f"cannot skip time, because the node is still busy after {self._busy_seconds:g} s:"
            f" {', '.join(running[:STEPS_NAMED_MAX]) or 'its workflows keep running'}. Steps run in"
            " real time. To wait longer for them, use skipping_time(busy_seconds=...)"
        )


def _until_due_ns(group: ExecutionGroup) -> int:
    due_ns = group.machine.next_due_ns
    return _SKIP_NS_MAX if due_ns is None else max(0, due_ns - group.clock.now_ns())


def _is_idle(runtime: GroupRuntime) -> bool:
    """True if a group has nothing to do now. A node that has just started is not idle until it has
    declared its code and its schedules.
    """
    group = runtime.group
    is_ready = group.is_leader and not runtime.leases.is_busy
    return is_ready and not is_busy(group) and _until_due_ns(group) > 0


def _is_shown(record: logging.LogRecord) -> bool:
    """Drop the warning that log time has jumped, which it does when a node restarts."""
    return not isinstance(getattr(record, "event", None), LogTimeLeapt)


@contextmanager
def skipping_time(*, busy_seconds: float | timedelta = BUSY_SECONDS) -> Iterator[SkippingClock]:
    """Test an unchanged app with real steps, and skip the time that its workflows wait.

    A ``Node`` or ``sync.Node`` that starts in this block becomes a cluster of one, with a temporary
    data directory, a free port, no TLS or tokens, and the clock that this block yields. It executes
    every step that no connected worker offers, and makes no scheduled backups. If the app restarts
    its node in the block, the runs and the time continue. A ``sync.Node`` that is still running at
    the end is stopped. In pytest, the fixture ``flowactor_clock`` opens such a block.

    ``connect`` and ``Worker`` reach this node instead of the addresses that they are given.

    Args:
        busy_seconds: how long ``skip`` waits for running steps at each timer.

    Raises:
        CallerError: a node is already running on its real data directory, the blocks are nested,
            or a ``Node`` is still running at the end.
    """
    busy_seconds = to_seconds(busy_seconds)
    if not is_seconds(busy_seconds) or not busy_seconds:
        raise InvalidInput(f"busy_seconds is {busy_seconds!r}, but it must be a number above 0")
    if REDIRECTIONS.active is not None:
        raise CallerError("blocks of skipping_time() cannot be nested")
    for node in REDIRECTIONS.unredirected:
        raise CallerError(
            f"a node is already running on the data directory {node.config.data}, so the test would"
            " use real data: start the node inside the block of skipping_time(), not at import or"
            " in an earlier fixture"
        )
    logger = logging.getLogger("flowactor")
    with ExitStack() as ending:
        folder = TemporaryDirectory(prefix="flowactor-", ignore_cleanup_errors=True)
        nodes = _TestNodes(Path(ending.enter_context(folder)), ending)
        logger.addFilter(_is_shown)
        ending.callback(logger.removeFilter, _is_shown)
        REDIRECTIONS.active = nodes
        ending.callback(setattr, REDIRECTIONS, "active", None)
        CLIENT_REDIRECTION.active = partial(_ToTestNode, nodes)
        ending.callback(setattr, CLIENT_REDIRECTION, "active", None)
        yield SkippingClock(nodes, busy_seconds)
    if nodes.running:
        raise CallerError(
            "a node is still running at the end of the block of skipping_time(), and its data"
            " directory has been deleted: end the block of the node first"
        )
