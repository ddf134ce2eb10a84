"""``dev``: supervises a node process, and replaces it when the app's source files change.

Reloading modules in place would leave old classes behind. Changed files are compiled before the
node is stopped, so a syntax error does not interrupt running steps. The child has its own session,
so Ctrl-C reaches it only once.

The child reports to the supervisor over a socket, in lines of JSON. It sends
``{"file": ..., "stamp": ...}`` for each source file to watch, and ``{"ready": ...}`` once it
serves. It exits with ``child.CODE_FAILED`` after an error in the user's code.
"""

import json
import os
import shlex
import signal
import socket
import sys
import warnings
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from importlib.util import cache_from_source
from pathlib import Path
from typing import Any, Final

import click
import trio
from attrs import define, field

from flowactor.cli.commands.node import (
    compress_option,
    label_option,
    log_level_option,
    node_keys_option,
)
from flowactor.cli.dev import child
from flowactor.cli.dev.loader import Target
from flowactor.cli.dev.parked import ParkedRuns
from flowactor.cli.dev.watcher import Watcher
from flowactor.cli.exit_codes import Exit
from flowactor.cli.hash_seed import HASH_SEED
from flowactor.cli.options import run_to_exit
from flowactor.cli.output import Output
from flowactor.cli.stop_requests import StopRequests
from flowactor.client import connect
from flowactor.errors import ConfigurationError, WorldError
from flowactor.machine.replies import RunStatus
from flowactor.script import default_directory
from flowactor.transport.addresses import is_loopback, parse_address
from flowactor.transport.contacts import DEFAULT_ADDRESS
from flowactor.workflow.names import checked_labels

DEFAULT_WEB_ADDRESS: Final = "127.0.0.1:7480"
PARKED_POLL_SECONDS: Final = 1.0
DRAIN_SECONDS: Final = 0.1
"""Time to read the last reports of a process that has exited."""
SLOW_START_SECONDS: Final = 15.0
"""After this long without a ready node, the user gets a hint about code that blocks an import."""


@define(eq=False)
class DevSupervisor:
    """Runs one node process after another on the same data directory and addresses.

    Attributes:
        target: the command's argument, which names the app.
        listen, web: the addresses. A port 0 is replaced by the first node's actual port.
        labels, keys, compress: see ``NodeConfig``.
        has_served: whether any node process has been ready.
    """

    target: str
    data: Path
    listen: str
    web: str
    log_level: str
    output: Output
    labels: tuple[str, ...] = ()
    keys: Path | None = None
    compress: bool = False
    has_served: bool = False
    _parked: ParkedRuns = field(factory=ParkedRuns)
    _process: trio.Process | None = None
    _exit_code: Exit = Exit.OK

    async def run(self) -> Exit:
        """Reload until Ctrl-C or SIGTERM, or until it is clear that no node can start."""
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async with trio.open_nursery() as nursery:
                reloading = trio.CancelScope()
                nursery.start_soon(self._handle_signals, signals, reloading)
                with reloading:
                    while True:
                        await self._run_until_changed(reloading)
                nursery.cancel_scope.cancel()
        return self._exit_code

    async def _handle_signals(
        self, signals: AsyncIterator[int], reloading: trio.CancelScope
    ) -> None:
        """The first signal stops the node cleanly, and a second signal kills it."""
        requests = StopRequests()
        async for _ in signals:
            if not requests.is_new():
                continue
            if reloading.cancel_called and self._process is not None:
                self._process.kill()
            reloading.cancel()

    async def _run_until_changed(self, reloading: trio.CancelScope) -> None:
        """Run one node process until an edit replaces it. ``reloading`` covers all such runs."""
        watcher = Watcher()
        async with self._node_process() as (process, reports), trio.open_nursery() as nursery:
            nursery.start_soon(self._follow, process, reports, watcher, reloading)
            while True:
                changed = await watcher.wait_for_changes()
                discard_bytecode(changed)
                errors = "".join(syntax_errors(changed))
                # A syntax error prevents the reload only if there is a running node to protect.
                if not errors or process.returncode is not None:
                    break
                self.output.block(errors.rstrip(), to_stderr=True)
                self._say("Not reloaded: the node is still running the previous code.")
            self._say(f"{', '.join(map(os.path.relpath, changed))} changed, reloading...")
            nursery.cancel_scope.cancel()

    @asynccontextmanager
    async def _node_process(self) -> AsyncIterator[tuple[trio.Process, trio.SocketStream]]:
        """Run a node process, and stop it and its own children when the block ends.

        The process has its own session, so that Ctrl-C reaches only the supervisor. A node that got
        the signal twice would stop without cleaning up.
        """
        environment = dict(os.environ)
        if environment.get("PYTHONHASHSEED", "random") == "random":
            environment["PYTHONHASHSEED"] = HASH_SEED
        ours, theirs = trio.socket.socketpair()
        with ours:
            with theirs:
                # The order must match the arguments of ``child.main``.
                arguments = (theirs.fileno(), self.target, self.data, self.listen, self.web)
                # Trio's sockets are non-blocking, but the child waits on its end in a thread.
                os.set_blocking(theirs.fileno(), True)
                process = self._process = await trio.lowlevel.open_process(
                    [
                        sys.executable,
                        "-m",
                        child.MODULE,
                        *([f"--keys={self.keys}"] if self.keys else []),
                        *(["--compress"] if self.compress else []),
                        "--",
                        *map(str, arguments),
                        self.log_level,
                        *self.labels,
                    ],
                    env=environment,
                    pass_fds=[theirs.fileno()],
                    start_new_session=True,
                )
            try:
                yield process, trio.SocketStream(ours)
            finally:
                process.terminate()
                with trio.move_on_after(child.KILL_SECONDS, shield=True):
                    await process.wait()
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(process.pid, signal.SIGKILL)
                with trio.CancelScope(shield=True):
                    await process.wait()

    async def _follow(
        self,
        process: trio.Process,
        reports: trio.SocketStream,
        watcher: Watcher,
        reloading: trio.CancelScope,
    ) -> None:
        """Handle what the process reports, and say what happens next if it exits."""
        ready = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._read_reports, reports, watcher, ready)
            nursery.start_soon(self._report_parked_runs, ready)
            code = await process.wait()
            await trio.sleep(DRAIN_SECONDS)
            nursery.cancel_scope.cancel()
        # An edit cannot fix a busy port or a locked data directory.
        cannot_be_fixed_by_edit = code > child.CODE_FAILED or watcher.is_empty
        if not self.has_served and cannot_be_fixed_by_edit:
            self._exit_code = Exit.NODE_FAILED
            reloading.cancel()
        elif ready.is_set() or code != child.CODE_FAILED:
            how = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
            self._say(f"The node {how}. Save a source file to restart it.")
        else:
            self._say("The node is not running. Fix the error and save the file to try again.")

    async def _read_reports(
        self, reports: trio.SocketStream, watcher: Watcher, ready: trio.Event
    ) -> None:
        rest = b""
        async for data in reports:
            *lines, rest = (rest + data).split(b"\n")
            for report in map(json.loads, lines):
                if "file" in report:
                    watcher.add(Path(report["file"]), report["stamp"])
                else:
                    self._announce(report["ready"])
                    ready.set()

    def _announce(self, ready: Mapping[str, Any]) -> None:
        workflows = ", ".join(ready["workflows"])
        served = {"Workflows:": workflows, "Tasks:": ", ".join(ready["tasks"])}
        served = {label: names for label, names in served.items() if names}
        if self.has_served:
            lists = ". ".join(f"{label} {names}" for label, names in served.items())
            self._say(f"Reloaded. {lists}".rstrip())
            return
        self.has_served = True
        self.listen, self.web = ready["address"], ready["web"]  # later nodes keep these ports
        for label, names in served.items():
            self._say(f"{label:<12}{names}")
        self._say(f"Dashboard:  http://{self.web}/")
        self._say(f"Node:       {self.listen}, data in {os.path.relpath(self.data)}")
        if ready["stopped_at"]:
            self._say(
                f"The call of fa.run on line {ready['stopped_at']} and the code below it are not"
                " executed."
            )
        action = "start a run" if workflows else "enqueue a task"
        self._say(f"To {action}, use another terminal:")
        if (os.environ.get("FLOWACTOR_CONNECT") or DEFAULT_ADDRESS) != self.listen:
            self._say(f"  export FLOWACTOR_CONNECT={self.listen}")
        if workflows:
            name = workflows if len(ready["workflows"]) == 1 else "WORKFLOW"
            self._say(f"  flowactor start {shlex.quote(name)} [JSON]... --wait")
        else:
            module, _, name = (ready["tasks"] or ["MODULE.TASK"])[0].rpartition(".")
            self._say(f"  python -c 'from {module} import {name}; {name}.enqueue(...)'")
        self._say("Watching for changes. Press Ctrl-C to stop.")

    async def _report_parked_runs(self, ready: trio.Event) -> None:
        """Poll rather than check once, because an actor is not parked until it gets a message."""
        with trio.move_on_after(SLOW_START_SECONDS):
            await ready.wait()
        if not ready.is_set():
            self._say(
                f"Still starting. If {self.target} starts a server or waits for input, put that"
                ' code under if __name__ == "__main__":'
            )
            await ready.wait()
        self._parked.reloaded()
        while True:
            with suppress(WorldError):  # the node may be paused in a debugger
                async with connect(self.listen) as client:
                    while True:
                        await trio.sleep(PARKED_POLL_SECONDS)
                        runs = [run async for run in client.select(status=RunStatus.PARKED)]
                        for message in self._parked.update(runs):
                            self.output.block(message)
            await trio.sleep(PARKED_POLL_SECONDS)

    def _say(self, text: str) -> None:
        self.output.text(text)


def syntax_errors(paths: Iterable[Path]) -> Iterator[str]:
    """Compile the Python files among ``paths``, and describe each syntax error."""
    for path in paths:
        if path.suffix != ".py":
            continue
        try:
            with warnings.catch_warnings(action="ignore"):
                compile(path.read_bytes(), path, "exec", dont_inherit=True)
        except OSError:
            continue  # the import decides whether the file is needed
        except (SyntaxError, ValueError) as error:
            yield child.describe_error(error)


def discard_bytecode(paths: Iterable[Path]) -> None:
    """Delete cached bytecode. Python would trust it after two same-size edits in one second."""
    for path in paths:
        with suppress(OSError):
            Path(cache_from_source(str(path))).unlink()


def is_free(address: str) -> bool:
    """True if a server could listen on the address now."""
    host, port = parse_address(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        socket.create_server((host, port), family=family).close()
    except OSError:
        return False
    return True


def check_target(_: click.Context, __: click.Parameter, value: str) -> str:
    """Reject a missing file before anything is started."""
    try:
        file = Target.parse(value).file
    except ConfigurationError as error:
        raise click.BadParameter(str(error)) from error
    if file is not None and not file.is_file():
        raise click.BadParameter(f"there is no file {value.partition(':')[0]}")
    return value


def check_loopback(_: click.Context, __: click.Parameter, value: str | None) -> str | None:
    """Validate an address. Without TLS or a login, it must not be reachable from the network."""
    if value is None:
        return None
    try:
        parse_address(value)
    except ConfigurationError as error:
        raise click.BadParameter(str(error)) from error
    if not is_loopback(value):
        raise click.BadParameter(
            f"{value} is not a loopback address: to serve other machines, use 'flowactor node'"
        )
    return value


@click.command(
    epilog="""\b
Examples:
  flowactor dev app.py
  flowactor dev shop.workflows:app --listen 127.0.0.1:7500
"""
)
@click.argument("target", metavar="FILE.py[:APP]", callback=check_target)
@click.option(
    "--listen",
    default=DEFAULT_ADDRESS,
    show_default=True,
    callback=check_loopback,
    metavar="HOST:PORT",
    help="Address to listen on for clients.",
)
@click.option(
    "--web",
    callback=check_loopback,
    metavar="HOST:PORT",
    help=f"Address of the dashboard. Default: {DEFAULT_WEB_ADDRESS}, or a free port if it is busy.",
)
@click.option(
    "--data",
    type=click.Path(path_type=Path, file_okay=False),
    help="Data directory. Default: one for this app, in .flowactor/dev.",
)
@label_option
@node_keys_option
@compress_option
@log_level_option
def dev(
    target: str,
    listen: str,
    web: str | None,
    data: Path | None,
    labels: tuple[str, ...],
    keys: Path | None,
    compress: bool,
    log_level: str,
) -> None:
    """Run a development node that reloads on changes.

    Serves the workflows of a Python file or module, with the dashboard. Uses the file's App if it
    has one. Restarts the node when the file or one of its imports changes, and reports which open
    runs the new code has parked. Runs are kept across restarts.
    """
    output = Output(as_json=False)

    async def body() -> Exit:
        for option, address in (("--listen", listen), ("--web", web)):
            if address is not None and not is_free(address):
                raise ConfigurationError(
                    f"cannot listen on {address}. If another node or 'flowactor dev' is using the"
                    f" port, stop it, or choose another port with {option} (0 picks a free one)"
                )
        parsed = Target.parse(target)
        source = parsed.file or Path(f"{parsed.module}.py")
        directory = data or default_directory("dev", source)
        dashboard = web or (DEFAULT_WEB_ADDRESS if is_free(DEFAULT_WEB_ADDRESS) else "127.0.0.1:0")
        supervisor = DevSupervisor(
            target,
            directory,
            listen,
            dashboard,
            log_level,
            output,
            checked_labels(labels),
            keys,
            compress,
        )
        return await supervisor.run()

    run_to_exit(body, output)
