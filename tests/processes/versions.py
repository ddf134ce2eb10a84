"""Two versions of flowactor side by side: that of the checkout, and one that was released."""

import os
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import attrs
from attrs import frozen

from flowactor.limits import OLDEST_RELEASE
from tests.processes.nodes import ROOT, Process, Start
from tests.processes.warm import WarmStarter, warm_starter
from tests.released.releases import archive_of

COMMAND_SECONDS_MAX = 60


@frozen
class Version:
    """Starts processes with the code in ``folder``, and the app and clients in module ``load``."""

    name: str
    folder: Path
    warm: WarmStarter
    load: str

    @property
    def code(self) -> str:
        """Where its processes say that their package is."""
        return str(self.folder / "flowactor")

    def node(self, start: Start) -> Process:
        """A node that notes digests of its states beside its data directory."""
        options = start.arguments[2:]  # after: node --json
        data = options[options.index("--data") + 1]
        more = ("--digests", f"{data}.{self.name}", "--load", self.load)
        return self.warm(attrs.evolve(start, arguments=["be-node", *options, *more]))

    def client(self, start: Start) -> Process:
        """A client that runs errands, with its facts on stdout."""
        arguments = ["be-client", *start.arguments[2:], "--load", self.load]
        return self.warm(attrs.evolve(start, arguments=arguments))

    def worker(self, start: Start) -> Process:
        """A worker, as the command line starts it."""
        return self.warm(attrs.evolve(start, arguments=["worker", *start.arguments[1:]]))

    def run(self, folder: Path, *arguments: str) -> tuple[int, str, str]:
        """Run a command line to its end: exit code, stdout and stderr."""
        out, err = folder / "command.out", folder / "command.err"
        with out.open("wb") as stdout, err.open("wb") as stderr:
            process = self.warm(Start(arguments, ROOT, os.environ, stdout, stderr))
        try:
            code = process.wait(COMMAND_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            process.kill()
            raise
        return code, out.read_text(), err.read_text()


@contextmanager
def versions(
    folder: Path, version: str = OLDEST_RELEASE, load: str = "tests.processes.errands"
) -> Iterator[tuple[Version, Version]]:
    """The released version, unpacked into ``folder``, and today's."""
    with tarfile.open(archive_of(version)) as archive:
        archive.extractall(folder, filter="data")
    member = "tests.processes.member"
    with warm_starter(ROOT, member, folder) as old, warm_starter(ROOT, member) as new:
        yield Version("released", folder, old, load), Version("today", ROOT, new, load)
