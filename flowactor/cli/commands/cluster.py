"""Commands about the whole cluster: ``events``, ``status`` and ``workers``."""

from collections.abc import AsyncIterator
from typing import Final

import click
import trio

from flowactor.cli import cluster_tables, run_tables
from flowactor.cli.exit_codes import Exit
from flowactor.cli.options import (
    Security,
    client_command,
    connect_option,
    json_option,
    run_to_exit,
    security_options,
)
from flowactor.cli.output import Output, is_read
from flowactor.cli.survey import stopped_groups, survey
from flowactor.client import Client
from flowactor.client.connection.options import parse_addresses
from flowactor.client.views import cluster as cluster_views
from flowactor.client.views import runs as run_views
from flowactor.protocol.requests import EventView

READER_SECONDS: Final = 0.5
"""Interval at which ``events`` checks that somebody still reads its output."""


@click.command()
@click.argument("workflow_id", metavar="[ID]", required=False)
@click.option(
    "--from-now",
    is_flag=True,
    help="Skip past events. The command then runs until Ctrl-C, even with ID.",
)
@click.option("--limit", type=click.IntRange(min=1), help="Stop after this many events.")
@client_command
async def events(
    client: Client, output: Output, workflow_id: str | None, from_now: bool, limit: int | None
) -> None:
    """Print events as they happen.

    Prints the events of all runs, or with ID the events of one workflow until it ends. Stop with
    Ctrl-C.

    No event is dropped if the reader is slow. If a run has moved to another group, its earlier
    events are shown only with ID.
    """
    source: AsyncIterator[EventView] = client.events(from_now=from_now)
    if workflow_id is not None and not from_now:
        source = client.get_handle(workflow_id).events()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(end_with_reader, nursery.cancel_scope)
        await follow(source, output, workflow_id, limit)
        nursery.cancel_scope.cancel()


async def end_with_reader(following: trio.CancelScope) -> None:
    """Stop following when nobody reads the output any more, even if nothing happens."""
    while is_read():  # noqa: ASYNC110  # there is no event to wait for
        await trio.sleep(READER_SECONDS)
    following.cancel()


async def follow(
    source: AsyncIterator[EventView], output: Output, workflow_id: str | None, limit: int | None
) -> None:
    """Print events until there are no more, or ``limit`` were printed."""
    count = 0
    async for event in source:
        if workflow_id in (None, event.workflow_id):
            show_event(output, event)
            count += 1
        if count == limit:
            return


def show_event(output: Output, event: EventView) -> None:
    """Print an event as one line."""
    if output.as_json:
        output.json_line(run_views.event(event))
    else:
        output.text(run_tables.event_line(event))


@click.command()
@connect_option
@security_options
@json_option
def status(addresses: str, security: Security, as_json: bool) -> None:
    """Show the nodes and groups of the cluster.

    Also shows the leader of each group, and how many entries its followers are behind. Ends with
    the problems and what to do about them: parked runs, failing schedules, stalled queues, failed
    actor messages, steps without a worker, and groups that one more failure would stop. Exit code 6
    if a group cannot commit, for example because it has lost its majority or its disks are full.

    Works without a majority too. The node that is asked collects what the other nodes
    know, and waits up to a second for them, so every node gives the same answer. The command
    asks all nodes in --connect, and shows the first answer that has a majority in every group.
    """
    output = Output(as_json)

    async def body() -> Exit:
        view = await survey(parse_addresses(addresses), security)
        if output.as_json:
            output.document(cluster_views.cluster(view))
        else:
            cluster_tables.print_cluster(output, view)
        return Exit.NO_MAJORITY if stopped_groups(view) else Exit.OK

    run_to_exit(body, output)


@click.command()
@client_command
async def workers(client: Client, output: Output) -> None:
    """Show the connected workers, and the steps that wait for them.

    The node that is asked adds up what all nodes report. A worker gets steps only from the nodes
    to which it is connected, so its column NODES should list all of them.
    """
    view = await client.workers()
    if output.as_json:
        output.document(cluster_views.workers(view))
    else:
        cluster_tables.print_workers(output, view)
