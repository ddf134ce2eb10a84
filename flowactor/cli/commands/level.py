"""``level``: hold the cluster at its level during an upgrade of flowactor, and release it."""

import click

from flowactor.cli.options import client_command
from flowactor.cli.output import Output
from flowactor.client import Client


@click.group()
def level() -> None:
    """Keep the option of going back during an upgrade of flowactor.

    Once all nodes run a new version, the cluster moves to that version's level. This enables the
    new features, and the old version can no longer open the data. `status` shows the level.
    """


@level.command()
@client_command
async def hold(client: Client, output: Output) -> None:
    """Keep the cluster at its current level, even when all nodes are upgraded.

    Run this before you upgrade the nodes. It also works if they all run the previous release.
    """
    changed = await client.cluster.hold_level()
    _report(output, changed, "the level is held until you run `flowactor level release`")


@level.command()
@client_command
async def release(client: Client, output: Output) -> None:
    """Let the cluster move to the highest level that all its nodes support.

    Once it has, you cannot go back to the older version of flowactor.
    """
    changed = await client.cluster.release_level()
    _report(output, changed, "the level rises as soon as all nodes support a higher one")


def _report(output: Output, changed: bool, text: str) -> None:
    if output.as_json:
        output.document({"changed": changed})
    else:
        output.text(text)
