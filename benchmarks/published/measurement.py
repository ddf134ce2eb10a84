"""Runs the scripts for one published table, and describes what they were run on."""

import shlex
import subprocess
import sys
from dataclasses import dataclass, field
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path
from typing import TypeVar

from support.common import describe_machine, progress
from support.tables import Table, tables_in

from published.pages import ROOT

T = TypeVar("T")


@dataclass
class Measurement:
    """The options of ``publish.py``, and the versions of other tools that have taken part.

    Attributes:
        folder: an empty folder for the data of the scripts.
    """

    folder: Path
    is_trial: bool
    rounds: int
    against: str | None
    peers: Path | None
    tools: list[str] = field(default_factory=list)
    has_rounds: bool = False

    def size(self, published: T, trial: T) -> T:
        return trial if self.is_trial else published

    def output(self, command: str, *paths: Path) -> str:
        """Run a script of ``benchmarks/``. Each ``{}`` in the command stands for a path."""
        script, *words = shlex.split(command.format(*(shlex.quote(str(x)) for x in paths)))
        progress(f"python benchmarks/{script} {shlex.join(words)}")
        program = [sys.executable, ROOT / "benchmarks" / script, *words]
        done = subprocess.run(program, stdout=subprocess.PIPE, text=True, check=False)
        progress(done.stdout)
        if done.returncode:
            raise ChildProcessError(f"{script} has failed with exit code {done.returncode}")
        return done.stdout

    def tables(self, command: str, *paths: Path) -> list[Table]:
        return tables_in(self.output(command, *paths))

    def table(self, command: str, *paths: Path) -> Table:
        """The first table that a script prints."""
        return self.tables(command, *paths)[0]

    def in_rounds(self, command: str) -> str:
        self.has_rounds = True
        return f"{command} --rounds {self.rounds}"

    def uses(self, *packages: str) -> None:
        self.tools += [f"{name} {version(name)}" for name in packages]

    def describe(self) -> str:
        commit = git("rev-parse", "--short=8", "HEAD")
        changes = " with uncommitted changes" if git("status", "--short", "flowactor") else ""
        code = f"flowactor at commit `{commit}`{changes}"
        tools = "".join(f", {each}" for each in dict.fromkeys(self.tools))
        is_median = self.has_rounds and self.rounds > 1
        method = f"Medians of {self.rounds} rounds" if is_median else "Single measurements"
        return f"*{method}, {datetime.now(UTC):%Y-%m-%d}: {code}{tools}, {describe_machine()}.*"


def git(*words: str) -> str:
    return subprocess.check_output(["git", "-C", ROOT, *words], text=True).strip()  # noqa: S607
