"""``groups``: the execution groups of the cluster, and which workflow ids each serves."""

from collections.abc import Mapping
from functools import partial
from itertools import chain
from typing import Final

import click

from flowactor._support.durations import DURATION_EXAMPLES, parse_duration
from flowactor.cli import cluster_tables
from flowactor.cli.commands.members import timeout_option, until, wait_option
from flowactor.cli.options import client_command
from flowactor.cli.output import Output
from flowactor.client import Client
from flowactor.client.views import cluster as cluster_views
from flowactor.identity import slot_of
from flowactor.limits import SLOTS
from flowactor.placement.settings import AUTOMATIC
from flowactor.protocol.views import ClusterView

MEANINGS: Final[Mapping[str, str]] = {
    "group_size_target": "nodes that a group should have",
    "group_size_min": "size below which a group takes a node from a larger group",
    "group_size_max": "size at which a group is split",
    "split_size": "nodes that a split moves to the new group",
    "drain_threshold_thousandths": ("groups per 1000 replicas above which one group is drained"),
    "group_count_min": "active groups below which the engine drains none",
    "shared": "0 or 1: a node may be in several groups",
    "automatic": "1: the engine places nodes; 0: it only replaces nodes that leave or fail",
    "balanced": "0 or 1: keep the number of slots equal in all groups",
    "slots_per_move": "slots that balancing and draining may freeze at the same time",
    "replace_after_seconds": "seconds after which a silent node is replaced; 0: never",
    "management_voters_max": "maximum number of voters in the management group",
    "failures": "machines that the cluster can lose; auto: 1 with three machines, 2 with five",
    "new_group_after_seconds": "seconds that a new machine waits for a group of its own",
}
"""The unit and the meaning of each setting."""

group_argument = partial(click.argument, "group", metavar="GROUP", type=click.IntRange(min=1))


@click.group()
def groups() -> None:
    """Show and change the groups among which runs are distributed.

    Each group replicates the runs whose workflow ids fall in its hash slots. The engine creates,
    fills and balances groups automatically.

    It never deletes a group that you made with 'create' or 'split', or the group that you split.
    Use 'drain' for that.
    """


@groups.command("list")
@client_command
async def list_groups(client: Client, output: Output) -> None:
    """Show the groups with their nodes, slots and runs."""
    view = await client.cluster.view(everywhere=True)
    if output.as_json:
        output.document(cluster_views.groups(view))
    else:
        cluster_tables.print_groups(output, view)


@groups.command()
@click.argument("nodes", metavar="NODE...", type=click.IntRange(min=1), nargs=-1, required=True)
@client_command
async def create(client: Client, output: Output, nodes: tuple[int, ...]) -> None:
    """Create a group on exactly these NODEs.

    Hash slots and their runs are then moved to it.
    """
    new = await client.cluster.create(nodes)
    if output.as_json:
        output.document({"group": new, "members": sorted(set(nodes))})
    else:
        output.text(f"created group {new}")


@groups.command()
@group_argument()
@client_command
async def split(client: Client, output: Output, group: int) -> None:
    """Create a group that takes over part of GROUP.

    It is created on the least loaded nodes. Hash slots and their runs are then moved to it.
    """
    new = await client.cluster.split(group)
    if output.as_json:
        output.document({"group": new, "from": group})
    else:
        output.text(f"created group {new} from group {group}")


@groups.command()
@group_argument()
@wait_option
@timeout_option
@client_command
async def drain(
    client: Client, output: Output, group: int, wait: bool, timeout: float | None
) -> None:
    """Move everything in GROUP to other groups, then delete GROUP.

    Refused for the only execution group.
    """
    changed = await client.cluster.drain(group)
    if wait:
        late = f"group {group} is not empty yet; draining continues"
        await until(client, partial(has_ended, group=group), timeout, late)
    if output.as_json:
        output.document({"group": group, "changed": changed})
    else:
        output.text(f"group {group} is deleted" if wait else f"group {group} is being drained")


def has_ended(view: ClusterView, *, group: int) -> bool:
    return all(each.group != group for each in view.placements)


def parse_slots(_: click.Context, __: click.Parameter, value: str | None) -> tuple[int, ...]:
    """Convert ``0-99,512`` to slot numbers."""
    ranges = []
    for part in (value or "").split(","):
        first, dash, last = part.partition("-")
        if not part:
            continue
        if not first.strip().isdecimal() or (dash and not last.strip().isdecimal()):
            raise click.BadParameter(f"{part!r} is not a slot or a range of slots: write 0-99,512")
        low, high = int(first), int(last or first)
        if high < low:
            raise click.BadParameter(
                f"{part!r}: slots are numbered from 0 to {SLOTS - 1}, and a range must be ascending"
            )
        if high >= SLOTS:
            raise click.BadParameter(f"{part!r}: slots are numbered from 0 to {SLOTS - 1}")
        ranges.append(range(low, high + 1))
    return tuple(chain.from_iterable(ranges))


def require_selection(
    context: click.Context, _: click.Parameter, value: tuple[str, ...]
) -> tuple[str, ...]:
    """Require ``--slots`` or ``--workflow``. ``--slots`` is parsed first."""
    if not value and not context.params["slots"]:
        raise click.UsageError("select what to move: --slots, --workflow or both")
    return value


@groups.command()
@group_argument()
@click.option(
    "--slots",
    callback=parse_slots,
    is_eager=True,
    metavar="N[-N][,...]",
    help="The slots to move, such as 0-99,512.",
)
@click.option(
    "--workflow",
    "workflow_ids",
    callback=require_selection,
    metavar="ID",
    multiple=True,
    help="Move the slot of this workflow id. May be repeated.",
)
@client_command
async def move(
    client: Client,
    output: Output,
    group: int,
    slots: tuple[int, ...],
    workflow_ids: tuple[str, ...],
) -> None:
    """Move hash slots and their runs to GROUP.

    Workflow ids are hashed into 1024 slots. Select slots by number, by a workflow id, or
    both.

    A group that was just created gets a few seconds to elect a leader. The move is refused if a
    slot is already moving elsewhere. Afterwards, the cluster still balances the number of slots in
    each group.
    """
    chosen = sorted({*slots, *map(slot_of, workflow_ids)})
    changed = await client.cluster.move(chosen, group)
    if output.as_json:
        output.document({"group": group, "slots": chosen, "changed": changed})
    elif changed:
        output.text(f"moving slots to group {group}; `groups list` shows the progress")
    else:
        output.text(f"group {group} already has these slots, or is getting them")


@groups.command()
@click.argument("move", metavar="MOVE", type=click.IntRange(min=1))
@client_command
async def abort(client: Client, output: Output, move: int) -> None:
    """Cancel a MOVE of slots. Possible until the target group serves them."""
    changed = await client.cluster.abort(move)
    if output.as_json:
        output.document({"move": move, "changed": changed})
    else:
        output.text(f"cancelled move {move}")


def parse_settings(
    _: click.Context, __: click.Parameter, values: tuple[str, ...]
) -> dict[str, int]:
    """Convert ``NAME=VALUE`` arguments to a dict of numbers."""
    parsed = {}
    for text in values:
        name, _equals, value = text.partition("=")
        if text == "failures=auto":
            parsed[name] = AUTOMATIC
        elif name and value.isdecimal():
            parsed[name] = int(value)
        elif name.endswith("_seconds"):
            duration = parse_duration(value)
            if duration is None or duration.microseconds:
                raise click.BadParameter(
                    f"{text!r}: write whole seconds, or a duration such as {DURATION_EXAMPLES}"
                )
            parsed[name] = int(duration.total_seconds())
        elif name == "failures":
            raise click.BadParameter(f"{text!r}: write a number of machines, or failures=auto")
        else:
            raise click.BadParameter(f"{text!r}: write NAME=NUMBER; 0 and 1 stand for no and yes")
    return parsed


@groups.command()
@click.argument("changes", metavar="[NAME=VALUE]...", nargs=-1, callback=parse_settings)
@client_command
async def settings(client: Client, output: Output, changes: dict[str, int]) -> None:
    """Show or change the settings of the cluster.

    They determine how the engine places nodes and groups. Example: groups settings failures=1
    """
    if changes:
        await client.cluster.configure(**changes)
    view = await client.cluster.view()
    current = dict(view.settings)
    # ``AUTOMATIC`` is -1, so it causes neither warning. The processes of --cores count as one
    # machine.
    failures = changes.get("failures", AUTOMATIC)
    machines = len({each.machine or each.node for each in view.nodes})
    if failures == 0 and machines > 1:
        output.complain("warning: each run now has a single copy, so a lost disk loses runs")
    # A majority survives the loss of N machines only if there are at least 2N + 1.
    elif 2 * failures >= machines:
        output.complain(f"warning: failures={failures} needs {2 * failures + 1} machines")
    if output.as_json:
        output.document(current)
    else:
        rows = [(name, value, MEANINGS.get(name, "")) for name, value in current.items()]
        output.table("settings", ("name", "value", "meaning"), rows)
