"""Starts a retry through each entrance. No option is given unless a refusal has asked for it."""

import inspect
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO

import flowactor as fa
from flowactor.cli.commands.bulk import fork as fork_command
from flowactor.cli.output import Output
from flowactor.web.actions import FORK


async def from_a_program(client, workflow_id, **options):
    await client.get_handle(workflow_id).fork(**options)


async def in_bulk(client, workflow_id, **options):
    """The ids of the generated runs are not prefixes of each other."""
    statuses = ["failed", "cancelled", "terminated"]
    selection = client.select(id_prefix=workflow_id, status=statuses)
    operation = await selection.begin("fork", name=options.pop("before", ""), **options)
    if refusals := (await operation.wait()).refusals:
        raise fa.InvalidInput(refusals[0].error)


async def from_a_shell_script(client, workflow_id, **options):
    words = [
        f"--{name.replace('_', '-')}" + ("" if value is True else f"={value}")
        for name, value in options.items()
    ]
    command = inspect.unwrap(fork_command.callback)
    parsed = fork_command.make_context("retry", [workflow_id, *words]).params
    own = {name: parsed[name] for name in inspect.signature(command).parameters if name in parsed}
    with redirect_stdout(StringIO()), redirect_stderr(StringIO()):
        await command(client, Output(as_json=False), **own)


async def in_the_dashboard(client, workflow_id, **options):
    """Submit the form with the first choice of each menu, as a browser does."""
    form = {field.name: field.choices[0][0] for field in FORK.fields if field.choices}
    handle = client.get_handle(workflow_id)
    await FORK.do(handle, form | {name: str(value) for name, value in options.items()})


ENTRANCES = {
    "program": from_a_program,
    "bulk": in_bulk,
    "command line": from_a_shell_script,
    "dashboard": in_the_dashboard,
}
