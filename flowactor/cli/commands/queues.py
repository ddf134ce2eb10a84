"""``queues``: shows, changes and pauses queues."""

from collections.abc import Callable, Iterable, Sequence

import click

from flowactor.cli.options import client_command
from flowactor.cli.output import Output
from flowactor.client import Client
from flowactor.client.views import starting
from flowactor.errors import InvalidInput
from flowactor.workflow import QueueKeyView, QueueView, ScheduleView

name_argument = click.argument("name")
note_option = click.option("--note", default="", help="The reason, which is shown in lists.")


def place_options(command: Callable[..., None]) -> Callable[..., None]:
    """``--queue``, ``--key`` and ``--priority``."""
    queue = click.option("--queue", metavar="NAME", help="Wait in this queue before starting.")
    key = click.option("--key", "queue_key", help="The run's key in the queue. Keys take turns.")
    priority = click.option(
        "--priority", type=int, help="Priority in the queue. Higher starts first."
    )
    return queue(key(priority(command)))


def print_change(output: Output, name: str, changed: bool, done: str, otherwise: str) -> None:
    if output.as_json:
        output.document({"name": name, "changed": changed})
    else:
        output.text(f"{name}: {done if changed else otherwise}")


def state_of(view: QueueView | ScheduleView) -> str:
    return starting.activity(view) + (f": {view.note}" if view.note else "")


@click.group()
def queues() -> None:
    """Show, change and pause queues.

    An app declares its queues. 'flowactor list @waiting_in=NAME' lists the runs that wait in a
    queue, or whose steps do.
    """


@queues.command("list")
@client_command
async def list_queues(client: Client, output: Output) -> None:
    """Show each queue with its depth, its oldest run and its limits."""
    views = await client.queues.list()
    if output.as_json:
        output.document({"queues": list(map(starting.queue, views))})
    elif views:
        _print(output, views)
    else:
        output.text("no queues; declare one with fa.App(..., queues=[fa.Queue(...)])")


@queues.command()
@name_argument
@click.option("--concurrency", metavar="N", help="Maximum concurrent runs in the cluster.")
@click.option("--per-key", metavar="N", help="Maximum concurrent runs for each key.")
@click.option("--rate", metavar="N/SPAN", help="Maximum rate of starts, such as 100/60s.")
@click.option("--rate-per-key", metavar="N/SPAN", help="Maximum rate of starts for each key.")
@click.option("--key", help="Change --per-key and --rate-per-key only for this key.")
@client_command
async def change(
    client: Client, output: Output, name: str, key: str | None, **texts: str | None
) -> None:
    """Change the limits of a queue; 'none' removes a limit.

    The new limits apply until a deploy changes the declaration of the queue. The limits of a
    single key apply until you reset them.
    """
    if not (limits := starting.parse_limits(**texts)):
        raise InvalidInput(
            "nothing to change: give --concurrency, --per-key, --rate or --rate-per-key"
        )
    await client.queues.change(name, key=key, **limits)
    if key is not None:
        # Keys are listed in order, so a key comes before all longer keys that begin with it.
        _print_keys(output, await client.queues.keys(name, prefix=key, limit=1))
        return
    view = await client.queues.describe(name)
    if output.as_json:
        output.document(starting.queue(view))
    else:
        _print(output, [view])


@queues.command()
@name_argument
@click.option("--prefix", default="", help="Show only the keys that start with this string.")
@click.option("--limit", type=int, default=1000, show_default=True, help="Show at most this many.")
@client_command
async def keys(client: Client, output: Output, name: str, prefix: str, limit: int) -> None:
    """Show the keys that have their own limits, or are held back by a RetryAfter."""
    _print_keys(output, await client.queues.keys(name, prefix=prefix, limit=limit))


@queues.command()
@name_argument
@click.option("--key", required=True, help="The key whose own limits are removed.")
@client_command
async def reset(client: Client, output: Output, name: str, key: str) -> None:
    """Give a key the limits of its queue again."""
    changed = await client.queues.reset(name, key=key)
    print_change(
        output, name, changed, f"key {key} was reset", f"key {key} has no limits of its own"
    )


@queues.command()
@name_argument
@note_option
@client_command
async def pause(client: Client, output: Output, name: str, note: str) -> None:
    """Stop starting runs from a queue. New runs can still be added."""
    print_change(output, name, await client.queues.pause(name, note), "paused", "already paused")


@queues.command()
@name_argument
@click.option("--key", help="End the delay that a RetryAfter has set for this key.")
@client_command
async def resume(client: Client, output: Output, name: str, key: str | None) -> None:
    """Resume a paused queue."""
    otherwise = "was not paused" if key is None else f"key {key} was not held back"
    print_change(output, name, await client.queues.resume(name, key=key), "resumed", otherwise)


def _print(output: Output, views: Iterable[QueueView]) -> None:
    columns = ("name", "waiting", "running", "oldest", "concurrency", "per key", "rate")
    rows = []
    for view in views:
        limits = (
            view.queue.concurrency,
            view.queue.per_key,
            view.queue.rate,
            view.queue.rate_per_key,
        )
        cells = (str(value or "-") for value in (starting.time_text(view.oldest), *limits))
        rows.append((view.name, view.waiting, view.running, *cells, state_of(view)))
    output.table("Queues", (*columns, "rate per key", "state"), rows)


def _print_keys(output: Output, views: Sequence[QueueKeyView]) -> None:
    if output.as_json:
        output.document({"keys": list(map(starting.queue_key, views))})
    elif views:
        rows = []
        for view in views:
            cells = (view.per_key, view.rate_per_key, starting.time_text(view.held_until))
            rows.append((view.key, view.running, *(str(value or "-") for value in cells)))
        output.table("Keys", ("key", "running", "per key", "rate per key", "held until"), rows)
    else:
        output.text("no key has its own limits or is held back")
