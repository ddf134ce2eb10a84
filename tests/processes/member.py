"""The processes of an upgrade: nodes, clients and command lines of one version of flowactor.

Both versions run this file, so it uses only what the first release has. ``versions.py`` starts it.
"""

import importlib
import json
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any

import attrs
import click
import trio

import flowactor as fa
from flowactor.cli import main as command_line
from tests.processes.warm import become, serve

DIGEST_ENTRIES = 4
"""A digest is noted at each index that this divides: on all nodes the same."""
SHORT_LOG = {"entries_max": 100, "trailing_entries": 10, "held_times_max": 1, "cache_bytes_max": 0}
"""A node that misses ``upgrading.MISSED_ENTRIES`` needs the state of another."""

IMPORTED = ("node", "start", "status", "members", "groups")
"""Commands that import what all need: here once, and not in each process."""


class Witness:
    """Notes digests of one group's state, each with its index and the level of the group."""

    def __init__(self, group: int, file: IO[str]) -> None:
        self._group = group
        self._file = file
        self._machine: Any = None
        self._level = 0

    def recovered(self, core: object, restored: object, machine: object) -> None:
        self._machine = machine

    def stepped(self, core: object, events: object, effects: object) -> None:
        pass

    def copying(self, index: int) -> None:
        self._note(index)

    def restored(self, snapshot: Any, machine: object) -> None:
        self._machine = machine
        self._note(snapshot.index)

    def applied(self, entry: Any, outcome: object) -> None:
        if entry.index % DIGEST_ENTRIES == 0 or self._level != self._level_now():
            self._note(entry.index)

    def closed(self) -> None:
        pass

    def _level_now(self) -> int:
        """The first release knows no levels, and is at the first."""
        level: int = getattr(self._machine, "level", 1)
        return level

    def _note(self, index: int) -> None:
        self._level = self._level_now()
        digest = self._machine.digest().hex()
        self._file.write(f"{self._group} {index} {self._level} {digest}\n")


def say(text: str, stream: IO[str] = sys.stdout) -> None:
    stream.write(f"{text}\n")
    stream.flush()


async def be_node(options: dict[str, str]) -> None:
    """Serve until SIGTERM."""
    app = importlib.import_module(options["--load"]).APP
    config = fa.NodeConfig(
        listen=options["--listen"],
        peers=tuple(options["--peers"].split(",")),
        data=Path(options["--data"]),
        on_event=lambda event: say(str(event), sys.stderr),
    )
    if hasattr(config, "drain"):  # the first releases never wait
        config = attrs.evolve(config, drain=0)
    with Path(options["--digests"]).open("a", buffering=1) as file:  # noqa: ASYNC230  # once
        world = fa.World(
            watch=lambda node, group: Witness(group, file),
            compaction=attrs.evolve(fa.World().compaction, **SHORT_LOG),
        )
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            async with fa.Node(app, config, world) as node:
                said = {"address": node.address, "code": str(Path(fa.__file__).parent)}
                say(json.dumps(said))
                await anext(signals)


async def be_client(options: dict[str, str]) -> None:
    """Run errands until SIGTERM, and end when all that were begun have ended."""
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async with fa.connect(options["--connect"]) as client:
            load = importlib.import_module(options["--load"]).Load(client, options["--name"], say)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(load.repeat)
                await anext(signals)
                load.is_over = True


def main(arguments: Sequence[str]) -> None:
    options = dict(zip(arguments[1::2], arguments[2::2], strict=False))
    match arguments[0]:
        case "be-node":
            trio.run(be_node, options)
        case "be-client":
            trio.run(be_client, options)
        case _:
            command_line(arguments, prog_name="python -m flowactor")


if __name__ == "__main__":
    for name in IMPORTED:
        command_line.get_command(click.Context(command_line), name)
    wanted = serve(sys.stdin.buffer)
    if wanted is not None:
        become(wanted)
        main(wanted["arguments"])
