"""``check``: reports what a deployment would do to the open runs of a cluster.

``testing.deployment`` does the checking.
"""

import os
import sys
from pathlib import Path
from typing import Any

import click

from flowactor.cli.commands.node import load_app
from flowactor.cli.commands.replay import document
from flowactor.cli.exit_codes import Exit
from flowactor.cli.hash_seed import fix_hash_seed
from flowactor.cli.options import client_command, keys_option
from flowactor.cli.output import Output
from flowactor.client import Client
from flowactor.errors import InvalidInput
from flowactor.testing.deployment import DeploymentReport, check_deployment


def _with_hash_seed(_context: click.Context, _parameter: click.Parameter, path: str) -> str:
    """Restart with the hash seed that nodes use, before connecting."""
    fix_hash_seed(os.environ, os.execve)
    return path


@click.command(
    epilog="""\b
Example:
  python -m flowactor check orders:app --connect a:7401,b:7401
"""
)
@click.argument("app_path", metavar="MODULE:ATTR", callback=_with_hash_seed)
@click.option(
    "--type",
    "types",
    multiple=True,
    help="Only runs of this type. May be repeated. Use this if other nodes serve the"
    " remaining types.",
)
@click.option("--strict", is_flag=True, help="Also report use of clocks, random numbers and files.")
@keys_option("The key file of the nodes, if they encrypt values.")
@client_command
async def check(
    client: Client,
    output: Output,
    app_path: str,
    types: tuple[str, ...],
    strict: bool,
    keys: Path | None,
) -> Exit:
    """Report which open runs the new code would park.

    Replays the history of each open run with the App MODULE:ATTR, and reads the stored values of
    actors, schedules and variables with its classes. Lists the schedules that the deploy would
    remove. Executes no steps and changes nothing. Exit code 1 if something that works now could not
    continue, or would lose a stored value.
    """
    app = load_app(app_path)
    shows_progress = sys.stderr.isatty()
    # Catch misspelled types. A type that only the cluster knows is valid: the app may have lost it.
    for name in sorted(set(types) - {name for name, _ in app.registered}):
        if not await client.select(type=name).count():
            raise InvalidInput(f"--type {name}: neither the app nor any run has this type")

    def progress(done: int, total: int) -> None:
        if shows_progress:
            click.echo(f"\rreplayed {done:,} of {total:,}", nl=False, err=True)

    report = await check_deployment(
        app, client, types=types, strict=strict, progress=progress, keys=keys
    )
    if shows_progress and report.checked:
        click.echo(err=True)
    if output.as_json:
        output.document(report_document(report))
    else:
        output.block(str(report))
    return Exit.OK if report.is_safe else Exit.RUN_ENDED_BADLY


def report_document(report: DeploymentReport) -> dict[str, Any]:
    """Return the report as JSON.

    Keys:
        safe: whether the code can be deployed without harm.
        checked: the number of open runs and actors that were checked.
        would_park: runs that work now, but that the new code cannot continue.
        stay_parked: parked runs that the new code cannot continue either.
        could_resume: parked runs that are compatible with the new code.
        missing_actors: how many actors exist of each type that the app lacks.
        stopped_schedules: schedules that need code that the app lacks.
        removed_schedules: schedules that the deploy would remove, because the app no longer
            declares them.
        unreadable: variables and schedules, each with the reason why the code cannot read it.
        ambiguous: changes that would affect values or runs from older versions without parking the
            runs.
        unstable: new fields whose default would differ between replays.
        warnings: what could not be checked, and changes that may be harmless.
    """
    lists = ("would_park", "stay_parked", "could_resume")
    return {
        "safe": report.is_safe,
        "checked": report.checked,
        **{name: list(map(document, getattr(report, name))) for name in lists},
        "missing_actors": report.missing_actors,
        "stopped_schedules": report.stopped_schedules,
        "removed_schedules": list(report.removed_schedules),
        "unreadable": report.unreadable,
        "ambiguous": list(report.ambiguous),
        "unstable": list(report.unstable),
        "warnings": list(report.warnings),
    }
