"""The entry point of the command line, which finds each command and imports it on first use."""

import gc
import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from io import StringIO
from typing import TYPE_CHECKING, Any, Final

import click

from flowactor.cli.summaries import SUMMARIES

if TYPE_CHECKING:
    from flowactor.machine.requests import RunControl


_CONTROL: Final = ""
"""Marks a command that is derived from its request in ``machine/requests/control.py``."""

SECTIONS: Final = {
    "Get started": {
        "demo": "demo.command:demo",
        "dev": "dev.command:dev",
    },
    "Start runs and send them messages": {
        "start": "commands.runs:start",
        "result": "commands.runs:result",
        "signal": "commands.runs:signal",
        "signal-all": "commands.bulk:signal_all",
        "query": "commands.runs:query",
        "update": "commands.calls:update",
        "resolve": "commands.calls:resolve",
        "reject": "commands.calls:reject",
        "stream": "commands.calls:stream",
        "debounce": "commands.debounce:debounce",
    },
    "Inspect runs": {
        "list": "commands.search:list_runs",
        "show": "commands.runs:show",
        "events": "commands.cluster:events",
        "versions": "commands.search:versions",
        "export": "commands.export:export",
        "import": "commands.import_runs:import_runs",
    },
    "Stop runs": {
        "cancel": _CONTROL,
        "terminate": _CONTROL,
        "pause": _CONTROL,
        "delete": _CONTROL,
    },
    "Repair runs": {
        "retry-now": _CONTROL,
        "resume": _CONTROL,
        "fork": "commands.bulk:fork",
        "reuse": _CONTROL,
        "rerun": _CONTROL,
        "retry": "commands.bulk:retry",
        "redeliver": _CONTROL,
        "skip": _CONTROL,
        "discard": _CONTROL,
        "bulk": "commands.bulk:bulk",
    },
    "Queues and schedules": {
        "queues": "commands.queues:queues",
        "schedules": "commands.schedules:schedules",
    },
    "Test before you deploy": {
        "simulate": "commands.simulate:simulate",
        "replay": "commands.replay:replay",
        "check": "commands.check:check",
    },
    "Run a cluster": {
        "node": "commands.node:node",
        "worker": "commands.worker:worker",
        "workers": "commands.cluster:workers",
        "status": "commands.cluster:status",
        "health": "commands.health:health",
        "members": "commands.members:members",
        "groups": "commands.groups:groups",
        "level": "commands.level:level",
    },
    "Security and recovery": {
        "cert": "commands.cert:cert",
        "keys": "commands.keys:keys",
        "backup": "commands.backup:backup",
        "restore": "commands.restore:restore",
    },
}
"""The headings of ``flowactor --help``, each with its commands and where they are defined, as
``MODULE:ATTRIBUTE`` below ``flowactor.cli``.

After adding a command, run ``python -m tests.cli.generate``.
"""
COMMAND_PATHS: Final = {name: path for each in SECTIONS.values() for name, path in each.items()}
_NEED_HASH_SEED: Final = frozenset({"check", "node", "replay", "simulate"})
"""The commands that run workflow code in their own process."""

EPILOG = """\b
Exit codes:
  0    done
  1    the run failed, was cancelled, was terminated or timed out; a replay or a
       simulation found a problem
  2    invalid command line
  3    no answer in time, or the output could not be written: try again later; a
       change may have been applied
  4    refused: the same command would be refused again
  5    a node or the demo could not start, or failed
  6    status and health: a group has lost its majority
  130  interrupted by Ctrl-C
"""


INTERRUPTED: Final = 130
UNWRITTEN: Final = 3
"""Duplicated from ``exit_codes``, so that printing help does not import the engine."""


def occupy_standard_files() -> None:
    """Open ``/dev/null`` on any closed standard descriptor. Otherwise the next file or connection
    would get the descriptor of stderr, and error messages would be written into it.
    """
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)


def print_usage_error(error: click.ClickException, *, as_json: bool) -> None:
    """Print what is wrong with the command line, on stderr."""
    if as_json:
        from flowactor.cli.output import error_as_json

        text = " ".join(error.format_message().split())
        click.echo(error_as_json("UsageError", text), err=True)
    else:
        from flowactor.codec.escaping import escaped_block

        error.show(shown := StringIO())
        click.echo(escaped_block(shown.getvalue()), err=True, nl=False)


def discard_unread_output() -> None:
    """Discard output that nobody reads. Python would complain about it at exit and change the
    exit code.
    """
    try:
        if sys.stdout is not None:
            sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _controls() -> dict[str, type["RunControl"]]:
    from flowactor.machine.requests import CONTROLS

    return {control.command: control for control in CONTROLS}


class Commands(click.Group):
    """Imports a command only when it is used, so that a node does not wait for the simulator's
    import.
    """

    def main(
        self,
        args: Sequence[str] | None = None,
        prog_name: str | None = None,
        complete_var: str | None = None,
        standalone_mode: bool = True,
        **extra: Any,
    ) -> Any:
        """Run a command line. In ``standalone_mode`` the process ends with its exit code."""
        run = partial(super().main, standalone_mode=False, **extra)
        if not standalone_mode:
            return run(args, prog_name, complete_var)
        given = sys.argv[1:] if args is None else list(args)
        occupy_standard_files()
        try:
            if args is None and given:  # only when the process runs its own command line
                if given[0] in _NEED_HASH_SEED:
                    from flowactor.cli.hash_seed import restart_early

                    restart_early()
                self._import_command(given[0])
            code: object = run(given, prog_name, complete_var)
        except click.ClickException as error:
            code = error.exit_code
            with suppress(OSError):
                print_usage_error(error, as_json="--json" in given)
        except (click.Abort, KeyboardInterrupt):
            code = INTERRUPTED
        except OSError as error:
            if error.filename is not None:
                raise
            code = UNWRITTEN  # an error without a file name comes from printing, such as the help
        discard_unread_output()
        sys.exit(code)

    def _import_command(self, name: str) -> None:
        """Import a command with the garbage collector off, and exempt the modules from later
        collections. They live as long as the process, and scanning them again and again, also at
        exit, takes a quarter of the time of a short command.
        """
        gc.disable()
        try:
            if not name.startswith("-"):
                self.get_command(click.Context(self), name)
        finally:
            gc.freeze()
            gc.enable()

    def list_commands(self, _: click.Context) -> list[str]:
        return sorted(COMMAND_PATHS)

    def format_commands(self, _: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by task, without importing them."""
        width = max(map(len, COMMAND_PATHS))
        for heading, names in SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), SUMMARIES[name]) for name in names])

    def get_command(self, _: click.Context, cmd_name: str) -> click.Command | None:
        if not COMMAND_PATHS.get(cmd_name):  # it is marked with ``_CONTROL``, or is unknown
            control = _controls().get(cmd_name)
            if control is None:
                return None
            from flowactor.cli.commands.runs import control_command

            return control_command(control)
        module, attribute = COMMAND_PATHS[cmd_name].split(":")
        command: click.Command = getattr(import_module(f"flowactor.cli.{module}"), attribute)
        return command


@click.group(cls=Commands, epilog=EPILOG, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="flowactor", prog_name="flowactor")
def main() -> None:
    """Run durable workflows in Python, without a separate server or database.

    Run 'demo' for a quick look. Start a node with 'dev' while you develop, or with 'node' in
    production, then use the other commands to start and inspect workflows on it.
    """
