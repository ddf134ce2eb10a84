"""The node's process under ``flowactor dev``: imports the app and runs a node with it.

It sends JSON lines to the supervisor over a socket: ``{"file": ..., "stamp": ...}`` for each source
file, and ``{"ready": ...}`` once the node serves. If that socket closes, the supervisor is gone,
and this process stops itself.
"""

import json
import logging
import os
import signal
import socket
import sys
import threading
import traceback
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import click

from flowactor._support.thread_errors import keep_running
from flowactor.cli import node_logging
from flowactor.cli.commands.node import run_node
from flowactor.cli.dev.loader import Loaded, Target, import_until_run, load
from flowactor.cli.dev.watcher import ImportRecorder, is_user_code
from flowactor.cli.output import Output
from flowactor.codec.escaping import escaped_block
from flowactor.errors import ConfigurationError
from flowactor.identity import TASK_TYPE
from flowactor.limits import EXIT_SECONDS, STOP_SECONDS
from flowactor.machine.notices import RunParked
from flowactor.node import Node
from flowactor.node_config import NodeConfig
from flowactor.observability.events import LogTimeLeapt, RunDiverged
from flowactor.steps import WORKER_SETUP
from flowactor.workflow import App

MODULE: Final = "flowactor.cli.dev.child"
CODE_FAILED: Final = 1
"""The exit code after an error in the user's code, which is also Python's for a traceback."""
KILL_SECONDS: Final = STOP_SECONDS + EXIT_SECONDS
"""A process that is still running this long after it was asked to stop is killed."""
_TARGET_VARIABLE: Final = "FLOWACTOR_DEV_TARGET"
_NODE_VARIABLE: Final = "FLOWACTOR_DEV_NODE"
"""Tells the outbox that an empty data directory is intended (see ``ext.system``)."""


@click.command()
@click.option("--keys", type=click.Path(path_type=Path))
@click.option("--compress", is_flag=True)
@click.argument("descriptor", type=int)
@click.argument("target")
@click.argument("data", type=click.Path(path_type=Path))
@click.argument("listen")
@click.argument("web")
@click.argument("log_level")
@click.argument("labels", nargs=-1)
def main(
    descriptor: int,
    target: str,
    data: Path,
    listen: str,
    web: str,
    log_level: str,
    labels: tuple[str, ...],
    keys: Path | None,
    compress: bool,
) -> None:
    """Run the node. ``descriptor`` is the socket to the supervisor."""
    supervisor = socket.socket(fileno=descriptor)
    supervisor.set_inheritable(False)
    # ``prepare`` fills this in, and ``announce`` sends it with the "ready" message.
    details: dict[str, Any] = {}

    def send(**message: Any) -> None:
        with suppress(OSError):
            supervisor.sendall(f"{json.dumps(message)}\n".encode())

    def prepare() -> tuple[App, NodeConfig]:
        watch = partial(_stop_when_closed, supervisor)
        threading.Thread(target=keep_running, args=(watch,), name="supervisor", daemon=True).start()
        sys.meta_path.insert(0, ImportRecorder(lambda path, at: send(file=str(path), stamp=at)))
        os.environ[_NODE_VARIABLE] = "1"
        loaded = _load_or_exit(target)
        # The target is a script whose import was stopped at its call of ``fa.run``. The child
        # processes that execute its steps must import it in the same way.
        if loaded.stopped_at:
            os.environ.update({WORKER_SETUP: f"{MODULE}:start_in_worker", _TARGET_VARIABLE: target})
        if log_level != "debug":
            logging.getLogger("flowactor").addFilter(_is_worth_logging)
        types = dict.fromkeys(name for name, _ in loaded.app.registered)
        workflows = [name for name in types if name != TASK_TYPE]
        tasks = list(getattr(loaded.app, "tasks", ()))  # an app that was collected has none
        details.update(workflows=workflows, tasks=tasks, stopped_at=loaded.stopped_at)
        return loaded.app, NodeConfig(
            data=data,
            listen=listen,
            web=web,
            api=True,
            bootstrap=True,
            labels=labels,
            keys=keys,
            compress=compress,
            drain=0,  # a reload must be quick
        )

    def announce(node: Node) -> None:
        send(ready={"address": node.address, "web": node.web_address, **details})

    run_node(prepare, announce, Output(as_json=False), log_level)


def start_in_worker() -> None:
    """Prepare a worker process for a script that would call ``fa.run`` if it were imported."""
    node_logging.start_in_worker()
    import_until_run(Target.parse(os.environ[_TARGET_VARIABLE]))


def _load_or_exit(target: str) -> Loaded:
    try:
        return load(Target.parse(target))
    except (Exception, SystemExit) as error:  # noqa: BLE001  # the user's code may raise anything
        sys.stderr.write(escaped_block(describe_error(error)))
        sys.exit(CODE_FAILED)


def describe_error(error: BaseException) -> str:
    """Format an error of the user's code as Python does, without the frames that imported it."""
    report = traceback.TracebackException.from_exception(error)
    frames = [frame for frame in report.stack if not frame.filename.startswith("<frozen ")]
    while frames and not is_user_code(Path(frames[0].filename)):
        del frames[0]
    if isinstance(error, ConfigurationError) and not frames:
        return f"error: {error}\n"
    report.stack[:] = frames
    return "".join(report.format())


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """Drop the node's routine events, the jump of log time after a break, and parked runs, which
    the supervisor summarizes.
    """
    event = getattr(record, "event", None)
    hidden = (LogTimeLeapt, RunParked, RunDiverged)
    return record.levelno >= logging.WARNING and not isinstance(event, hidden)


def _stop_when_closed(supervisor: socket.socket) -> None:
    """Stop this process when the supervisor's end of the socket closes, even after ``kill -9``."""
    with suppress(OSError):
        supervisor.recv(1)
    os.kill(os.getpid(), signal.SIGTERM)
    threading.Event().wait(KILL_SECONDS)
    # The supervisor gave this process its own session, so its id is also its process group's.
    os.killpg(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    main()
