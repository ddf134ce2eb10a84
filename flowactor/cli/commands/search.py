"""``list``: finds and counts runs. ``versions``: shows which code they need."""

from typing import Any, Final

import click

from flowactor.cli import run_tables
from flowactor.cli.options import client_command
from flowactor.cli.output import Output
from flowactor.client import Client, Selection
from flowactor.client.connection.system import wall_time
from flowactor.client.search import parse_terms
from flowactor.client.views import runs as run_views
from flowactor.client.views.json_shapes import shape
from flowactor.errors import InvalidInput
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import describe_attributes
from flowactor.protocol.run_views import RunView
from flowactor.protocol.selection import ListPlace

_VERSION_COLUMNS: Final = ("type", "version", "open", "parked", "oldest", "executed by", "code on")


@click.command(
    name="list",
    epilog="""\b
Terms:
  type=A,B  status=failed,timed_out (or open, closed)  version=2
  id_prefix=order-  failing=true  @parent=import-7  @error_type=CardDeclined
  @repaired=false (leaves out the runs whose retry has completed)
  @unresolved=true (the failures that nobody has retried or replaced)
  @waiting_in=mails  @running_in=mails, each with an optional @key=acme
  since=2h  before=2026-03-01  closed_since=15m  closed_before=7d
  Any other NAME=VALUE is an attribute; so is attr.NAME=VALUE.
  Attributes have ranges: 'amount>=100' 'amount<500' 'due<now+2d' 'name>m'
  Put these in quotes, or your shell takes < and > for redirections.

\b
Example:
  python -m flowactor list 'type=ProcessOrder status=failed tenant=acme since=2h'
""",
)
@click.argument("terms", nargs=-1)
@click.option(
    "--status",
    type=click.Choice([status.value for status in RunStatus]),
    help="Only runs with this status.",
)
@click.option("--type", "workflow_type", help="Only runs of this type.")
@click.option(
    "--failing",
    is_flag=True,
    help="Only runs with a failing step or a failed message. Shows up to five such steps of a"
    " run, each with its last error and the time of its next attempt.",
)
@click.option(
    "--limit",
    type=click.IntRange(1, 1000),
    default=50,
    show_default=True,
    help="Number of runs on a page.",
)
@click.option(
    "--offset",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    help="Skip this many runs. Not with TERMS; use --after instead.",
)
@click.option(
    "--after",
    metavar="PLACE",
    help="Show the next page. Copy the value from the end of the previous page.",
)
@click.option("--count", is_flag=True, help="Print only the number of runs.")
@client_command
async def list_runs(
    client: Client,
    output: Output,
    terms: tuple[str, ...],
    status: str | None,
    workflow_type: str | None,
    failing: bool,
    limit: int,
    offset: int,
    after: str | None,
    count: bool,
) -> None:
    """List the runs that match all TERMS, newest first.

    flowactor's own housekeeping, such as the relay of an outbox, is listed only if you search for
    it, for example with type=django_outbox.
    """
    given: dict[str, Any] = {"type": workflow_type, "failing": failing}
    given["status"] = status and RunStatus(status)
    if not (terms or after or count):
        page = await client.list(limit=limit, offset=offset, **given)
        _show(output, page.runs, {"total": page.total}, failing=failing)
        return
    if offset:
        raise InvalidInput(
            "--offset does not work with a search: use --after, as shown on the last line"
        )
    options = parse_terms(" ".join(terms), wall_time())
    if twice := [name for name in options if given.get(name)]:
        raise InvalidInput(f"give either --{twice[0]} or {twice[0]}=, not both")
    options = given | options
    selection = client.select(**options)
    if not count:
        await _show_page(output, selection, limit, after, failing=options["failing"])
    elif output.as_json:
        output.document({"total": await selection.count()})
    else:
        output.text(str(await selection.count()))


async def _show_page(
    output: Output, selection: Selection, limit: int, after: str | None, *, failing: bool
) -> None:
    page = await selection.page(limit, after=_parse_cursor(after) if after else None)
    cursor = None
    if len(page.runs) == limit:
        last = page.runs[-1]
        # Look whether another page follows, without counting the matches again.
        if (await selection.page(1, after=last, count_max=0)).runs:
            # The cursor for --after, which ``_parse_cursor`` parses. Hex keeps dots out of the
            # workflow id.
            cursor = f"{last.started_ns}.{last.workflow_id.encode().hex()}.{last.run_id}"
    summary = {"total": page.total, "exact": page.is_exact, "next": cursor}
    _show(output, page.runs, summary, failing=failing)


def _parse_cursor(text: str) -> ListPlace:
    try:
        started_ns, workflow_id, run_id = text.split(".", 2)
        return ListPlace(int(started_ns), bytes.fromhex(workflow_id).decode(), run_id)
    except ValueError:
        raise InvalidInput(
            f"--after {text:.80} is not a valid position: copy it from the previous page"
        ) from None


def _show(
    output: Output, runs: tuple[RunView, ...], summary: dict[str, Any], *, failing: bool
) -> None:
    if output.as_json:
        as_json = run_views.failing_run if failing else run_views.run
        output.document(summary | {"runs": [as_json(run) for run in runs]})
        return
    if failing:
        rows = [row for run in runs for row in run_tables.failing_rows(run)]
        output.table("", run_tables.FAILING_COLUMNS, rows)
    else:
        # These columns appear only if some run has a value. A run's successor is its fork, or the
        # run that has taken over its workflow id. ``filing`` holds its search attributes.
        optional = {
            "successor": [run.fork_id or run.repair.replaced_by for run in runs],
            "error": [run.error_type.removeprefix("builtins.") for run in runs],
            "attributes": [
                describe_attributes(x.filing.attributes) if x.filing else "" for x in runs
            ],
        }
        used = {name: texts for name, texts in optional.items() if any(texts)}
        rows = [
            (*run_tables.run_row(run), *texts)
            for run, *texts in zip(runs, *used.values(), strict=True)
        ]
        output.table("", (*run_tables.RUN_COLUMNS, *used), rows)
    more = "" if summary.get("exact", True) else "more than "
    output.text(f"{len(runs)} of {more}{summary['total']} runs")
    if summary.get("next"):
        output.text(f"next page: --after {summary['next']}")


@click.command()
@client_command
async def versions(client: Client, output: Output) -> None:
    """Show which versions have open runs, and where.

    You can remove a version from the app once it has no open runs and nothing starts it.
    """
    uses = await client.versions()
    if output.as_json:
        output.document({"versions": [shape(use, {"workflow_type": "type"}) for use in uses]})
        return
    rows = [
        (
            use.workflow_type,
            use.version or "actor",
            use.open,
            use.parked,
            run_tables.day_and_time(use.oldest_ns),
            ", ".join(f"node {node}: {runs}" for node, runs in use.owners.items()) or "-",
            ", ".join(map(str, use.nodes)) or "no node",
        )
        for use in uses
    ]
    output.table("", _VERSION_COLUMNS, rows)
