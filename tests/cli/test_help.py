"""The list of commands in ``flowactor --help``."""

from click.testing import CliRunner

from flowactor.cli.main import COMMAND_PATHS, main
from flowactor.machine.requests import CONTROLS
from tests.cli.generate import generated


def test_the_generated_lists_are_current():
    """The summaries and the reference's table match the commands."""
    stale = [path.name for path, text in generated().items() if path.read_text() != text]
    assert not stale, "run python -m tests.cli.generate"


def test_every_control_has_a_heading():
    """A new control works without an entry, but ``--help`` would not list it."""
    missing = {control.command for control in CONTROLS} - COMMAND_PATHS.keys()
    assert not missing, "add these to SECTIONS in flowactor/cli/main.py"


def test_help_groups_the_commands_by_task():
    """Each command is listed once, and the ways to try again are listed together."""
    text = CliRunner().invoke(main, ["--help"]).output
    assert [name for name in COMMAND_PATHS if text.count(f"\n  {name} ") != 1] == []
    repair = text.partition("Repair runs:")[2].partition("\n\n")[0]
    for name in ("retry-now", "fork", "resume", "redeliver", "skip"):
        assert f"\n  {name} " in repair
