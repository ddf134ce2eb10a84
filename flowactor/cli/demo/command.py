"""``demo``: three node processes, a dozen orders and one ``kill -9``, without any loss.

It starts three nodes and some orders on each, then kills the node that owns most of them. The other
nodes continue its runs until every order has ended. Then the killed node is restarted and catches
up, and everything is counted.

The demo has no overall time limit, so it also works on a slow machine. If a node crashes, or
nothing progresses for three minutes, a watchdog ends it and reports the state of each node.
"""

import os
import signal
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
import trio
from attrs import asdict, define, field, frozen
from rich.console import Console
from rich.live import Live

from flowactor.cli.demo.app import STEPS, DemoOrder, Purchase
from flowactor.cli.demo.board import Board, OrderState
from flowactor.cli.demo.cluster import DemoNode, plan_nodes, running
from flowactor.cli.exit_codes import Exit
from flowactor.cli.options import json_option, run_to_exit
from flowactor.cli.output import Output
from flowactor.client import Client, WorkflowHandle, connect
from flowactor.errors import ConfigurationError, FlowactorError

NODES: Final = 3
ORDERS: Final = 12
ITEMS: Final = ("tea", "coffee", "cocoa")
PATIENCE_SECONDS: Final = 180.0
"""The demo gives up after this long without progress. It has no limit on its total time."""
NOTICE_SECONDS: Final = 15.0
"""While there is no progress, it says what it is waiting for at this interval."""
WATCHDOG_SECONDS: Final = 0.5
REFRESH_SECONDS: Final = 0.1
PLAIN_LINE_SECONDS: Final = 1.0
CATCH_UP_POLL_SECONDS: Final = 0.1
PROGRESS_KINDS: Final = frozenset({"started", "step_completed", "completed"})
"""Events that count as progress. Runs that only move between overloaded nodes make none."""

connect_patiently = partial(
    connect, connect_timeout=2 * PATIENCE_SECONDS, request_timeout=2 * PATIENCE_SECONDS
)
"""Connects with longer timeouts than the watchdog, which gives the better explanation."""


class DemoFailed(FlowactorError):
    """The demo did not show what it should."""


@frozen
class DemoSummary:
    """The final counts.

    Attributes:
        orders, orders_finished: how many orders were started, and how many have finished.
        runs_moved: how many runs moved to another node.
        steps_recorded, steps_recorded_twice: how many steps the histories contain, and how many of
            them are duplicates, which would be a bug.
        steps_executed, executed_again: how often the code of steps really ran, and how many steps
            ran twice because of the kill.
        reassigned_seconds, handover_seconds: the time from the kill until the first run had moved,
            and until a moved run had recorded a step.
        catch_up_seconds, applied_index: how long the restarted node took to catch up, and the log
            index that it reached.
        seconds: the total time.
    """

    orders: int
    orders_finished: int
    runs_moved: int
    steps_recorded: int
    steps_recorded_twice: int
    steps_executed: int
    executed_again: int
    reassigned_seconds: float | None
    handover_seconds: float | None
    catch_up_seconds: float
    applied_index: int
    seconds: float

    def check(self) -> None:
        """Raise ``DemoFailed`` if anything was lost or recorded twice."""
        lost = self.orders - self.orders_finished
        expected = self.orders * len(STEPS)
        wrong = []
        if lost:
            wrong.append(f"{lost} orders lost")
        if self.steps_recorded_twice:
            wrong.append(f"{self.steps_recorded_twice} steps recorded twice")
        if self.steps_recorded != expected:
            wrong.append(f"{self.steps_recorded} of {expected} steps recorded")
        if self.steps_executed < self.steps_recorded:
            wrong.append("steps recorded that never ran")
        if wrong:
            raise DemoFailed("; ".join(wrong))


@define(eq=False)
class Demo:
    """One run of the demo. ``folder`` contains data, logs and effects."""

    orders: int
    folder: Path
    output: Output
    began: float = field(factory=trio.current_time)
    board: Board = field(factory=Board)
    changed: trio.lowlevel.ParkingLot = field(factory=trio.lowlevel.ParkingLot)
    is_live: bool = False
    """True while the board is shown on a terminal; it then includes the messages."""
    waiting_for: str = "the nodes to start"
    progress_at: float = field(factory=trio.current_time)

    async def run(self) -> DemoSummary:
        """Run the demo. All processes are stopped, however it ends.

        Raises:
            DemoFailed: a node crashed, or nothing happened for ``PATIENCE_SECONDS``.
        """
        effects = self.folder / "effects.log"
        effects.touch()
        nodes = plan_nodes(NODES, self.folder, effects)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.watchdog, nodes)
            summary = await self._play(nodes, effects)
            nursery.cancel_scope.cancel()
            return summary

    def advance(self, waiting_for: str = "") -> None:
        """Note that the demo has made progress, and what it waits for next if that has changed."""
        self.progress_at = trio.current_time()
        self.waiting_for = waiting_for or self.waiting_for

    async def watchdog(self, nodes: Sequence[DemoNode]) -> None:
        """Raise ``DemoFailed`` with an explanation if a node crashes or the demo is stuck."""
        noticed_at = self.began
        while True:
            await trio.sleep(WATCHDOG_SECONDS)
            now = trio.current_time()
            for node in nodes:
                if node.has_crashed:
                    raise DemoFailed(
                        f"a node crashed while the demo was waiting for {self.waiting_for}."
                        f" {node.describe()}"
                    )
            if now - self.progress_at >= PATIENCE_SECONDS:
                states = "".join(f" {node.describe()}." for node in nodes)
                raise DemoFailed(
                    f"gave up after waiting {PATIENCE_SECONDS:g} s for {self.waiting_for}"
                    f" ({describe_load()}).{states} To keep the logs, use --keep DIR"
                )
            if now - max(self.progress_at, noticed_at) >= NOTICE_SECONDS:
                noticed_at = now
                self.say(f"still waiting for {self.waiting_for} ({describe_load()})")

    async def _play(self, nodes: list[DemoNode], effects: Path) -> DemoSummary:
        self.say(f"starting {NODES} node processes")
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(running(nodes))
            self.advance("the nodes to accept the orders")
            everywhere = ",".join(node.address for node in nodes)
            client = await stack.enter_async_context(connect_patiently(everywhere))
            async with self._following(client):
                await self._start_orders(nodes)
                self.advance("the orders to make progress")
                await self._until(lambda: self.board.steps_recorded >= self._steps_before_kill)
                victim = await self._kill_busiest(client, nodes)
                self.advance("the other nodes to finish the orders")
                await self._until(lambda: self.board.all_ended)
            catch_up_seconds, applied_index = await self._restart(victim, nodes)
            self.advance("the histories of the orders")
            recorded = [
                Counter(await recorded_steps(client.get_handle(name))) for name in self.board.orders
            ]
        # Each line identifies one step of one order, so a duplicate is a repeated execution.
        executed = Counter((await trio.Path(effects).read_text(encoding="utf-8")).split())
        return DemoSummary(
            orders=self.orders,
            orders_finished=self.board.finished,
            runs_moved=self.board.moved,
            steps_recorded=sum(steps.total() for steps in recorded),
            steps_recorded_twice=sum(steps.total() - len(steps) for steps in recorded),
            steps_executed=executed.total(),
            executed_again=executed.total() - len(executed),
            reassigned_seconds=self.board.reassigned_seconds,
            handover_seconds=self.board.handover_seconds,
            catch_up_seconds=catch_up_seconds,
            applied_index=applied_index,
            seconds=self._elapsed(),
        )

    @property
    def _steps_before_kill(self) -> int:
        return self.orders * len(STEPS) // 3

    def _elapsed(self) -> float:
        return trio.current_time() - self.began

    def say(self, text: str) -> None:
        """Print a message at once."""
        line = f"{self._elapsed():5.1f} s  {text}"
        if self.is_live:
            self.board.notes.append(line)
        elif not self.output.as_json:
            self.output.text(line)

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self.changed.park()

    @asynccontextmanager
    async def _following(self, client: Client) -> AsyncIterator[None]:
        """Update and show the board from the cluster's events, for the duration of the block."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch, client)
            if not self.output.as_json:
                nursery.start_soon(self._show)
            yield
            nursery.cancel_scope.cancel()

    async def _watch(self, client: Client) -> None:
        async for event in client.events():
            for note in self.board.apply(event, trio.current_time()):
                self.say(note)
            if event.kind in PROGRESS_KINDS:
                self.advance()
            self.changed.unpark_all()

    async def _show(self) -> None:
        if not self.output.on_terminal:
            shown = ""
            while True:
                await trio.sleep(PLAIN_LINE_SECONDS)
                if (line := self.board.line()) != shown:
                    shown = line
                    self.output.text(f"{self._elapsed():5.1f} s  {line}")
        console = Console(highlight=False, force_terminal=True)
        with Live(console=console, auto_refresh=False) as live:
            self.is_live = True
            try:
                while True:
                    live.update(self.board.render(), refresh=True)
                    await trio.sleep(REFRESH_SECONDS)
            finally:
                live.update(self.board.render(), refresh=True)
                self.is_live = False

    async def _start_orders(self, nodes: Sequence[DemoNode]) -> None:
        """Start the orders on the nodes in turn. The node that gets the request owns the run."""
        self.say(f"starting {self.orders} orders of {len(STEPS)} steps, at each node in turn")
        names = [f"order-{number:02}" for number in range(1, self.orders + 1)]
        self.board.orders.update((name, OrderState()) for name in names)
        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(connect_patiently(node.address)) for node in nodes
            ]
            for number, name in enumerate(names, start=1):
                order = Purchase(number, ITEMS[number % len(ITEMS)], 100 * number)
                client = clients[number % len(clients)]
                await client.start(DemoOrder.run, order, id=name)

    async def _kill_busiest(self, client: Client, nodes: Sequence[DemoNode]) -> DemoNode:
        """Kill the node that owns most open orders; if several do, the leader."""
        # Groups are ordered by id. The first manages the cluster, and the last has the orders.
        leader = (await client.status()).groups[-1].leader
        owned = self.board.owned()
        victim = max(nodes, key=lambda node: (owned[node.number], node.number == leader))
        role = "the leader, and " if victim.number == leader else ""
        self.board.kill(victim.number, trio.current_time())
        await victim.kill()
        self.say(f"kill -9 node {victim.number}: {role}owner of {owned[victim.number]} open orders")
        return victim

    async def _restart(self, victim: DemoNode, nodes: Sequence[DemoNode]) -> tuple[float, int]:
        """Restart the killed node. Returns the seconds until it had applied as much as the others,
        and the applied index.
        """
        began = trio.current_time()
        self.say(f"every order has ended; starting node {victim.number} again on its old data")
        self.advance(f"node {victim.number} to restart")
        await victim.start()
        self.advance(f"node {victim.number} to catch up")
        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(connect_patiently(node.address)) for node in nodes
            ]
            while True:
                views = [await client.status() for client in clients]
                applied = {view.groups[-1].applied_index for view in views}
                if len(applied) == 1:
                    break
                await trio.sleep(CATCH_UP_POLL_SECONDS)
        seconds = trio.current_time() - began
        self.say(f"node {victim.number} has caught up: all are at log index {max(applied)}")
        return seconds, max(applied)


def describe_load() -> str:
    """Describe the load of this machine, which is the usual reason for a slow demo."""
    return f"load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} CPUs"


async def recorded_steps(handle: WorkflowHandle[Any]) -> list[str]:
    """The completed steps in a run's history. A duplicate would be an error."""
    return [event.detail for event in await handle.history() if event.kind == "step_completed"]


def check_directory(_: click.Context, __: click.Parameter, value: Path | None) -> Path | None:
    """Reject a file, or the data of an earlier demo, before anything is started."""
    if value is not None and (value / "node-1" / "data").exists():
        raise click.BadParameter(
            f"{str(value)!r} has the data of an earlier demo: delete it or use another directory."
        )
    if value is not None and value.exists() and not value.is_dir():
        raise click.BadParameter(f"{str(value)!r} is a file.")
    return value


@click.command()
@click.option(
    "--orders",
    type=click.IntRange(3, 200),
    default=ORDERS,
    show_default=True,
    help="Number of orders.",
)
@click.option(
    "--keep",
    type=click.Path(path_type=Path),
    callback=check_directory,
    help="Keep data and logs in this directory. Default: delete them.",
)
@json_option
def demo(orders: int, keep: Path | None, as_json: bool) -> None:
    """Show how a cluster survives the failure of a node. Takes about 15 seconds.

    Starts three nodes on this machine, runs some orders, and kills one node in the middle. The
    other nodes finish its orders. On a slow or busy machine the demo takes longer.
    """
    output = Output(as_json)

    async def body() -> Exit:
        with tempfile.TemporaryDirectory(prefix="flowactor-demo-") as temporary:
            folder = keep or Path(temporary)
            try:
                folder.mkdir(parents=True, exist_ok=True)
            except OSError as error:
                raise ConfigurationError(f"cannot create {folder}: {error.strerror}") from error
            async with trio.open_nursery() as nursery:
                nursery.start_soon(end_on_sigterm)
                summary = await Demo(orders, folder, output).run()
                show(summary, output)
                summary.check()
                nursery.cancel_scope.cancel()
        return Exit.OK

    run_to_exit(body, output)


async def end_on_sigterm() -> None:
    """Handle SIGTERM like Ctrl-C, so that no node process is left running."""
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async for _ in signals:
            raise KeyboardInterrupt


def show(summary: DemoSummary, output: Output) -> None:
    """Print the counts."""
    if output.as_json:
        output.document(asdict(summary))
        return
    again = f"{summary.executed_again} of them again, after the kill"
    rows = [
        ("orders finished", f"{summary.orders_finished} of {summary.orders}"),
        ("runs moved to another owner", summary.runs_moved),
        (
            "steps recorded",
            f"{summary.steps_recorded}, {summary.steps_recorded_twice} of them twice",
        ),
        ("steps executed", f"{summary.steps_executed}, {again}"),
        ("from kill to new owners", seconds(summary.reassigned_seconds)),
        ("from kill to first step recorded by one", seconds(summary.handover_seconds)),
        ("restart to caught up", seconds(summary.catch_up_seconds)),
        ("whole demo", seconds(summary.seconds)),
    ]
    output.table("summary", ("what", "count"), rows)


def seconds(value: float | None) -> str:
    return "-" if value is None else f"{value:.1f} s"
