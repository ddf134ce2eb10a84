"""Starts and kills the node processes of the demo. They are always stopped at the end."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import attrs
import trio

from flowactor.cli.demo import app
from flowactor.cli.hash_seed import HASH_SEED
from flowactor.errors import Unavailable

STOP_SECONDS_MAX: Final = 3.0
LOG_LINES_SHOWN: Final = 3
LOG_LINE_LENGTH_MAX: Final = 300


@attrs.define(eq=False)
class DemoNode:
    """A node process on loopback. ``number`` is its node id once it is ready.

    ``should_run`` is true from then until the demo kills or stops it. ``effects`` is the file,
    shared by all nodes, to which each execution of a step appends a line.
    """

    address: str
    peers: str
    folder: Path
    effects: Path
    number: int = 0
    process: trio.Process | None = None
    should_run: bool = False

    async def start(self) -> None:
        """Start the process and wait until it serves. The caller limits the time.

        Raises:
            Unavailable: the process exited; the message has its exit code and last errors.
        """
        self.folder.mkdir(exist_ok=True)
        command = [sys.executable, "-m", "flowactor", "node", "--json"]
        command += ["--listen", self.address, "--data", str(self.folder / "data")]
        command += ["--peers", self.peers, "--app", f"{app.__name__}:app"]
        environment = {
            **os.environ,
            app.EFFECTS_VARIABLE: str(self.effects),
            "PYTHONHASHSEED": HASH_SEED,  # otherwise the node would restart itself with it
        }
        environment.pop("FLOWACTOR_TLS", None)  # meant for the user's own cluster
        with self._log.open("ab") as errors:
            self.process = await trio.lowlevel.open_process(
                command, stdout=subprocess.PIPE, stderr=errors, env=environment
            )
        if line := await self._first_line(self.process):
            self.number = json.loads(line)["node"]
            self.should_run = True
            return
        await self.process.wait()
        raise Unavailable(f"a node did not start. {self.describe()}")

    @property
    def _log(self) -> Path:
        return self.folder / "node.log"

    @property
    def has_crashed(self) -> bool:
        """True if the process has exited although the demo did not end it."""
        return self.should_run and self.process is not None and self.process.poll() is not None

    def describe(self) -> str:
        """The state of the process and the last problems in its log, for an error message."""
        if self.process is None:
            return f"The node at {self.address} was not started"
        code = self.process.poll()
        if code is None:
            state = "is running" if self.should_run else "is still starting"
        else:
            state = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
        lines = self._log.read_text(errors="replace").splitlines()
        problems = [text for text in map(_problem_in, lines) if text][-LOG_LINES_SHOWN:]
        logged = f" and logged: {' | '.join(problems)}" if problems else ""
        return f"The node at {self.address} {state}{logged}"

    async def _first_line(self, process: trio.Process) -> bytes:
        """The first line on stdout, printed when the node is ready. Empty if it ended before."""
        assert process.stdout is not None
        line = b""
        while not line.endswith(b"\n"):
            data = await process.stdout.receive_some()
            if not data:
                return b""
            line += bytes(data)
        return line

    async def kill(self) -> None:
        """Kill the process with SIGKILL."""
        assert self.process is not None
        self.should_run = False
        self.process.kill()
        await self.process.wait()

    async def stop(self) -> None:
        """Terminate the process, or kill it if it does not end. May be called in any state."""
        self.should_run = False
        if self.process is None or self.process.poll() is not None:
            return
        self.process.terminate()
        with trio.move_on_after(STOP_SECONDS_MAX):
            await self.process.wait()
        if self.process.poll() is None:
            await self.kill()


def _problem_in(line: str) -> str:
    """A line of a node's JSON log as plain text; empty for routine events."""
    try:
        record = json.loads(line)
    except ValueError:
        record = None
    if isinstance(record, dict):  # otherwise Python printed it before logging was set up
        if record.get("level") in {"debug", "info"}:
            return ""
        if "traceback" in record:
            record["traceback"] = str(record["traceback"]).strip().rpartition("\n")[2]
        shown = {key: value for key, value in record.items() if key not in {"time", "level"}}
        line = " ".join(f"{key}={value}" for key, value in shown.items())
    return line.strip()[:LOG_LINE_LENGTH_MAX]


def plan_nodes(count: int, folder: Path, effects: Path) -> list[DemoNode]:
    """Choose the addresses and directories of ``count`` nodes."""
    addresses = free_addresses(count)
    peers = ",".join(addresses)
    return [
        DemoNode(address, peers, folder / f"node-{index}", effects)
        for index, address in enumerate(addresses, start=1)
    ]


@asynccontextmanager
async def running(nodes: list[DemoNode]) -> AsyncIterator[None]:
    """Run the nodes for the duration of the block, and sort the list by their ids."""
    try:
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(node.start)
        nodes.sort(key=lambda node: node.number)
        yield
    finally:
        with trio.CancelScope(shield=True):
            async with trio.open_nursery() as nursery:
                for node in nodes:
                    nursery.start_soon(node.stop)


def free_addresses(count: int) -> list[str]:
    """Different loopback addresses whose ports were free a moment ago."""
    sockets = [socket.socket() for _ in range(count)]
    try:
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        return [f"127.0.0.1:{each.getsockname()[1]}" for each in sockets]
    finally:
        for each in sockets:
            each.close()
