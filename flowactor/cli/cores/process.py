"""Turns the ``node`` command into a supervisor, and connects each supervised process to it.

``flowactor node --cores N`` runs N processes, each of which is a node with its own port and
directory. The command first calls ``supervise_if_needed``, which replaces it with the supervisor.
The supervisor runs the same command line for each process, with a *plan* (a JSON object) in the
environment. There, ``find_supervisor`` returns a ``Supervised``.

The process with index 0 uses the given address and directory, and the others join it. A process is
*retired* if it is left over from a start with more cores. It then runs only to hand over its data.

The plan has three file descriptors. ``link`` is a socket on which the process sends reports, and
receives one byte when it may start. ``table`` is the shared memory in which the processes count
their running steps. ``causes`` is a file in which the supervisor says why processes do not serve.
"""

import errno
import json
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

import trio
from attrs import evolve

from flowactor._support.thread_errors import keep_running
from flowactor.cli.cores import supervisor
from flowactor.cli.early_signals import defer_signals
from flowactor.cli.exit_codes import Exit
from flowactor.cli.options import only_error
from flowactor.cli.wrapping_tools import wrapping_tool
from flowactor.client.connection.system import SystemEntropy
from flowactor.errors import ConfigurationError, FlowactorError
from flowactor.limits import LOOK_SECONDS
from flowactor.machine.owners.waits import Occasion, wait_for
from flowactor.node import Node
from flowactor.node.directories import (
    check_directories,
    core_directories,
    core_directory,
    discard_if_removed,
    is_used,
)
from flowactor.node_config import Core, NodeConfig
from flowactor.observability.events import JoinDelayed, NodeStarted, ObservedEvent
from flowactor.placement.newcomers import idle_until_ns
from flowactor.security.tokens import TOKEN_BYTES
from flowactor.storage import IDENTITY_FILE
from flowactor.transport.addresses import format_address, parse_address, shifted

_PORT_ATTEMPTS: Final = 100
_SLOTS_SECONDS: Final = 10.0


def find_supervisor() -> "Supervised | None":
    """Return the link of this process to its supervisor, if one has started it."""
    given = os.environ.pop(supervisor.VARIABLE, None)
    return None if given is None else Supervised(json.loads(given))


def supervise_if_needed(config: NodeConfig, cores: int, *, as_json: bool) -> None:
    """Replace this process by the supervisor, unless one process can run the whole node.

    Raises:
        ConfigurationError: the settings do not allow this many processes.
        FlowactorError: see ``check_directories``.
    """
    earlier = core_directories(config.data)
    if cores == 1 and not earlier:
        return
    _check(config, cores, earlier)
    check_directories(config.data)
    has_identity = (config.data / IDENTITY_FILE).exists()
    indexes = {*range(cores), *earlier}
    # These processes need not wait for the first process, because they do not have to join it.
    joined = [0, *(index for index, data in earlier.items() if (data / IDENTITY_FILE).exists())]
    wait = wait_for(Occasion.PLANNED, config.drain)
    plan = {
        "count": cores,
        "joined": joined,
        "new": sorted(indexes.difference(joined)),
        "listen": _with_port(config.listen, 1 + max(indexes)),
        "is_newcomer": bool(config.join or config.peers) and not has_identity,
        "absent": [str(path) for path in (config.data, *config.data.parents) if not path.exists()],
        "as_json": as_json,
        "drain": wait.step_seconds,
        "task_drain": wait.long_seconds,
        "leave": config.leave,
        "token": SystemEntropy().token_hex(TOKEN_BYTES),
    }
    # With -I and -S, the supervisor sees only the standard library. Its arguments are the command
    # line of each process.
    program = [sys.executable, "-I", "-S", supervisor.__file__, sys.executable, *sys.orig_argv[1:]]
    environment = {**os.environ, supervisor.VARIABLE: json.dumps(plan)}
    defer_signals()
    os.execve(sys.executable, program, environment)  # noqa: S606


def _check(config: NodeConfig, cores: int, earlier: dict[int, Path]) -> None:
    config.check()
    if tool := wrapping_tool():
        raise ConfigurationError(
            f"a node with several processes cannot run under {tool}, because each process would"
            " start it again: use a node that has never had more than --cores 1"
        )
    if config.processes is not None and config.processes < cores:
        raise ConfigurationError(
            f"--processes {config.processes} cannot be divided among {cores} cores: raise it, or"
            " lower --cores"
        )
    for address in filter(None, (config.listen, config.advertise)):
        shifted(address, max(cores - 1, *earlier, 0))  # raises if the last port is out of range


def _with_port(address: str, count: int) -> str:
    """Replace port 0 by the first of ``count`` free ports."""
    host, port = parse_address(address)
    if port:
        return address
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    for _ in range(_PORT_ATTEMPTS):
        with suppress(OSError, OverflowError), ExitStack() as bound:
            first = bound.enter_context(socket.create_server((host, 0), family=family))
            for number in range(1, count):
                next_port = first.getsockname()[1] + number
                bound.enter_context(socket.create_server((host, next_port), family=family))
            return format_address(host, first.getsockname()[1])
    raise ConfigurationError(f"cannot find {count} free ports at {host}: choose one in --listen")


class Supervised:
    """A process of ``--cores``. It is killed when its supervisor ends.

    Attributes:
        pid: the process id of the supervisor.
        number: the position of this process, from 1.
    """

    def __init__(self, plan: dict[str, Any]) -> None:
        self.pid: Final[int] = plan["supervisor"]
        self.number: Final[int] = plan["index"] + 1
        self._listen: Final[str] = plan["listen"]
        self._causes: Final[int] = plan["causes"]
        self._core: Final = Core(
            plan["index"],
            plan["count"],
            plan["table"],
            has_next_ports=True,
            missing=self._missing,
            wait=self._wait,
            token=plan.get("token", ""),  # the supervisor may be older than this process
        )
        self._may_start = self._is_stop_urgent = False
        self._link: Final = socket.socket(fileno=plan["link"])
        for file in (plan["link"], plan["table"], plan["causes"]):
            os.set_inheritable(file, False)
        threading.Thread(
            target=keep_running, args=(self._end_with_supervisor,), name="supervisor", daemon=True
        ).start()

    def _end_with_supervisor(self) -> None:
        """Receive the supervisor's orders, and kill this process when the link closes."""
        with suppress(OSError):
            while order := self._link.recv(1):
                if order == supervisor.STOP_AT_ONCE:
                    self._is_stop_urgent = True
                    os.kill(os.getpid(), signal.SIGINT)
                else:
                    self._may_start = True
        os.kill(os.getpid(), signal.SIGKILL)

    def is_stop_urgent(self) -> bool:
        """True once the supervisor has ordered this process to stop without a drain."""
        return self._is_stop_urgent

    async def _wait(self) -> None:
        """Tell the supervisor that this process could start, and wait for its permission."""
        self.report("prepared")
        while not self._may_start:  # noqa: ASYNC110
            await trio.sleep(LOOK_SECONDS)

    def report(self, kind: str, details: object = None) -> None:
        """Send a report to the supervisor, where it replaces any earlier report of its kind.
        ``supervisor.Process`` lists the kinds.
        """
        with suppress(OSError):
            self._link.sendall(json.dumps([kind, details]).encode() + b"\n")

    def run(self, body: Callable[[], Exit]) -> Exit:
        """Call ``body``. If it raises an expected error, tell the supervisor the cause."""
        try:
            return body()
        except (FlowactorError, BaseExceptionGroup) as raised:
            error = only_error(raised) if isinstance(raised, BaseExceptionGroup) else raised
            if isinstance(error, FlowactorError):
                index = self._core.index
                error_number = getattr(error.__cause__, "errno", 0)
                is_port = index and error_number == errno.EADDRINUSE
                hint = f" (--cores gives it the node's port + {index})" if is_port else ""
                self.report("cause", f"{error}{hint}")
            raise

    def _missing(self) -> list[tuple[int, str]]:
        """The number of each other process that should serve but does not, with the reason."""
        with suppress(OSError, ValueError):  # the supervisor may be writing the file
            # The file is overwritten without being truncated, so only its first line is current.
            line = os.pread(self._causes, os.fstat(self._causes).st_size, 0).partition(b"\n")[0]
            wanted = {*range(1, self._core.count + 1)} - {self.number}
            return [(n, cause) for n, cause in json.loads(line) if cause and n in wanted]
        return []

    def own_part(self, whole: NodeConfig) -> NodeConfig:
        """Return the settings of this process. Exits if it is retired and has no data left.

        If a further process is no longer a member, this deletes its files, so that it can join
        again as a new node.

        Raises:
            StorageError: its directory cannot be read.
        """
        core = self._core
        own = evolve(
            whole,
            core=core,
            listen=shifted(self._listen, core.index),
            idle_runs=core.share(whole.idle_runs),
            processes=whole.processes and max(1, core.share(whole.processes)),
            on_event=self._on_event,
        )
        if not core.index:
            return own
        data = core_directory(whole.data, core.index)
        discard_if_removed(data)
        if core.is_retired and not is_used(data):
            self.report("retired")
            sys.exit(0)
        return evolve(
            own,
            data=data,
            advertise=whole.advertise and shifted(whole.advertise, core.index),
            join=(whole.advertise or self._listen,),
            bootstrap=False,
            peers=(),
            web=None,
            web_prefix="",
            api=False,
            webhooks=False,
            metrics=None,
        )

    async def wait_for_slots(self, node: Node, stop: trio.Event) -> None:
        """Delay the ready line until a new process has its share of the hash slots, because a move
        cuts off long steps. That is quick unless there is much data to move.
        """
        with trio.move_on_after(_SLOTS_SECONDS if self._core.index else 0):
            while not (stop.is_set() or self._core.is_retired or _has_slots(node)):  # noqa: ASYNC110
                await trio.sleep(LOOK_SECONDS)

    def _on_event(self, event: ObservedEvent) -> None:
        if isinstance(event, JoinDelayed):
            self.report("cause", event.reason)
            self.report("waiting")
        elif isinstance(event, NodeStarted):
            self.report("cause", "")


def _has_slots(node: Node) -> bool:
    """True if one of the node's groups has hash slots, and no hash slots are being moved. Also true
    if the node belongs to a new machine that will get a group only later.
    """
    topology = node.controller.topology
    if (own := topology.nodes.get(node.node_id)) and idle_until_ns(topology, own):
        return True
    group_ids = {group.id for group in topology.groups.values() if node.node_id in group.members}
    return not topology.moves and not group_ids.isdisjoint(topology.slots)
