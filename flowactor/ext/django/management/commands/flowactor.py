"""``manage.py flowactor``: the ``flowactor`` command, with defaults from the settings."""

import argparse
import os
from collections.abc import Iterator, Sequence
from typing import Any, Final

import click
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError, CommandParser

from flowactor.cli import main
from flowactor.ext.django import conf, manage_script
from flowactor.extending import DEV_SETUP

_APP: Final = f"{conf.PACKAGE}.project:app"
_HASH_SEED: Final = "PYTHONHASHSEED"
_DJANGO_OPTIONS: Final = ("--settings", "--pythonpath")
"""Django has applied these before it loads the command."""
_OTHER_MEANINGS: Final = (("fork", "--keys"), ("retry", "--keys"), ("inspect", "--listen"))
"""These options choose idempotency keys, and an address that the site must not connect to."""


class Command(BaseCommand):
    help = "Runs any flowactor command with the app and the cluster from the settings."
    requires_system_checks = ()

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("args", nargs=argparse.REMAINDER, help="A command and its arguments.")

    def run_from_argv(self, argv: list[str]) -> None:
        """Leave the whole command line to flowactor, including ``--help`` and the exit code."""
        if not manage_script.begin_command():
            return
        try:
            # The first two words are "manage.py" and "flowactor".
            _run(list(_without_django_options(argv[2:])))
        except ImproperlyConfigured as error:
            self.stderr.write(f"ImproperlyConfigured: {error}")
            raise SystemExit(2) from None

    def handle(self, *args: str, **_: object) -> None:
        """Serve ``call_command``, whose caller expects an exception rather than an exit."""
        if args[:1] == ("node",) and any(str(word).startswith("--cores") for word in args):
            raise CommandError(
                "--cores runs the command line once for each core, which would repeat the caller of"
                " call_command: run `manage.py flowactor node --cores` instead"
            )
        # Without a hash seed, some commands restart the process. That would repeat the caller.
        seed = os.environ.get(_HASH_SEED, "random")
        os.environ[_HASH_SEED] = "0" if seed == "random" else seed
        try:
            _run(args)
        except SystemExit as end:
            if end.code:
                raise CommandError(f"flowactor ended with exit code {end.code}") from None
        finally:
            os.environ[_HASH_SEED] = seed


def _run(words: Sequence[str]) -> None:
    command = main.get_command(click.Context(main), words[0]) if words else None
    defaults = {} if command is None else {words[0]: _defaults(command, conf.load())}
    if words and words[0] == "dev":
        os.environ[DEV_SETUP] = f"{conf.PACKAGE}.hook:set_up"
    main(words, prog_name="manage.py flowactor", default_map=defaults)


def _defaults(command: click.Command, config: conf.Config) -> dict[str, Any]:
    """The defaults for a command and its subcommands. Options and variables take precedence."""
    # Click looks defaults up by parameter name, so map each flag or argument to that name.
    parameter_names = {
        flag: each.name
        for each in command.params
        for flag in each.opts
        if each.name and (command.name, flag) not in _OTHER_MEANINGS
    }
    values: dict[str, Any] = dict.fromkeys(("--app", "app_path"), _APP)
    values |= {"--keys": config.keys, "--compress": config.compress}
    if command.name == "dev":
        values["target"] = _APP
    if "--connect" in parameter_names:  # the certificate of a node is not the client's
        values |= {"--connect": config.connect, "--tls": config.tls, "--token": config.token}
    elif config.connect.startswith(("127.", "localhost:")) and "," not in config.connect:
        # The settings name a single local node, so let it listen where the project connects.
        values["--listen"] = config.connect
    subcommands = command.commands if isinstance(command, click.Group) else {}
    return {
        **{
            parameter_names[flag]: value
            for flag, value in values.items()
            if flag in parameter_names and value
        },
        **{name: _defaults(each, config) for name, each in subcommands.items()},
    }


def _without_django_options(words: Sequence[str]) -> Iterator[str]:
    remaining = iter(words)
    for word in remaining:
        if word in _DJANGO_OPTIONS:
            next(remaining, None)
        elif word.partition("=")[0] not in _DJANGO_OPTIONS:
            yield word
