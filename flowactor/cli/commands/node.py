"""``node``: runs a node of a cluster until it is stopped.

The process goes through these stages:

1. The hash seed is fixed, if necessary by restarting the same command line.
2. The app is imported; an error is reported in one line with file and line number.
3. ``Node`` is entered. The ready line on stdout tells supervisors, tests and the demo the address.
4. SIGTERM or Ctrl-C ends the node cleanly. A second signal, or one before the node serves, cancels
   it at once.

A node never reloads or daemonizes itself, because process managers do that better.

With ``--cores``, the process replaces itself with a supervisor before stage 2. The supervisor runs
the same command line once for each core, and in those processes ``supervised`` is the link to it.
"""

import importlib
import logging
import os
import shlex
import sys
import traceback
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, suppress
from functools import partial
from math import inf, isinf
from pathlib import Path
from types import ModuleType
from typing import Any, Final

import click
import trio

from flowactor._support.garbage import share_one_arena
from flowactor.cli.cores.process import Supervised, find_supervisor, supervise_if_needed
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
from flowactor.cli.hash_seed import fix_hash_seed
from flowactor.cli.init_process import fork_if_init
from flowactor.cli.node_logging import keep_logging, start_logging
from flowactor.cli.options import (
    ADDRESSES_METAVAR,
    Seconds,
    app_option,
    call_to_exit,
    check_addresses,
    json_option,
    keys_option,
)
from flowactor.cli.output import Output, to_json
from flowactor.cli.stop_requests import StopRequests
from flowactor.client.connection.options import parse_addresses
from flowactor.codec.escaping import escaped
from flowactor.concurrency.bridge import refuse_green_threads
from flowactor.concurrency.cpu_limit import usable_cpus
from flowactor.concurrency.trio_runs import run_trio
from flowactor.errors import ConfigurationError, Refused, Unavailable
from flowactor.limits import (
    CORES_MAX,
    DRAIN_SECONDS,
    IDLE_RUNS_MAX,
    STEPS_RUNNING_MAX,
    STOP_SECONDS,
    TASK_DRAIN_SECONDS,
)
from flowactor.machine.owners.waits import Occasion, wait_for
from flowactor.node import Node
from flowactor.node_config import NodeConfig
from flowactor.placement.state import NodeState
from flowactor.script import RunCalled, stopping_at_run
from flowactor.steps import early_asyncio_loop
from flowactor.steps.task_modules import load_project_in_own_process
from flowactor.transport.contacts import DEFAULT_ADDRESS
from flowactor.workflow import App

OTHER_SYSTEM: Final = (
    "flowactor is tested on Linux, and this is %s: use it for development, and do not open or copy"
    " the files of a running node"
)
LEAVING: Final = "node {} is leaving the cluster; another signal stops it immediately"
NOT_LEFT: Final = (
    "the node was stopped before it had left the cluster: start it again with the same directory,"
    " or remove it with `flowactor members remove`"
)
DEFAULT_DRAIN: Final = (
    f"By default, tasks and steps that cannot be repeated get {TASK_DRAIN_SECONDS:g} seconds, and"
    f" other steps {DRAIN_SECONDS:g}."
)
GRACE_SECONDS: Final = 9.3
"""With the default drain, the process ends this long after the signal, even if a step that was cut
off has left threads behind. Docker kills it after 10 s.
"""

addresses_option = partial(click.option, callback=check_addresses, metavar=ADDRESSES_METAVAR)
label_option = click.option(
    "--label",
    "labels",
    multiple=True,
    metavar="LABEL",
    help="Execute the steps that are declared with on=LABEL on this node, instead of on workers."
    " Can be repeated. '*' stands for all labels.",
)
node_keys_option = keys_option(
    "Encrypt values with the keys in this file, created with 'keys add', before storing them. All"
    " nodes need the same keys."
)
compress_option = click.option(
    "--compress", is_flag=True, help="Compress values of 1 KiB or more before storing them."
)
recycle_after_option: Final = click.option(
    "--recycle-after",
    type=click.IntRange(min=1),
    metavar="ATTEMPTS",
    help="Replace a step's process after this many attempts.",
)
recycle_above_option: Final = click.option(
    "--recycle-above",
    type=click.IntRange(min=1),
    metavar="MIB",
    help="Replace a step's process if it uses more memory than this after an attempt.",
)
log_level_option = click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    show_default=True,
    help="Lowest level of events to log on stderr.",
)


def parse_cores(_: click.Context, __: click.Parameter, value: str) -> int:
    """Convert ``--cores`` to a number."""
    if value == "auto":
        return min(usable_cpus(), CORES_MAX)
    if not (value.isascii() and value.isdecimal() and 1 <= int(value) <= CORES_MAX):
        raise click.BadParameter(f"{value!r}: write a number from 1 to {CORES_MAX}, or auto")
    return int(value)


@click.command(
    epilog="""\b
Example:
  python -m flowactor node --listen 127.0.0.1:7400 --data data --app orders:app --bootstrap
"""
)
@click.option(
    "--listen",
    default=DEFAULT_ADDRESS,
    show_default=True,
    metavar="HOST:PORT",
    help="Address to listen on, for other nodes and clients. Port 0 picks a free port.",
)
@click.option(
    "--data",
    required=True,
    type=click.Path(path_type=Path, file_okay=False),
    help="Data directory of this node. Created if it does not exist.",
)
@app_option(
    "The flowactor App with the workflows to run. Modules in the current directory are found."
)
@click.option(
    "--bootstrap", is_flag=True, help="Create a new cluster: of --peers, or of this node alone."
)
@click.option(
    "--take-over",
    default="",
    metavar="CODE",
    help="Confirm that the new cluster replaces the stopped cluster which has the outbox in your"
    " database. A node that needs this code refuses to start, and prints it.",
)
@addresses_option(
    "--join",
    help="Join an existing cluster through any of its nodes. Not with --bootstrap or --peers.",
)
@addresses_option(
    "--peers",
    help="Create a new cluster of these nodes, including this one. Use the same list on"
    " each. The cluster becomes available once all of them are running. Implies"
    " --bootstrap.",
)
@click.option(
    "--advertise",
    metavar="HOST:PORT",
    help="Address at which others reach this node, if it is not --listen. A new node needs"
    " this if it listens on 0.0.0.0. If the node that it joins through cannot connect to"
    " this address, it exits with code 4.",
)
@click.option(
    "--cores",
    default="1",
    show_default=True,
    metavar="N|auto",
    callback=parse_cores,
    help="Use this many CPU cores, with one process each. The further processes listen on the"
    " next ports. 'auto' uses all usable CPUs, within the container's limit.",
)
@click.option(
    "--zone",
    default="",
    envvar="FLOWACTOR_ZONE",
    show_envvar=True,
    metavar="NAME",
    help="Availability zone of this machine. With three zones, the cluster survives the loss of"
    " any one.",
)
@click.option(
    "--leave",
    is_flag=True,
    help="When stopped, first leave the cluster permanently. Exit code 0 then means that it has"
    " left. If that is refused, or this is the last node, the node stops normally and exits with"
    " the code of the refusal.",
)
@click.option(
    "--tls",
    type=click.Path(path_type=Path, file_okay=False),
    envvar="FLOWACTOR_TLS",
    show_envvar=True,
    metavar="DIR",
    help="This node's certificate, from 'cert node'. Peers and clients then need one too.",
)
@click.option(
    "--tls-optional",
    is_flag=True,
    help="Also allow connections without TLS, while a cluster is migrating to TLS.",
)
@click.option(
    "--tokens",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="Require a token from this file, or a certificate, of every client and worker. Create"
    " tokens with 'cert token'.",
)
@click.option(
    "--join-token",
    default="",
    envvar="FLOWACTOR_JOIN_TOKEN",
    show_envvar=True,
    metavar="TOKEN",
    help="An admin's token, to join a cluster that has --tokens and no certificates.",
)
@click.option(
    "--audit",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="Append every client change and every refused request to this file, as JSON lines.",
)
@node_keys_option
@compress_option
@click.option(
    "--insecure",
    is_flag=True,
    help="Allow an address that other machines can reach. Connections are not encrypted.",
)
@click.option(
    "--drain",
    type=Seconds(),
    metavar="SECONDS",
    help="When stopped, wait this long for steps that are running. New work goes to other nodes"
    f" meanwhile. Steps that take longer are cut off. 0 does not wait. {DEFAULT_DRAIN}",
)
@click.option(
    "--slots",
    type=click.IntRange(min=1),
    default=STEPS_RUNNING_MAX,
    show_default=True,
    help="Number of step bodies that run at once on this node. Further steps wait. A step"
    " can take several slots.",
)
@click.option(
    "--processes",
    type=click.IntRange(min=1),
    show_default="the number of usable CPUs",
    help="Number of processes for steps with process=True.",
)
@recycle_after_option
@recycle_above_option
@label_option
@click.option(
    "--idle-runs",
    type=click.IntRange(min=0),
    default=IDLE_RUNS_MAX,
    show_default=True,
    help="Most idle runs to keep in memory. Others are replayed when they wake.",
)
@click.option(
    "--gil-watch/--no-gil-watch",
    default=True,
    show_default=True,
    help="Pause steps and workflow code that hold the GIL for long, so that the node can work.",
)
@click.option(
    "--web",
    metavar="HOST:PORT",
    help="Serve the dashboard at this address. It must be a loopback address unless the"
    " dashboard is protected by --tls, or by --tokens with --insecure.",
)
@click.option(
    "--web-prefix",
    default="",
    metavar="PATH",
    help="Path at which a reverse proxy publishes the dashboard, such as /flows.",
)
@click.option(
    "--api", is_flag=True, help="Serve the app's HTTP API at the --web address, below /api."
)
@click.option(
    "--webhooks",
    is_flag=True,
    help="Let anybody who has the token of a promise resolve it through the HTTP API.",
)
@click.option(
    "--metrics",
    metavar="HOST:PORT",
    help="Serve /metrics, /health, /ready and /safe-to-stop at this address, without a login. It"
    " must be a loopback address unless the node has --tls or --insecure.",
)
@log_level_option
@json_option
def node(
    listen: str,
    data: Path,
    app_path: str,
    bootstrap: bool,
    join: str | None,
    peers: str | None,
    cores: int,
    leave: bool,
    drain: float | None,
    log_level: str,
    as_json: bool,
    **settings: Any,  # the other options have the names of NodeConfig's fields
) -> None:
    """Run a node until Ctrl-C or SIGTERM.

    The first start with a new data directory needs --bootstrap (a cluster of one node), --peers (a
    new cluster of several nodes) or --join (an existing cluster). Later starts need none of them.

    Later starts ignore --bootstrap and --join, and refuse a different --peers list. A node's
    address may change only if it is the only node. --cores may change at any start.

    When stopped, the node lets its running steps and tasks finish (--drain), hands its runs and
    the leadership of its groups to other nodes, and remains a member of the cluster. A second
    signal stops it immediately, which is also safe. If it cannot shut down cleanly, it exits by
    force 10 seconds after the drain, with code 5.
    """
    if join and (bootstrap or peers):
        raise click.UsageError(
            "--join is for an existing cluster: do not combine it with --bootstrap or --peers"
        )
    output = Output(as_json)
    supervised = find_supervisor()

    def prepare() -> tuple[App, NodeConfig]:
        config = NodeConfig(
            listen=listen,
            data=data,
            bootstrap=bootstrap,
            join=parse_addresses(join) if join else (),
            peers=parse_addresses(peers) if peers else (),
            drain=drain,
            leave=leave,
            command="" if settings["join_token"] else shlex.join(sys.orig_argv),
            **settings,
        )
        if supervised is None:
            supervise_if_needed(config, cores, as_json=as_json)
        else:
            config = supervised.own_part(config)
        return load_app(app_path), config

    def announce(running: Node) -> None:
        if supervised is None:
            output.block("\n".join(ready_lines(running, os.getpid(), as_json=as_json)))
        else:
            supervised.report("ready", ready_lines(running, supervised.pid, as_json=as_json))

    run_node(prepare, announce, output, log_level, supervised, leave=leave)


def run_node(
    prepare: Callable[[], tuple[App, NodeConfig]],
    on_ready: Callable[[Node], None],
    output: Output,
    log_level: str,
    supervised: Supervised | None = None,
    *,
    leave: bool = False,
) -> None:
    """Dedicate this process to a node, and exit when the node has stopped.

    Args:
        prepare: imports the app. It is called once signals and logging are set up.
        on_ready: called when the node starts to serve.
        output: for errors; it also determines the format of the log.
        log_level: the value of ``--log-level``.
        supervised: the link to the supervisor, in a process of ``--cores``.
        leave: the value of ``--leave``.
    """
    defer_signals()
    fix_hash_seed(os.environ, os.execve)
    fork_if_init()
    share_one_arena()
    level = logging.getLevelNamesMapping()[log_level.upper()]
    handler = start_logging(
        level, as_json=output.as_json, core=supervised.number if supervised else 0
    )
    if sys.platform != "linux":
        logging.getLogger("flowactor").warning(OTHER_SYSTEM, sys.platform)

    def body() -> Exit:
        # The app is imported before Trio starts: libraries such as anyio would bind the objects
        # that it creates at module level to the node's own event loop.
        with ended_by_signals(Exit.UNAVAILABLE if leave else Exit.OK):
            app, config = prepare()
            finish_loading(app, handler, level)
        reset_signals_in_forks()
        forced_end = ForcedEnd(as_json=output.as_json)
        try:
            code = run_trio(partial(serve, app, config, on_ready, output, forced_end, supervised))
        except BaseException:
            forced_end.at_exit(Exit.NODE_FAILED)
            raise
        finally:
            release_signals()
        forced_end.at_exit(code)
        return code

    with early_asyncio_loop():
        call_to_exit(body if supervised is None else partial(supervised.run, body), output)


def finish_loading(app: App, handler: logging.Handler, level: int) -> None:
    """After the app's import, import the rest of its project. Both may have configured logging."""
    keep_logging(handler, level)
    load_project_in_own_process(app.around)
    keep_logging(handler, level)
    refuse_green_threads()


async def serve(
    app: App,
    config: NodeConfig,
    on_ready: Callable[[Node], None],
    output: Output,
    forced_end: ForcedEnd,
    supervised: Supervised | None = None,
) -> Exit:
    """Run the node until a signal stops it, and return the exit code.

    A signal is a clean exit even before the node is ready. With ``config.leave``, the first signal
    removes the node from the cluster, and nothing less is a clean exit. Leaving is always a clean
    exit, whoever requested it.
    """
    serving = trio.Event()
    stop = trio.Event()
    node = Node(app, config, embedded=False)
    stopped_at = inf
    node.stop_wait = wait_for(Occasion.PLANNED, config.drain)
    node.on_long_wait = forced_end.postpone
    drain = node.stop_wait.step_seconds
    # The time limit after the first signal. Leaving has none, because it hands over all data.
    stop_limit = None if config.leave or isinf(drain) else drain + STOP_SECONDS
    try:
        with trio.open_signal_receiver(*SIGNALS) as signals, ExitStack() as stack:
            is_urgent = None if supervised is None else supervised.is_stop_urgent
            forced_end.follow(SIGNALS, (stop_limit, STOP_SECONDS), StopRequests(is_urgent))
            release_signals()
            async with trio.open_nursery() as nursery:
                handle = partial(handle_signals, is_urgent=is_urgent)
                nursery.start_soon(handle, signals, serving, stop, nursery.cancel_scope)
                async with node as running:
                    stack.enter_context(managed_garbage_collector())
                    serving.set()
                    if supervised is not None:
                        await supervised.wait_for_slots(running, stop)
                    # Keep serving even if stdout is closed.
                    with suppress(BrokenPipeError, Unavailable):
                        on_ready(running)
                    await stop.wait()
                    stopped_at = trio.current_time()
                    if config.leave:
                        output.complain(LEAVING.format(running.node_id))
                # With a longer drain or --leave, Docker's default time limit is too short anyway.
                # The same holds if the node has waited for tasks beyond that limit.
                left = stopped_at + GRACE_SECONDS - trio.current_time()
                is_past_limit = node.stop_wait.has_long_wait and left < -1
                if drain <= DRAIN_SECONDS and not (config.leave or is_past_limit):
                    forced_end.shorten_exit(left)
                nursery.cancel_scope.cancel()
    except* Refused:  # which is not an error for a node that has served and then left on request
        if not (serving.is_set() and has_left(node)):
            raise
    finally:
        if supervised is not None and node.gone is not None:
            supervised.report("gone")
    return _report_end(node, config, output, has_served=serving.is_set())


def _report_end(node: Node, config: NodeConfig, output: Output, *, has_served: bool) -> Exit:
    """Say if the stopped node has left the cluster or failed to, and return the exit code."""
    if config.core and config.core.index:
        return Exit.OK  # the first process speaks for the machine
    if has_served and has_left(node):
        output.complain(f"node {node.node_id} has left the cluster permanently")
    if has_left(node) or not config.leave:
        return Exit.OK
    error = node.leave_error or Unavailable(NOT_LEFT)
    output.error(error)
    return exit_of(error)


def has_left(node: Node) -> bool:
    """True if the node left on request; False if the other nodes evicted it."""
    return node.gone is NodeState.LEFT


async def handle_signals(
    signals: AsyncIterator[int],
    serving: trio.Event,
    stop: trio.Event,
    everything: trio.CancelScope,
    *,
    is_urgent: Callable[[], bool] | None = None,
) -> None:
    """The first request stops a serving node cleanly. A second one, or one before it serves,
    cancels everything. So does an order of the supervisor of ``--cores``; see ``StopRequests``.
    """
    async for _ in signals:
        if stop.is_set() or not serving.is_set() or (is_urgent is not None and is_urgent()):
            everything.cancel()
        stop.set()


def ready_lines(running: Node, pid: int, *, as_json: bool) -> list[str]:
    """Say that the node is ready, with its actual address (the port may have been 0)."""
    where = str(running.config.data)
    web = running.web_address
    metrics = running.metrics_address
    if as_json:
        ready = {
            "event": "ready",
            "node": running.node_id,
            "cluster": running.cluster_id,
            "address": running.address,
            "data": where,
            "pid": pid,
        }
        optional = {"web": web, "metrics": metrics}
        return [to_json(ready | {key: each for key, each in optional.items() if each is not None})]
    name = f"node {running.node_id} of cluster {running.cluster_id}"
    lines = [f"{name} listening on {running.address}, data in {where}"]
    if web is not None:
        lines.append(f"dashboard at {'http' if running.config.tls is None else 'https'}://{web}/")
    if metrics is not None:
        lines.append(f"metrics at http://{metrics}/metrics")
    return list(map(escaped, lines))


def load_app(path: str, option: str = "--app") -> App:
    """Import the ``App`` at ``MODULE:ATTR``. Modules in the current directory are found too.

    Args:
        path: ``MODULE:ATTR``.
        option: the option that contained it, for error messages.

    Raises:
        ConfigurationError: explains in one line what is wrong and where.
    """
    app = load_attribute(path, option, _apps_of)
    if not isinstance(app, App):
        kind = type(app).__name__
        attribute = path.partition(":")[2]
        raise ConfigurationError(
            f"{option} {path!r}: {attribute} is of type {kind}, not a flowactor App"
        )
    return app


def load_attribute(path: str, option: str, hint: Callable[[ModuleType], str] = lambda _: "") -> Any:
    """Import the object at ``MODULE:ATTR``. Raises like ``load_app``; ``hint`` describes what the
    module contains.
    """
    module_name, colon, attribute = path.partition(":")
    if not (module_name and colon and attribute):
        raise ConfigurationError(f"{option} {path!r}: write MODULE:ATTR, as in orders:app")
    if (here := str(Path.cwd())) not in sys.path:
        sys.path.insert(0, here)
    try:
        with stopping_at_run():
            module = importlib.import_module(module_name)
    except RunCalled as call:
        raise ConfigurationError(f"{option} {path!r}: {call.advice()}") from None
    except Exception as error:
        raise ConfigurationError(
            f"{option} {path!r}: {_explain_import_error(module_name, error)}"
        ) from error
    found: Any = module
    for name in attribute.split("."):
        if not hasattr(found, name):
            raise ConfigurationError(
                f"{option} {path!r}: {module_name} has no {attribute!r}{hint(module)}"
            )
        found = getattr(found, name)
    return found


def _apps_of(module: ModuleType) -> str:
    names = [name for name, value in vars(module).items() if isinstance(value, App)]
    return f"; it has the App {', '.join(names)}" if names else "; it has no App"


def _explain_import_error(module_name: str, error: Exception) -> str:
    """Say in one line why the import of the user's module has failed."""
    missing = error.name if isinstance(error, ModuleNotFoundError) else None
    if missing and module_name.endswith(".py"):
        dotted = module_name.removesuffix(".py").replace("/", ".")
        return f"write the name of the module, not of its file: {dotted}:ATTR"
    # The module itself or one of its parent packages is missing, not something that it imports.
    if missing and (module_name + ".").startswith(missing + "."):
        return f"no module {missing!r} in {Path.cwd()} or on the Python path"
    last = traceback.extract_tb(error.__traceback__)[-1]
    return f"importing it failed at {last.filename}:{last.lineno}: {type(error).__name__}: {error}"
