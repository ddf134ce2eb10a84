"""``backup``: creates, lists, verifies, inspects and restores backups."""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import Any, Final

import attrs
import click
from rich.filesize import decimal

from flowactor._support.durations import parse_seconds
from flowactor._support.private_files import create_private
from flowactor.backups.blob_collection import checked_grace
from flowactor.backups.blob_search import check_blobs_exist
from flowactor.backups.catalog import find_backup, list_backups, newest_backups
from flowactor.backups.manifest import Backup
from flowactor.backups.restore import not_empty, restore_backup
from flowactor.backups.temporary_copies import delete_copy, temporary_copy
from flowactor.backups.verify import check_keys, verify_backup
from flowactor.cli.exit_codes import Exit
from flowactor.cli.options import (
    call_to_exit,
    check_address,
    client_command,
    json_option,
    keys_option,
)
from flowactor.cli.output import Output, is_terminal
from flowactor.client import Client
from flowactor.client.connection.system import SystemEntropy
from flowactor.client.views.starting import time_text
from flowactor.cluster.system_clock import SystemClock
from flowactor.errors import ConfigurationError, InvalidInput, StorageCorrupt, UnsealError
from flowactor.security.key_file import read_ring
from flowactor.storage import DirectoryDisk
from flowactor.storage.directory import ENCRYPTED_FILE, LOCK_FILE
from flowactor.stores import Store, open_store
from flowactor.transport.addresses import reachable
from flowactor.transport.contacts import DEFAULT_ADDRESS

_ENDING_SIGNALS: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM)


def _store(_: click.Context, __: click.Parameter, url: str) -> Store:
    try:
        return open_store(url)
    except ConfigurationError as error:
        raise click.BadParameter(str(error)) from None


def _stores(context: click.Context, option: click.Parameter, urls: list[str]) -> list[Store]:
    return [_store(context, option, url) for url in urls]


def _grace(_: click.Context, __: click.Parameter, text: str | None) -> float | None:
    if text is None:
        return None
    if (seconds := parse_seconds(text)) is not None:
        with suppress(InvalidInput):
            return checked_grace(seconds)
    raise click.BadParameter("write an age such as 12h or 7d, or a number of seconds")


store_argument = click.argument("store", metavar="URL", callback=_store)
name_argument = click.argument("name", required=False)


@click.group()
def backup() -> None:
    """Create, list, verify, inspect and restore backups of a running cluster.

    URL is a directory or s3://BUCKET/PREFIX. For S3, install 'flowactor[objects]' and set
    AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, and AWS_ENDPOINT_URL for other
    providers.
    """


@backup.command()
@store_argument
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="Afterwards, delete this cluster's backups except for the newest N.",
)
@click.option(
    "--blobs",
    multiple=True,
    callback=_stores,
    metavar="URL",
    help="Afterwards, delete the blobs at this location that no kept backup refers to. Repeatable.",
)
@click.option(
    "--blob-grace",
    callback=_grace,
    metavar="AGE",
    help="Never delete younger blobs: 12h, 30d, or a number of seconds. The default is 7d.",
)
@click.option(
    "--take-over-blobs",
    is_flag=True,
    help="Declare that no other cluster uses --blobs. From now on, also delete blobs that clients,"
    " workers or the cluster before a restore have written.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Show what --keep and --blobs would delete. The new backup is discarded.",
)
@client_command
async def create(
    client: Client,
    output: Output,
    *,
    store: Store,
    keep: int | None,
    blobs: list[Store],
    blob_grace: float | None,
    take_over_blobs: bool,
    dry_run: bool,
) -> None:
    """Back up one instant of the whole cluster while it keeps running.

    This command reads the data from the nodes and writes it to URL. It needs the role admin.
    """
    if blob_grace is not None and not blobs:
        raise InvalidInput("--blob-grace has no effect without --blobs URL")
    with _progress_bar(output, "backing up") as progress:
        made = await client.backup(
            store,
            keep=keep,
            progress=progress,
            blobs=blobs,
            blob_grace=blob_grace,
            dry_run=dry_run,
            take_over_blobs=take_over_blobs,
        )
    if output.as_json:
        outcome = {"deleted": made.deleted, "warning": made.warning, "dry_run": dry_run}
        collected = list(map(attrs.asdict, made.collected))
        output.document({**_document(made), **outcome, "collected": collected})
        return
    created, deleted = ("would create", "would delete") if dry_run else ("created", "deleted")
    output.text(f"{created} {made.name} ({decimal(made.size_bytes)}) in {store.where}")
    for name in made.deleted:
        output.text(f"{deleted} {name}")
    for each in made.collected:
        if dry_run:
            for name in each.deleted:
                output.text(f"{deleted} {name}")
        if each.deleted or not each.warning:
            count = "1 blob" if len(each.deleted) == 1 else f"{len(each.deleted)} blobs"
            kept = "" if each.kept is None else f", keeping {each.kept}"
            output.text(f"{deleted} {count} ({decimal(each.size_bytes)}) from {each.where}{kept}")
    if made.warning:
        output.complain(f"warning: {made.warning}")


@backup.command("list")
@store_argument
@json_option
def list_command(store: Store, as_json: bool) -> None:
    """List the backups at URL, oldest first."""
    output = Output(as_json)

    def body() -> Exit:
        catalog = list_backups(store)
        if as_json:
            output.document(
                {
                    "backups": list(map(_document, catalog.backups)),
                    "unreadable": list(catalog.unreadable),
                    "incomplete": catalog.incomplete,
                }
            )
            return Exit.OK
        rows = [
            (each.name, time_text(each.time), each.cluster, decimal(each.size_bytes))
            for each in catalog.backups
        ]
        columns = ("name", "time", "cluster", "size")
        if any(each.keys != () for each in catalog.backups):  # None means that they are unknown
            keys = map(_keys_text, catalog.backups)
            output.table("", (*columns, "keys"), [(*row, next(keys)) for row in rows])
        elif rows:
            output.table("", columns, rows)
        else:
            output.text(f"no backups in {store.where}")
        for error in catalog.unreadable.values():
            output.complain(f"warning: {error}")
        for name in catalog.incomplete:
            output.complain(f"{name} is in progress or was interrupted")
        return Exit.OK

    call_to_exit(body, output)


@backup.command()
@store_argument
@name_argument
@keys_option("Also check that this key file has the keys that the backup needs.")
@click.option(
    "--blobs",
    multiple=True,
    callback=_stores,
    metavar="URL",
    help="Also check that the backup's blobs exist. Give it once for each location of blobs.",
)
@json_option
def verify(
    store: Store, name: str | None, blobs: list[Store], keys: Path | None, as_json: bool
) -> None:
    """Check that the backup NAME, or the newest one of each cluster, can be restored.

    This restores the backup into a temporary directory, so TMPDIR needs room for it. No workflow
    code runs. The exit code is 1 if a backup is damaged, or needs a key that --keys lacks.
    """
    output = Output(as_json)

    def body() -> Exit:
        try:
            chosen = newest_backups(store) if name is None else [find_backup(store, name)]
            *others, newest = (_verify(store, found, blobs, output) for found in chosen)
            if keys is not None:
                check_keys(store, chosen, read_ring(keys))
        except (StorageCorrupt, UnsealError) as error:
            output.error(error)
            return Exit.RUN_ENDED_BADLY
        if as_json:
            output.document({**newest, "others": others})
        return Exit.OK

    call_to_exit(body, output)


def _keys_text(found: Backup) -> str:
    return "?" if found.keys is None else ", ".join(found.keys) or "-"


def _print_keys(output: Output, found: Backup) -> None:
    if found.keys:
        noun = "key" if len(found.keys) == 1 else "keys"
        output.text(f"Its values need the {noun} {_keys_text(found)}, so nodes need --keys.")


def _verify(store: Store, found: Backup, blobs: list[Store], output: Output) -> dict[str, Any]:
    """Verify one backup, and return its JSON document. Without --json, also print the result."""
    with (
        _folder_for_copy() as folder,
        closing(DirectoryDisk(folder)) as disk,
        _progress_bar(output, "verifying") as progress,
    ):
        content = verify_backup(store, found, disk, progress)
    checked = {"blobs": check_blobs_exist(store, found, blobs)} if blobs else {}
    if not output.as_json:
        runs = ", ".join(f"{count} {status}" for status, count in content.runs.items())
        output.text(f"{found.name} is intact ({decimal(found.size_bytes)})")
        output.text(f"runs: {runs or 'none'}; actors: {content.actors}")
        if checked:
            output.text(f"blobs: {checked['blobs']}, none missing")
        _print_keys(output, found)
    return {**_document(found), "runs": content.runs, "actors": content.actors, **checked}


@backup.command()
@store_argument
@name_argument
@click.option(
    "--data",
    required=True,
    type=click.Path(path_type=Path, file_okay=False),
    metavar="DIR",
    help="Data directory of the new node. It must be empty or not exist.",
)
@click.option(
    "--listen",
    "--advertise",
    "address",
    default=DEFAULT_ADDRESS,
    show_default=True,
    callback=check_address,
    metavar="HOST:PORT",
    help="Address at which others will reach the new node.",
)
@json_option
def restore(store: Store, name: str | None, data: Path, address: str, as_json: bool) -> None:
    """Restore the backup NAME, or the newest one, as a new cluster with one node.

    NAME is required if URL has backups of several clusters. Stop all nodes of the old cluster
    before you start the new node. Other nodes can then join it, in any number and at any address.
    """
    output = Output(as_json)

    def body() -> Exit:
        reachable(address)
        _check_empty(data)
        found = find_backup(store, name)
        with closing(DirectoryDisk(data)) as disk, _progress_bar(output, "restoring") as progress:
            identity = restore_backup(
                store,
                found,
                disk,
                address=address,
                entropy=SystemEntropy(),
                now_ns=SystemClock().now_ns(),
                progress=progress,
            )
        if found.keys:
            # This marker makes a node refuse to start without --keys.
            create_private(data / ENCRYPTED_FILE)
        if as_json:
            node_fields = {"address": address, "data": str(data)}
            output.document(
                {
                    "backup": _document(found),
                    "cluster": identity.cluster,
                    "node": identity.node,
                    **node_fields,
                }
            )
        else:
            output.text(f"restored cluster {found.cluster} as of {time_text(found.time)}")
            output.text(f"{data} is now node {identity.node} of the new cluster {identity.cluster}")
            output.text(f"Start the node at {address}, and let other nodes --join it.")
            _print_keys(output, found)
        return Exit.OK

    call_to_exit(body, output)


@backup.command()
@store_argument
@name_argument
@click.option(
    "--listen",
    required=True,
    callback=check_address,
    metavar="HOST:PORT",
    help="Loopback address at which other commands can --connect to the backup.",
)
@click.option("--web", metavar="HOST:PORT", help="Also serve the dashboard at this address.")
@keys_option("The key file, if the backup has encrypted values.")
@json_option
def inspect(
    *,
    store: Store,
    name: str | None,
    listen: str,
    web: str | None,
    keys: Path | None,
    as_json: bool,
) -> None:
    """Serve the backup NAME, or the newest one, for reading, until you stop this command.

    Use list and show to look at it. No code runs, no timer fires and nothing expires, so
    it is safe while the cluster is running. TMPDIR needs room for a temporary copy.
    """
    # These modules are slow to import, and only this subcommand needs them.
    from flowactor.cli.commands.node import ready_lines, run_node
    from flowactor.node import Node
    from flowactor.node_config import NodeConfig
    from flowactor.workflow import App

    output = Output(as_json)

    def prepare() -> tuple[App, NodeConfig]:
        found = find_backup(store, name)
        if found.keys and keys is None:
            raise ConfigurationError(f"the backup {found.name} has encrypted values: add --keys")
        folder = cleanup.enter_context(_folder_for_copy())
        config = NodeConfig(data=folder, listen=listen, web=web, keys=keys)
        with closing(DirectoryDisk(folder)) as disk, _progress_bar(output, "copying") as progress:
            restore_backup(
                store,
                found,
                disk,
                address=listen,
                entropy=SystemEntropy(),
                now_ns=SystemClock().now_ns(),
                progress=progress,
                is_inspection=True,
            )
        if not as_json:
            output.text(f"showing cluster {found.cluster} as of {time_text(found.time)}")
        return App([]), config

    def on_ready(node: Node) -> None:
        output.block("\n".join(ready_lines(node, os.getpid(), as_json=as_json)))

    with ExitStack() as cleanup:
        run_node(prepare, on_ready, output, "error")


@contextmanager
def _folder_for_copy() -> Iterator[Path]:
    """Yield a directory for a copy of a backup. It is also deleted if a signal ends the command."""
    previous: dict[int, Any] = {}

    def delete_and_end(number: int, _frame: FrameType | None) -> None:
        delete_copy(folder)
        signal.signal(number, previous[number])
        signal.raise_signal(number)

    with temporary_copy() as folder:
        if threading.current_thread() is threading.main_thread():  # only it can handle signals
            for ending in _ENDING_SIGNALS:
                if signal.getsignal(ending) is not signal.SIG_IGN:  # as under nohup
                    previous[ending] = signal.signal(ending, delete_and_end)
        try:
            yield folder
        finally:
            for number, handler in previous.items():
                if signal.getsignal(number) is delete_and_end:  # the node installs its own
                    signal.signal(number, handler)


def _check_empty(data: Path) -> None:
    """Check the directory before it is opened, which would create a file in it."""
    if any(path.name not in (LOCK_FILE, "lost+found") for path in data.glob("*")):
        raise not_empty(str(data))


def _document(found: Backup) -> dict[str, Any]:
    """Return a backup as JSON.

    Keys:
        name, time: the name of its folder, and the instant that it captures.
        cluster, level, groups: the cluster's id and level, and the numbers of its groups.
        size_bytes: its size.
        keys: the ids of the encryption keys that it needs, or null if they could not be determined.
    """
    return {
        "name": found.name,
        "time": time_text(found.time),
        "cluster": found.cluster,
        "level": found.level,
        "groups": [copy.group for copy in found.groups],
        "size_bytes": found.size_bytes,
        "keys": found.keys,
    }


@contextmanager
def _progress_bar(output: Output, action: str) -> Iterator[Callable[[int, int], None] | None]:
    """Show a bar on stderr if that is a terminal. Yields the function that advances it."""
    if output.as_json or not is_terminal(sys.stderr):
        yield None
        return
    from rich import progress
    from rich.console import Console

    columns = (
        progress.SpinnerColumn(finished_text=" "),
        progress.TextColumn(action),
        progress.BarColumn(),
        progress.DownloadColumn(),
        progress.TransferSpeedColumn(),
        progress.TimeRemainingColumn(),
    )
    console = Console(stderr=True, force_terminal=True)
    with progress.Progress(*columns, console=console, transient=True) as bar:
        task = bar.add_task(action, total=None)
        yield lambda done, total: bar.update(task, completed=done, total=total)
