"""``import``: loads exported runs into a cluster."""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import click

from flowactor.cli.exit_codes import Exit, exit_of
from flowactor.cli.options import client_command
from flowactor.cli.output import Output
from flowactor.client import Client
from flowactor.client.exports import ExportedHistory
from flowactor.errors import ConfigurationError, FlowactorError, MalformedDataError, NotFound
from flowactor.testing.replay import histories_in


@click.command(
    name="import",
    epilog="""\b
Example:
  python -m flowactor export order-1 -o order-1.history.jsonl --connect old:7401
  python -m flowactor import order-1.history.jsonl --connect new:7401
""",
)
@click.argument(
    "paths",
    metavar="FILE...",
    nargs=-1,
    required=True,
    type=click.Path(path_type=Path, exists=True),
)
@client_command
async def import_runs(client: Client, output: Output, paths: tuple[Path, ...]) -> Exit:
    """Import closed runs from exported files or folders.

    Each run keeps its ids, history and result, and can be forked. No workflow code is executed. If
    the command is interrupted, run it again. Exit code 4 if any run was refused.

    If a run is refused, the command says why and continues with the next run.
    """
    runs = [{"file": file, **await _import(client, found)} for file, found in _histories(paths)]
    counts = Counter(run["outcome"] for run in runs)
    totals = {outcome: counts[outcome] for outcome in ("imported", "unchanged", "refused")}
    if output.as_json:
        output.document({**totals, "runs": runs})
    else:
        output.text(", ".join(f"{count:,} {outcome}" for outcome, count in totals.items()))
        for run in runs:
            if run["error"]:
                output.complain(f"{run['file']}: {run['error']}")
    return Exit.REFUSED if counts["refused"] else Exit.OK


def _histories(
    paths: tuple[Path, ...],
) -> Iterator[tuple[str, ExportedHistory | MalformedDataError]]:
    try:
        for path in paths:
            yield from histories_in(path)
    except OSError as error:
        raise ConfigurationError(f"{error.filename} cannot be read: {error.strerror}") from error


async def _import(
    client: Client, history: ExportedHistory | MalformedDataError
) -> dict[str, str | None]:
    """Import one history and return the outcome. Raises if the cluster is unavailable."""
    if isinstance(history, MalformedDataError):
        return {"id": None, "run_id": None, "outcome": "refused", "error": str(history)}
    ids = {"id": history.info.workflow_id, "run_id": history.run_id}
    try:
        # Importing the same run again also succeeds, so only this tells the outcomes apart.
        was_there = await _exists(client, history)
        await client.import_run(history)
    except FlowactorError as error:
        if exit_of(error) is not Exit.REFUSED and not isinstance(error, MalformedDataError):
            raise
        return {**ids, "outcome": "refused", "error": str(error)}
    return {**ids, "outcome": "unchanged" if was_there else "imported", "error": None}


async def _exists(client: Client, history: ExportedHistory) -> bool:
    try:
        await client.get_handle(history.info.workflow_id, history.run_id).describe()
    except NotFound:
        return False
    return True
