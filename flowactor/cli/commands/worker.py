"""``worker``: executes steps for a cluster until it is stopped."""

import logging
import os
from contextlib import ExitStack, suppress
from functools import partial
from math import isinf
from typing import Any

import click
import trio

from flowactor._support.garbage import share_one_arena
from flowactor.cli.commands.node import (
    DEFAULT_DRAIN,
    finish_loading,
    handle_signals,
    load_app,
    log_level_option,
    recycle_above_option,
    recycle_after_option,
)
from flowactor.cli.early_signals import (
    SIGNALS,
    defer_signals,
    ended_by_signals,
    release_signals,
    reset_signals_in_forks,
)
from flowactor.cli.exit_codes import Exit, exit_of
from flowactor.cli.forced_end import ForcedEnd
from flowactor.cli.garbage import managed_garbage_collector
from flowactor.cli.init_process import fork_if_init
from flowactor.cli.node_logging import start_logging
from flowactor.cli.options import (
    Seconds,
    app_option,
    call_to_exit,
    connect_option,
    json_option,
    tls_option,
    token_option,
)
from flowactor.cli.output import Output
from flowactor.cli.stop_requests import StopRequests
from flowactor.concurrency import single_error
from flowactor.concurrency.trio_runs import run_trio
from flowactor.errors import FlowactorError, Unavailable
from flowactor.limits import (
    STOP_SECONDS,
    WORKER_LEASE_SECONDS,
    WORKER_LEASE_SECONDS_MAX,
    WORKER_LEASE_SECONDS_MIN,
    WORKER_SLOTS,
    WORKER_SLOTS_MAX,
)
from flowactor.machine.owners.waits import HandoverWait, Occasion, wait_for
from flowactor.steps import early_asyncio_loop
from flowactor.worker import Worker


@click.command(
    epilog="""\b
Example:
  python -m flowactor worker --app gpu:app --connect 127.0.0.1:7400 --slots 2 --drain 60
"""
)
@app_option(
    "The flowactor App that lists the steps to execute. Modules in the current directory are found."
)
@connect_option
@click.option(
    "--label",
    "labels",
    multiple=True,
    metavar="LABEL",
    show_default="all labels of the app's steps",
    help="Execute only the steps that are declared with on=LABEL. Can be repeated.",
)
@click.option(
    "--slots",
    type=click.IntRange(1, WORKER_SLOTS_MAX),
    default=WORKER_SLOTS,
    show_default=True,
    help="Number of step bodies that run at once on this worker. A step can take several slots.",
)
@click.option(
    "--processes",
    type=click.IntRange(min=1),
    show_default="the number of usable CPUs",
    help="Number of processes for steps with process=True.",
)
@recycle_after_option
@recycle_above_option
@click.option(
    "--name",
    show_default="the host and the process id",
    help="Name of this worker in views and logs.",
)
@click.option(
    "--lease",
    type=Seconds(WORKER_LEASE_SECONDS_MIN, WORKER_LEASE_SECONDS_MAX),
    default=WORKER_LEASE_SECONDS,
    show_default=True,
    metavar="SECONDS",
    help="After this long without contact, the nodes retry the worker's steps elsewhere, and the"
    " worker cancels them.",
)
@click.option(
    "--drain",
    type=Seconds(),
    metavar="SECONDS",
    help="When stopped, wait this long for steps that are running. No new steps start meanwhile."
    f" {DEFAULT_DRAIN}",
)
@tls_option
@token_option
@log_level_option
@json_option
def worker(
    app_path: str,
    addresses: str,
    drain: float | None,
    log_level: str,
    as_json: bool,
    **settings: Any,  # the other options have the names of Worker's arguments
) -> None:
    """Execute steps with a label until Ctrl-C or SIGTERM.

    A worker needs no disk and no open port. It connects to one of the given nodes, learns the
    addresses of the others, and takes the steps that they offer. It keeps trying while no node can
    be reached. If the nodes refuse it at its start, it exits with code 4.

    When stopped, the worker takes no new steps and waits for the running ones (--drain). Steps that
    are still running after that, or after a second signal, are retried on another worker.
    """
    output = Output(as_json)
    defer_signals()
    fork_if_init()
    share_one_arena()
    level = logging.getLevelNamesMapping()[log_level.upper()]
    handler = start_logging(level, as_json=as_json)

    def body() -> Exit:
        with ended_by_signals():  # the app is imported before Trio starts, as for a node
            running = Worker(load_app(app_path), addresses, drain=drain, **settings)
            finish_loading(running.app, handler, level)
        reset_signals_in_forks()
        forced_end = ForcedEnd(as_json=as_json)
        wait = wait_for(Occasion.PLANNED, drain)
        code = Exit.NODE_FAILED
        try:
            code = run_trio(partial(_serve, running, wait, output, forced_end))
        except FlowactorError as error:
            code = exit_of(error)
            raise
        finally:
            release_signals()
            forced_end.at_exit(code)
        return code

    with early_asyncio_loop():
        call_to_exit(body, output)


async def _serve(worker: Worker, wait: HandoverWait, output: Output, forced_end: ForcedEnd) -> Exit:
    serving = trio.Event()
    stop = trio.Event()
    drain = wait.step_seconds
    with trio.open_signal_receiver(*SIGNALS) as signals, single_error(), ExitStack() as stack:
        stop_limit = None if isinf(drain) else drain + STOP_SECONDS
        forced_end.follow(SIGNALS, (stop_limit, STOP_SECONDS), StopRequests())
        release_signals()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(handle_signals, signals, serving, stop, nursery.cancel_scope)
            async with worker.serve():
                stack.enter_context(managed_garbage_collector())
                serving.set()
                with suppress(BrokenPipeError, Unavailable):  # it keeps working without stdout
                    _announce(worker, output)
                await stop.wait()
                logging.getLogger("flowactor").info(
                    "worker %s is stopping, and waits up to %g s for its running steps."
                    " A second signal cancels them",
                    worker.name,
                    drain,
                )
                await worker.drain_by(wait, forced_end.postpone)
            nursery.cancel_scope.cancel()
    return Exit.OK


def _announce(worker: Worker, output: Output) -> None:
    if output.as_json:
        labels = list(worker.labels)
        output.json_line(
            {"event": "ready", "worker": worker.name, "labels": labels, "pid": os.getpid()}
        )
    else:
        state = "takes steps" if worker.nodes else "is not connected yet, and will take steps"
        noun = "label" if len(worker.labels) == 1 else "labels"
        output.text(f"worker {worker.name} {state} with the {noun} {', '.join(worker.labels)}")
