"""``members``: the nodes of the cluster and their roles."""

from collections.abc import Callable
from functools import partial
from typing import Final, Literal

import click
import trio

from flowactor.cli import cluster_tables
from flowactor.cli.options import Seconds, client_command
from flowactor.cli.output import Output
from flowactor.client import Client
from flowactor.client.views import cluster as cluster_views
from flowactor.errors import DeadlineExceeded, InvalidInput
from flowactor.placement.state import MANAGEMENT_GROUP, NodeState
from flowactor.protocol.views import ClusterView

POLL_SECONDS: Final = 0.1

node_argument = partial(click.argument, "node", metavar="NODE", type=click.IntRange(min=1))
wait_option = click.option(
    "--wait", is_flag=True, help="Wait until the change is complete, not only accepted."
)
timeout_option = click.option(
    "--timeout",
    type=Seconds(),
    help="With --wait: maximum seconds to wait. Default: no limit.",
)


@click.group()
def members() -> None:
    """Show and change the nodes of the cluster.

    A change is decided when the command returns. The cluster then carries it out step by step, even
    if a node crashes.
    """


@members.command("list")
@client_command
async def list_members(client: Client, output: Output) -> None:
    """Show the nodes with their state, role and runs."""
    view = await client.cluster.view(everywhere=True)
    if output.as_json:
        output.document(cluster_views.members(view))
    else:
        cluster_tables.print_members(output, view)


def require_group(_: click.Context, __: click.Parameter, value: int | None) -> int:
    """Require ``--group``. Without it, the user is probably looking for the way to add a node."""
    if value is None:
        raise click.UsageError(
            "--group is missing. To add a new node to the cluster, start it with"
            " `node --join HOST:PORT`, the address of any node of the cluster"
        )
    return value


@members.command()
@node_argument()
@click.option(
    "--group",
    type=click.IntRange(min=1),
    callback=require_group,
    help="The execution group to add it to.",
)
@client_command
async def add(client: Client, output: Output, node: int, group: int) -> None:
    """Add NODE, a node of the cluster, to an execution group.

    To add a new node to the cluster itself, start it with 'node --join HOST:PORT'.

    From then on, you choose the members of that group.
    """
    changed = await client.cluster.add_to_group(group, node)
    message = f"node {node} will be in group {group}"
    print_result(
        output, node, changed, message, f"node {node} is already assigned to group {group}"
    )


@members.command()
@node_argument()
@click.option(
    "--group", type=click.IntRange(min=1), help="Remove it only from this execution group."
)
@wait_option
@timeout_option
@client_command
async def remove(
    client: Client,
    output: Output,
    node: int,
    group: int | None,
    wait: bool,
    timeout: float | None,
) -> None:
    """Remove NODE from the cluster permanently.

    A live node first hands over all of its data, then stops. A node that does not answer is removed
    at once. All processes of its --cores go with it, unless NODE is a silent process of a running
    machine. With --group, NODE only leaves that group.

    A removed node can only join again as a new node, with an empty directory. The removal is
    refused for the last node, and while a group needs the silent node for its majority.
    """
    if group is not None:
        changed = await client.cluster.remove_from_group(group, node)
        has_left = partial(is_out_of_group, node=node, group=group)
        what = f"group {group}"
    else:
        nodes = (await client.cluster.view()).nodes
        machine = next((each.machine for each in nodes if each.node == node), 0)
        changed = await client.cluster.remove(node)
        if machine and not is_gone(await client.cluster.view(), node=node):
            output.complain(f"node {node} is a process of node {machine}, which leaves as a whole")
            node = machine  # the first process leaves last
        has_left = partial(is_out, node=node)
        what = "the cluster"
    if wait:
        await until(
            client, has_left, timeout, f"node {node} has not left {what} yet; the removal continues"
        )
        print_result(output, node, changed, f"node {node} has left {what}")
    elif group is None and is_gone(await client.cluster.view(), node=node):
        print_result(output, node, changed, f"node {node} is permanently removed from the cluster")
    else:
        message = f"node {node} is already leaving {what}, or has left it"
        print_result(output, node, changed, f"node {node} is leaving {what}", message)


def is_gone(view: ClusterView, *, node: int) -> bool:
    """True if the node is no longer a member, even if a group has not applied that yet."""
    gone = {state.value for state in NodeState if state.is_gone}
    return all(each.node != node or each.state in gone for each in view.nodes)


def is_out(view: ClusterView, *, node: int) -> bool:
    """True once the removal is complete: the node is in no group, and is no longer listed.
    ``is_gone`` becomes true earlier.
    """
    inside = {member for group in view.groups for member in (*group.voters, *group.learners)}
    return node not in inside.union(each.node for each in view.nodes)


def is_out_of_group(view: ClusterView, *, node: int, group: int) -> bool:
    """True if the node is not in the group."""
    return all(
        node not in (*each.members, *each.voters, *each.learners)
        for each in view.placements
        if each.group == group
    )


async def until(
    client: Client, done: Callable[[ClusterView], bool], timeout: float | None, late: str
) -> None:
    """Poll until the cluster is in the given state.

    Raises:
        DeadlineExceeded: the state was not reached in ``timeout`` seconds. ``late`` is the message.
    """
    with trio.move_on_after(float("inf") if timeout is None else timeout):
        while True:
            if done(await client.cluster.view()):
                return
            await trio.sleep(POLL_SECONDS)
    raise DeadlineExceeded(late)


def print_result(
    output: Output, node: int, changed: bool, done: str, was: str | None = None
) -> None:
    """Print the result of a command about a node: ``done``, or ``was`` if nothing had to change."""
    if output.as_json:
        output.document({"node": node, "changed": changed})
    else:
        output.text(done if changed or was is None else was)


# -- roles ----------------------------------------------------------------------------------------


async def pin(
    client: Client, output: Output, node: int, role: Literal["voter", "learner", "none"]
) -> None:
    """Set whether a node votes in the management group. "none" lets the engine decide."""
    changed = await client.cluster.pin(node, role)
    message = {
        "voter": f"node {node} will vote in the management group",
        "learner": f"node {node} will not vote in the management group",
        "none": f"the engine decides whether node {node} votes in the management group",
    }
    print_result(output, node, changed, message[role])


@members.command()
@node_argument()
@client_command
async def promote(client: Client, output: Output, node: int) -> None:
    """Let NODE vote in the management group, until 'unpin'."""
    await pin(client, output, node, "voter")


@members.command()
@node_argument()
@client_command
async def demote(client: Client, output: Output, node: int) -> None:
    """Make NODE a non-voting member of the management group, until 'unpin'."""
    await pin(client, output, node, "learner")


@members.command()
@node_argument()
@client_command
async def unpin(client: Client, output: Output, node: int) -> None:
    """Undo 'promote' or 'demote' of NODE. The engine decides again whether it votes."""
    await pin(client, output, node, "none")


@members.command()
@node_argument()
@click.option(
    "--group",
    type=click.IntRange(min=0),
    help="Only in this group (0: the management group). Default: all in which it votes.",
)
@client_command
async def transfer(client: Client, output: Output, node: int, group: int | None) -> None:
    """Make NODE the leader of its groups. It must be a voter. Returns when it leads.

    Fails immediately if the node does not answer, and within seconds if it lags or does not take
    over. Writes wait for at most a second.
    """
    chosen = voted_in(await client.cluster.view(), node) if group is None else [group]
    if not chosen:
        raise InvalidInput(
            f"node {node} votes in no group, so it cannot lead one: `groups list` shows the"
            " voters of each group"
        )
    changed = [number for number in chosen if await client.cluster.transfer(number, node)]
    if output.as_json:
        output.document({"node": node, "groups": chosen, "changed": bool(changed)})
    else:
        for number in chosen:
            already = "" if number in changed else ", as before"
            output.text(f"node {node} leads group {number}{already}")


def voted_in(view: ClusterView, node: int) -> list[int]:
    """The groups that the node can lead."""
    voters = {each.group: each.voters for each in view.placements}
    voters |= {each.group: each.voters for each in view.groups if each.group == MANAGEMENT_GROUP}
    return sorted(group for group, nodes in voters.items() if node in nodes)
