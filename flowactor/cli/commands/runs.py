"""Commands about runs: start, result, show, signal, query, and those that control a run.

``@client_command`` adds the connection options and ``--json``, passes a connected ``client`` and an
``output`` to the function, and turns its result or error into the exit code.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, get_args

import attrs
import click

from flowactor._support.durations import parse_duration
from flowactor.cli import run_tables
from flowactor.cli.commands.bulk import act_on_all, one_or_all
from flowactor.cli.commands.queues import place_options
from flowactor.cli.exit_codes import Exit
from flowactor.cli.options import Seconds, arguments, client_command, run_option
from flowactor.cli.output import Output, to_json
from flowactor.cli.run_tables import print_family
from flowactor.client import ActorHandle, Client, WorkflowHandle
from flowactor.client.calls.results import check_readable
from flowactor.client.calls.start_policy import IfClosed, IfRunning
from flowactor.client.family import read_tree
from flowactor.client.queue_lines import lines_of
from flowactor.client.views import runs as run_views
from flowactor.client.views.json_shapes import payload
from flowactor.errors import InvalidInput, NotFound
from flowactor.identity import ACTOR_VERSION, actor_of
from flowactor.machine.replies import RunStatus
from flowactor.machine.requests import DeleteRun, RunControl
from flowactor.protocol.refusal_kinds import is_unknown_query
from flowactor.protocol.requests import Ended, SignalJson
from flowactor.workflow import Retention
from flowactor.workflow.names import checked_signal_id

_FAILED_SHOWN: Final = 100
"""``show`` lists this many failed messages of an actor."""

workflow_id = click.argument("workflow_id", metavar="ID")
reason = click.option("--reason", default="", help="A reason for the run's history.")
message_number = click.option(
    "--message",
    "number",
    type=click.IntRange(min=1),
    help="The number of one failed message, as 'show' lists it. Default: all of them.",
)
wait_seconds = click.option(
    "--timeout",
    type=Seconds(),
    help="Seconds to wait for the result. Default: no limit.",
)


@click.command()
@click.argument("workflow_type", metavar="TYPE")
@arguments
@click.option(
    "--id",
    "workflow_id",
    help="Workflow id. Starting it again returns the same run. Default: random. Different"
    " arguments are refused.",
)
@click.option(
    "--version",
    type=click.IntRange(min=0),
    default=0,
    help="Version of the workflow; 0 means the newest.",
)
@click.option(
    "--run-timeout",
    type=Seconds(positive=True),
    help="End the run as timed out after this many seconds.",
)
@click.option(
    "--attribute",
    "attributes",
    multiple=True,
    metavar="NAME=VALUE",
    help="A search attribute of the run. May be repeated. The value is a string.",
)
@click.option(
    "--retention",
    metavar="AGE[,AGE]",
    help="Delete the run this long after it ends, such as 7d. With 7d,90d, runs that did not"
    " complete are kept for 90 days. 'forever' keeps the run. Default: the app's"
    " retention.",
)
@place_options
@click.option(
    "--if-running",
    type=click.Choice(get_args(IfRunning)),
    help="What to do if the id has an open run.",
)
@click.option(
    "--if-closed",
    type=click.Choice(get_args(IfClosed)),
    help="What to do if the id has a closed run.",
)
@click.option("--delay", type=Seconds(finite=True), help="Delay the start by this many seconds.")
@click.option("--wait", is_flag=True, help="Wait for the result, like the command 'result'.")
@wait_seconds
@client_command
async def start(
    client: Client,
    output: Output,
    workflow_type: str,
    arguments_json: str,
    workflow_id: str | None,
    version: int,
    run_timeout: float | None,
    if_running: IfRunning | None,
    if_closed: IfClosed | None,
    delay: float | None,
    attributes: tuple[str, ...],
    retention: str | None,
    queue: str | None,
    queue_key: str | None,
    priority: int | None,
    wait: bool,
    timeout: float | None,
) -> Exit | None:
    """Start a workflow of type TYPE.

    JSON is an array with its arguments, or a single argument; - reads it from stdin, @FILE from a
    file.
    """
    started = await client.start_json(
        workflow_type,
        arguments_json,
        id=workflow_id,
        version=version,
        timeout=run_timeout,
        if_running=if_running,
        if_closed=if_closed,
        delay=delay,
        attributes=_attributes(attributes),
        retention=None if retention is None else _retention(retention),
        queue=queue,
        key=queue_key,
        priority=priority,
    )
    if wait:
        handle = client.get_handle(started.workflow_id, started.run_id)
        return show_end(output, handle, await handle.wait(timeout))
    if output.as_json:
        output.document(run_views.started(started))
    else:
        word = "started" if started.created else "was started before"
        output.text(f"{started.workflow_id} {word} (run {started.run_id}, v{started.version})")
    return None


@click.command()
@workflow_id
@run_option
@wait_seconds
@client_command
async def result(
    client: Client, output: Output, workflow_id: str, run_id: str, timeout: float | None
) -> Exit | None:
    """Wait until a run ends, and print its result.

    With --timeout 0, only checks whether the run has ended. If the timeout passes while the run is
    parked, the error includes the reason.
    """
    handle = client.get_handle(workflow_id, run_id)
    return show_end(output, handle, await handle.wait(timeout))


def _attributes(given: tuple[str, ...]) -> dict[str, str]:
    if wrong := [text for text in given if "=" not in text]:
        raise InvalidInput(f"--attribute {wrong[0]:.80}: write NAME=VALUE")
    return dict(text.split("=", 1) for text in given)


def _retention(text: str) -> Retention:
    """Parse ``AGE`` or ``COMPLETED_AGE,FAILED_AGE``. The age "forever" becomes None."""
    words = text.split(",", 1)
    if any(parse_duration(word) is None and word != "forever" for word in words):
        raise InvalidInput(f"--retention {text:.80}: write an age such as 15m or 7d, or forever")
    return Retention(completed=parse_duration(words[0]), failed=parse_duration(words[-1]))


def show_end(output: Output, handle: WorkflowHandle[object], ended: Ended) -> Exit:
    """Print how a run ended, and return the exit code. Raises like ``check_readable``."""
    check_readable(ended)
    completed = ended.status is RunStatus.COMPLETED
    if output.as_json:
        output.document(run_views.ended(handle.id, ended))
    elif completed:
        output.text(to_json(payload(ended.result)))
    else:
        output.block(run_views.ended_text(handle.id, ended), to_stderr=True)
    return Exit.OK if completed else Exit.RUN_ENDED_BADLY


@click.command()
@workflow_id
@run_option
@click.option(
    "--limit",
    type=click.IntRange(min=0),
    default=100,
    help="Number of most recent events to show. Default: 100. At most 1000; 0 shows none.",
)
@click.option("--graph", is_flag=True, help="Draw the progress of each node of a graph workflow.")
@click.option(
    "--failed-after",
    metavar="NUMBER",
    type=click.IntRange(min=0),
    default=0,
    help="List the failed messages of an actor that come after this one.",
)
@client_command
async def show(
    client: Client,
    output: Output,
    workflow_id: str,
    run_id: str,
    limit: int,
    graph: bool,
    failed_after: int,
) -> None:
    """Show a run in detail: owner, steps, timers, children, history.

    Steps are shown with their attempts and their last failure. The output also has the run's
    variables and its undelivered messages.
    """
    handle = client.get_handle(workflow_id, run_id)
    nodes = await graph_of(handle) if graph else None
    if nodes is not None and not output.as_json:
        for line in draw_graph(nodes):
            output.text(line)
        return
    view = await handle.describe()
    has_failed = view.status is RunStatus.FAILED
    failure = (await handle.wait(0)).failure if has_failed else None
    history = await handle.history(limit) if limit else ()
    tree = await read_tree(client, view)
    failed_messages = []
    if view.failed_messages:
        actor = ActorHandle[Any](handle)
        failed_messages = await actor.failed_messages(after=failed_after, limit=_FAILED_SHOWN)
    if output.as_json:
        document = run_views.run_in_full(view, failure, tree)
        if view.version == ACTOR_VERSION:
            document["failed_message_count"] = view.failed_messages
            document["failed_messages"] = list(map(run_views.failed_message, failed_messages))
        document |= {"history": [run_views.event(event) for event in history]}
        output.document(document if nodes is None else document | {"graph": nodes})
        return
    run_tables.print_run(output, view, failure)
    if not view.steps:
        run_tables.print_logged_attempt(output, history)
    run_tables.print_lines(output, view, await lines_of(client, view))
    if failed_messages:
        run_tables.print_failed_messages(output, view, failed_messages)
    print_family(output, view, tree)
    if history:
        output.table("history", run_tables.EVENT_COLUMNS, map(run_tables.event_row, history))


@click.command()
@workflow_id
@click.argument("name")
@arguments
@click.option(
    "--id",
    "signal_id",
    help="Id that makes the signal safe to repeat: it is delivered once within 4 days.",
)
@run_option
@client_command
async def signal(
    client: Client,
    output: Output,
    workflow_id: str,
    name: str,
    arguments_json: str,
    signal_id: str | None,
    run_id: str,
) -> None:
    """Send the signal NAME to a run.

    JSON is an array with its arguments, or a single argument; - reads it from stdin, @FILE from a
    file.

    Returns when the signal is recorded, which is before the run's code has handled it. A parked run
    receives the signal when it continues.
    """
    changed = await client.get_handle(workflow_id, run_id).control(
        SignalJson, name=name, arguments=arguments_json, id=checked_signal_id(signal_id)
    )
    if output.as_json:
        output.document({"id": workflow_id, "changed": changed})
    else:
        output.text(f"{workflow_id}: signal {name} {'recorded' if changed else 'already received'}")


@click.command()
@workflow_id
@click.argument("name")
@arguments
@run_option
@client_command
async def query(
    client: Client, output: Output, workflow_id: str, name: str, arguments_json: str, run_id: str
) -> None:
    """Call the query NAME of a run and print the answer. Changes nothing.

    JSON is an array with its arguments, or a single argument; - reads it from stdin, @FILE from a
    file.

    A query also works after the run has ended.
    """
    value = await client.get_handle(workflow_id, run_id).query_json(name, arguments_json)
    if output.as_json:
        output.document({"id": workflow_id, "query": name, "value": value})
    else:
        output.text(to_json(value))


_doubtful_call: Final = click.option(
    "--call",
    default="",
    metavar="NAME",
    help="Only decide if the doubtful call has this key, such as pay#2, or this step.",
)
_remaining_calls: Final = click.option(
    "--remaining",
    is_flag=True,
    help="Also for the later calls of that step, except directly after a call that had failed.",
)


def control_command(control: type[RunControl]) -> click.Command:
    """Build a command such as ``cancel``, ``terminate``, ``pause``, ``delete`` or ``reuse``.

    ``control`` is the class of the request, whose answer only says whether anything changed. It
    provides the command's name, help text and messages. Its fields determine the extra options
    (``--reason``, ``--message``, ``--call`` and ``--remaining``), whose values arrive in ``given``.

    ``one_or_all`` adds the parameters that select the runs: either ``workflow_id`` and ``run_id``
    for one run, or the search ``where`` for many, with ``yes`` to skip the confirmation.
    """
    takes_reason = "reason" in attrs.fields_dict(control)

    async def command(
        client: Client,
        output: Output,
        workflow_id: str,
        run_id: str,
        where: str | None,
        yes: bool,
        **given: Any,
    ) -> Exit:
        if where is not None:
            if run_id:
                raise InvalidInput("--run is for one run, not for --where")
            if given.pop("number", None):
                raise InvalidInput("--message is for one actor, not for --where")
            if "call" in given:
                # All bulk actions share the same generic parameters. For reuse and rerun, ``name``
                # carries --call, and ``option`` is "remaining" or empty.
                given = {"name": given["call"], "option": "remaining" if given["remaining"] else ""}
            return await act_on_all(client, output, control.command, where, yes, **given)
        handle = client.get_handle(workflow_id, run_id)
        # An id such as Cart/alice may belong to a keyed actor, which is deleted in its own way.
        (name, key) = actor_of(workflow_id)
        if control is DeleteRun and key and (await handle.describe()).version == ACTOR_VERSION:
            changed = await client.get_actor(name, key).delete()
        else:
            changed = await handle.control(control, **given)
        if output.as_json:
            output.document({"id": workflow_id, "changed": changed})
        else:
            output.text(f"{workflow_id}: {control.done if changed else control.otherwise}")
        return Exit.OK

    made = client_command(command)
    if "number" in attrs.fields_dict(control):
        made = message_number(made)
    if "call" in attrs.fields_dict(control):
        made = _doubtful_call(_remaining_calls(made))
    made = one_or_all(reason(made) if takes_reason else made)
    return click.command(name=control.command, help=control.__doc__)(made)


# -- the drawing of a graph ------------------------------------------------------------------------

SYMBOLS: Final = {"waiting": " ", "running": ">", "done": "x", "failed": "!", "stopped": "-"}
"""The sign of each state. An unknown one is shown by its first letter."""


async def graph_of(handle: WorkflowHandle[object]) -> list[dict[str, Any]]:
    """The nodes of a run, from its query ``progress``.

    Raises:
        NotFound: the run's workflow is not a graph.
    """
    try:
        nodes: list[dict[str, Any]] = await handle.query_json("progress", "[]")
    except NotFound as error:
        if not is_unknown_query(error):
            raise
        raise NotFound(f"{handle.id} is not the run of a graph: {error}") from None
    return nodes


def draw_graph(nodes: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """The lines of the drawing. Each node is to the right of those whose values it gets.

    In ``nodes``, each node must come after the nodes that its ``"after"`` names.
    """
    depths: dict[str, int] = {}
    for node in nodes:
        depths[node["name"]] = 1 + max((depths.get(name, -1) for name in node["after"]), default=-1)
    names = [f"{'  ' * depths[node['name']]}{node['name']}" for node in nodes]
    sources = [", ".join(node["after"]) for node in nodes]
    name_width = max(map(len, names), default=0)
    arrow_width = len("<- ") + max(map(len, sources), default=0)
    for node, name, source in zip(nodes, names, sources, strict=True):
        arrow = f"<- {source}" if source else ""
        symbol = SYMBOLS.get(node["state"], node["state"][:1])
        yield f"[{symbol}] {name:{name_width}}  {arrow:{arrow_width}}  {node['note']}".rstrip()
    done = sum(node["state"] == "done" for node in nodes)
    yield f"{done} of {len(nodes)} nodes are done"
