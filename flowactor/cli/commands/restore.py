"""``restore``: creates a new cluster from the remaining data directories of a lost one.

``inspect`` summarizes a directory. ``make_plan`` picks the node with the latest log of each group
(``plan.sources``), and ``carry_out`` rewrites the directories. This module checks the arguments,
and tells the operator what may be lost.
"""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import click

from flowactor.cli.exit_codes import Exit
from flowactor.cli.options import call_to_exit, json_option
from flowactor.cli.output import Output
from flowactor.client.connection.system import SystemEntropy
from flowactor.cluster.restoring import Directory, Plan, behind, inspect, make_plan, old_copies
from flowactor.cluster.restoring import restore as carry_out
from flowactor.errors import ConfigurationError
from flowactor.identity import ClusterId, GroupId, NodeId
from flowactor.limits import SLOTS
from flowactor.node.directories import core_directories, is_member
from flowactor.placement.state import MANAGEMENT_GROUP
from flowactor.storage import IDENTITY_FILE, DirectoryDisk
from flowactor.transport.addresses import shifted

CLUSTER_BYTES = 8
_BETWEEN_GROUPS = "messages between runs in different groups can be lost or ignored as duplicates"


@click.command(
    epilog="""\b
Example:
  python -m flowactor restore data-1 data-2 --dry-run
  python -m flowactor restore data-1 data-2
  python -m flowactor restore data-1 data-2 --addresses 10.1.0.1:7400,10.1.0.2:7400
"""
)
@click.argument(
    "folders",
    metavar="DIR...",
    nargs=-1,
    required=True,
    type=click.Path(path_type=Path, exists=True, file_okay=False),
)
@click.option("--dry-run", is_flag=True, help="Only show what would be restored.")
@click.option(
    "--partial",
    is_flag=True,
    help="Continue even if some groups are missing, or are older copies than the others. The runs"
    " and variables of a missing group are lost, and their workflow ids can be used again.",
)
@click.option(
    "--addresses",
    metavar="HOST:PORT,...",
    help="Move the nodes to these addresses: one for each directory, in the same order.",
)
@json_option
def restore(
    folders: tuple[Path, ...], dry_run: bool, partial: bool, addresses: str | None, as_json: bool
) -> None:
    """Create a new cluster from what is left of a lost one.

    Use this if a cluster has lost the disks of a majority of its nodes, if its directories are
    copies, or if its nodes have new addresses. First stop all nodes. Then pass all remaining
    directories at once. The other nodes are removed from the cluster. Data that was only in their
    directories, or that is newer than the copies, is lost. If interrupted, run it again.

    The nodes do not start until it has finished.
    """
    output = Output(as_json)
    machine_addresses = [] if addresses is None else [each.strip() for each in addresses.split(",")]

    def body() -> Exit:
        with ExitStack() as stack:
            disks = []
            processes, new_addresses = _with_cores(_checked(folders), machine_addresses)
            for folder in processes:
                disks.append(DirectoryDisk(folder))
                stack.callback(disks[-1].close)
            directories = list(map(inspect, disks))
            cluster = ClusterId(SystemEntropy().token_hex(CLUSTER_BYTES))
            plan = make_plan(directories, cluster, new_addresses)
            lost_slots = None
            missing = _missing_groups(directories, plan)
            if missing and not (partial or dry_run):
                raise ConfigurationError(
                    f"none of these directories has group {', '.join(map(str, missing))}: its runs"
                    " would be lost. Give more directories, or accept the loss with --partial"
                )
            if (outdated := _outdated_groups(directories, plan)) and not (partial or dry_run):
                raise ConfigurationError(
                    "these directories are copies from different moments, and only an older copy"
                    f" has group {', '.join(map(str, outdated))}: {_BETWEEN_GROUPS}. Restore a"
                    " backup instead, or accept the loss with --partial"
                )
            if not as_json:
                _show(output, directories, plan, missing)
            for warning in _warnings(directories, plan):
                output.complain(f"warning: {warning}")
            if not dry_run:
                if not as_json:
                    output.text(f"The new cluster id is {plan.cluster}.")
                by_node = {
                    d.identity.node: disk for d, disk in zip(directories, disks, strict=True)
                }

                def done(node: NodeId) -> None:
                    if not as_json:
                        output.text(f"node {node} is restored: {by_node[node].describe()}")

                if lost_slots := carry_out(by_node, plan, done):
                    output.complain(
                        f"warning: no directory had the data of {lost_slots} of the {SLOTS} hash"
                        " slots. Their runs and variables are lost. A lost queue never admits"
                        " the runs that were waiting in it, so check `flowactor queues list`, and"
                        " start such runs again."
                    )
        if as_json:
            document = _document(directories, plan, missing, restored=not dry_run)
            output.document({**document, "lost_slots": lost_slots})
        return Exit.OK

    call_to_exit(body, output)


def _checked(folders: Sequence[Path]) -> list[Path]:
    """Check the directories before anything is opened, which would create files."""
    for folder in folders:
        if not (folder / IDENTITY_FILE).exists():
            raise ConfigurationError(f"{folder} is not the data directory of a node")
        if [other.resolve() for other in folders].count(folder.resolve()) > 1:
            raise ConfigurationError(f"{folder} is given twice")
    return list(folders)


def _with_cores(folders: Sequence[Path], addresses: Sequence[str]) -> tuple[list[Path], list[str]]:
    """Add the directories of the further processes of ``--cores``, and their addresses."""
    if addresses and len(addresses) != len(folders):
        raise ConfigurationError(
            f"there are {len(folders)} directories but {len(addresses)} addresses: give one"
            " address for each directory, in the same order"
        )
    # For each process: the position of its machine in ``folders``, its index, and its directory.
    processes = [
        (machine, index, path)
        for machine, folder in enumerate(folders)
        for index, path in {0: folder, **core_directories(folder)}.items()
        if index == 0 or is_member(path)
    ]
    # A process listens on its machine's port plus its index.
    moved = [shifted(addresses[machine], index) for machine, index, _ in processes if addresses]
    return _checked([path for _, _, path in processes]), moved


def _missing_groups(directories: Sequence[Directory], plan: Plan) -> list[GroupId]:
    """Groups that the restored cluster expects, but that are in none of the directories."""
    source = plan.sources[MANAGEMENT_GROUP]
    expected = next(d.groups for d in directories if d.identity.node == source)
    return sorted(expected - plan.sources.keys())


def _outdated_groups(directories: Sequence[Directory], plan: Plan) -> list[GroupId]:
    """The groups of runs that would continue from an old copy, beside others that would not."""
    old = {directory.identity.node for directory in old_copies(directories)}
    current = [directory for directory in directories if directory.identity.node not in old]
    groups = plan.sources.keys() - {MANAGEMENT_GROUP}
    outdated = {group for group in groups if not any(group in each.replicas for each in current)}
    return sorted(outdated) if outdated != groups else []


def _warnings(directories: Sequence[Directory], plan: Plan) -> list[str]:
    """Explain what may be lost although every group has a log."""
    warnings = []
    has_several_groups = len(plan.sources) > 2  # not counting the management group
    # From the strongest evidence to the weakest: a node is known to have run after its directory
    # was copied, a directory lacks committed entries, or the sources merely differ.
    if old := ", ".join(directory.where for directory in old_copies(directories)):
        harm = f" Each group continues from its latest copy, so {_BETWEEN_GROUPS}."
        warnings.append(
            f"these directories are copies from different moments: the cluster kept running after"
            f" {old} had been copied.{harm if has_several_groups else ''} Prefer a backup made with"
            " `flowactor backup create`."
        )
    elif early := ", ".join(directory.where for directory in behind(directories)):
        harm = _BETWEEN_GROUPS if has_several_groups else "the latest copy counts"
        warnings.append(
            f"these directories are from different moments: the others have newer changes than"
            f" {early}. This is normal if the nodes stopped one after another. If they are copies"
            f" that were made while other nodes ran, {harm}."
        )
    elif len(set(plan.sources.values())) > 1 and has_several_groups:
        warnings.append(
            "the groups come from different directories. If these are copies from different"
            f" moments, {_BETWEEN_GROUPS}."
        )
    if has_several_groups and not all(each["majority_here"] for each in _groups(directories, plan)):
        warnings.append(f"if a group has lost recent changes, {_BETWEEN_GROUPS}.")
    return warnings


def _missing_nodes(directories: Sequence[Directory], plan: Plan) -> list[NodeId]:
    return sorted({node for d in directories for node in d.members}.difference(plan.nodes))


def _groups(directories: Sequence[Directory], plan: Plan) -> list[dict[str, Any]]:
    """For each group, the node whose log is used, and which of its voters are being restored."""
    by_node: Mapping[NodeId, Directory] = {d.identity.node: d for d in directories}
    rows = []
    for group, node in plan.sources.items():
        replica = by_node[node].replicas[group]
        here = [voter for voter in replica.voters if voter in plan.nodes]
        rows.append(
            {
                "group": group,
                "from_node": node,
                "last_index": replica.last_index,
                "voters": list(replica.voters),
                "voters_here": here,
                "majority_here": 2 * len(here) > len(replica.voters),
            }
        )
    return rows


def _show(
    output: Output, directories: Sequence[Directory], plan: Plan, missing: Sequence[GroupId]
) -> None:
    groups = _groups(directories, plan)
    output.table(
        "",
        ("group", "from node", "last entry", "voters here"),
        [
            (
                each["group"],
                each["from_node"],
                each["last_index"],
                f"{len(each['voters_here'])} of {len(each['voters'])}",
            )
            for each in groups
        ],
    )
    if not all(each["majority_here"] for each in groups):
        output.text("A group without a majority of its voters may have lost recent changes.")
    output.text("If these directories are copies, all later changes are lost.")
    if missing:
        output.text(f"Lost with all its runs: group {', '.join(map(str, missing))}.")
    if nodes := _missing_nodes(directories, plan):
        names = ", ".join(map(str, nodes))
        output.text(f"Missing, and removed from the cluster: node {names}.")
    for node, address in plan.addresses.items():
        output.text(f"The address of node {node} is {address}.")


def _document(
    directories: Sequence[Directory], plan: Plan, missing: Sequence[GroupId], *, restored: bool
) -> dict[str, Any]:
    return {
        "restored": restored,
        "cluster": plan.cluster if restored else None,
        "nodes": list(plan.nodes),
        "missing_nodes": _missing_nodes(directories, plan),
        "groups": _groups(directories, plan),
        "missing_groups": list(missing),
        "nodes_behind": sorted(directory.identity.node for directory in behind(directories)),
        "warnings": _warnings(directories, plan),
    }
