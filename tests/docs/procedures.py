"""Finds the procedures in the operating pages, and runs their commands as an operator would.

A section is a procedure if it has numbered steps or commands. A command is a line of an ``sh``
block, a ``$`` line of a ``console`` block, or inline code like ``flowactor resume ID``. Only
addresses and placeholders are replaced before it runs.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path

from attrs import Factory, define

import flowactor as fa
from tests.docs.blocks import DOCS
from tests.processes.addresses import free_addresses
from tests.processes.nodes import Process, Start, Starter
from tests.waiting import until

PATIENCE_SECONDS = 60
DEFAULT_ADDRESS = "127.0.0.1:7400"
ADDRESS = re.compile(r"\b\d+\.\d+\.\d+\.\d+:\d+\b")
FENCED = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
INLINE = re.compile(
    r"`(flowactor (?!(?:backup|cert|groups|members) (?:create|remove|restore)`)[^`\s]+\s[^`]+)`"
)
"""A name alone, such as ``flowactor node``, only refers to a command."""
STEP = re.compile(r"^\d+\. (.*)", re.MULTILINE)
OF_THE_SYSTEM = ("pip ", "python3 -m venv ", "useradd ", "install ", "sudo ", "docker ", "kubectl ")
"""These need root or a network. ``tests/deploy`` runs the files that they install."""


@define
class Procedure:
    """The commands of a section, each with the output that the page shows, and its steps."""

    commands: dict[str, str] = Factory(dict)
    steps: list[str] = Factory(list)


def parse(text: str) -> dict[str, Procedure]:
    """Return the procedures of a page by the anchors of their sections."""
    blocks = []

    def set_aside(block: re.Match[str]) -> str:
        blocks.append(block.groups())
        return f"\0{len(blocks) - 1}\0"

    _, *parts = re.split(r"(?m)^#+ (.+)$", FENCED.sub(set_aside, text))
    found = {}
    for heading, body in zip(parts[::2], parts[1::2], strict=True):
        procedure = Procedure(steps=STEP.findall(body))
        for number in re.findall(r"\0(\d+)\0", body):
            procedure.commands |= commands_in(*blocks[int(number)])
        for inline in INLINE.findall(body):
            procedure.commands.setdefault(" ".join(inline.split()), "")
        for command in [each for each in procedure.commands if each.startswith(OF_THE_SYSTEM)]:
            del procedure.commands[command]
        if procedure.commands or procedure.steps:
            found[re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")] = procedure
    return found


def commands_in(language: str, code: str) -> dict[str, str]:
    commands: dict[str, str] = {}
    lines = code.replace("\\\n", " ").splitlines() if language in {"sh", "bash", "console"} else []
    for line in filter(None, map(str.strip, lines)):
        if language == "console" and not line.startswith("$ "):
            commands[next(reversed(commands))] += f"{line}\n"
        elif command := re.sub(r"(^|\s+)#.*", "", line.removeprefix("$ ")):
            commands[command] = ""
    return commands


@cache
def procedures() -> dict[str, Procedure]:
    """Return all procedures, by names like ``cluster.md#groups``."""
    pages = sorted((DOCS / "operating").glob("*.md"))
    return {
        f"{page.name}#{anchor}": procedure
        for page in pages
        for anchor, procedure in parse(page.read_text()).items()
    }


@define
class Running:
    """A process, with the command line that started it and the files of its output."""

    command: str
    process: Process
    stdout: Path
    stderr: Path

    def wait(self, code: int = 0) -> str:
        """Wait for the exit code, and return stdout."""
        assert self.process.wait(PATIENCE_SECONDS) == code, self.said()
        return self.stdout.read_text()

    def terminate(self) -> None:
        self.process.send_signal(signal.SIGTERM)

    def stop(self) -> None:
        self.terminate()
        self.wait()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def serving(self) -> "Running":
        """Wait until a node has printed its first line."""
        until(lambda: self.stdout.read_text() or self.process.poll() is not None)
        assert self.process.poll() is None, self.said()
        return self

    def said(self) -> str:
        return f"$ {self.command}\n{self.stdout.read_text()}{self.stderr.read_text()[-2000:]}"


class Operator:
    """Follows some sections in one folder, and remembers which commands and steps are left.

    Attributes:
        environment: the variables of all commands.
    """

    def __init__(self, folder: Path, starter: Starter, sections: Iterable[str]) -> None:
        self.folder, self._starter = folder, starter
        chosen = [procedures()[name] for name in sections]
        self._shown = {key: out for each in chosen for key, out in each.commands.items()}
        self.left = [*self._shown, *(step for each in chosen for step in each.steps)]
        self._addresses: dict[str, str] = {}
        self._started: list[Running] = []
        self.environment = os.environ | {"FLOWACTOR_CONNECT": self.local("127.0.0.1:7401")}
        shutil.copy(DOCS / "examples/orders.py", folder)

    def local(self, text: str) -> str:
        """Replace each address of the pages by its own free port on loopback."""
        for address in ADDRESS.findall(text):
            if address not in self._addresses:
                [self._addresses[address]] = free_addresses(1)
        return ADDRESS.sub(lambda found: self._addresses[found[0]], text)

    def step(self, words: str) -> None:
        """Note that the test now follows the numbered step with these words."""
        [step] = [each for each in self.left if words in each and each not in self._shown]
        self.left.remove(step)

    def command(self, words: str, replaced: dict[str, str] | None = None) -> str:
        """Return the first command with these words, preferably one that has not run yet."""
        found = [each for each in self._shown if words in each]
        assert found, f"these sections have no command with {words!r}"
        command = min(found, key=lambda each: each not in self.left)
        with suppress(ValueError):
            self.left.remove(command)
        for old, new in (replaced or {}).items():
            assert old in command, f"{command!r} has no {old!r}"
            command = command.replace(old, new)
        return command

    def run(self, words: str, replaced: dict[str, str] | None = None, code: int = 0) -> str:
        """Run a command of the pages to its end, and return its output."""
        return self.type(self.command(words, replaced)).wait(code)

    def run_as_shown(self, words: str) -> None:
        """Run a command, and compare its output with the page."""
        command = self.command(words)
        assert self.type(command).wait() == self._shown[command]

    def start(self, words: str, replaced: dict[str, str] | None = None) -> Running:
        """Start a node with a command of the pages, and wait until it listens."""
        return self.type(self.command(words, replaced)).serving()

    def type(self, command: str) -> Running:
        """Start any command. This is for actions that a page describes in words."""
        if command.startswith("flowactor node") and "--listen" not in command:
            command += f" --listen {DEFAULT_ADDRESS}"
        words, environment = shlex.split(self.local(command)), dict(self.environment)
        while "=" in words[0]:
            environment.update([words.pop(0).split("=", 1)])
        program, *arguments = (each for word in words for each in self._expanded(word))
        out, err = (self.folder / f"{len(self._started)}.{name}" for name in ("out", "err"))
        with out.open("wb") as stdout, err.open("wb") as stderr:
            if program == "flowactor":
                process = self._starter(Start(arguments, self.folder, environment, stdout, stderr))
            else:
                process = subprocess.Popen(
                    ["sh", "-c", self.local(command)],
                    cwd=self.folder,
                    env=environment | {"no_proxy": "127.0.0.1"},
                    stdout=stdout,
                    stderr=stderr,
                )
        self._started.append(Running(command, process, out, err))
        return self._started[-1]

    def _expanded(self, word: str) -> list[str]:
        found = self.folder.glob(word) if word.endswith("/*") else ()
        return sorted(map(str, found)) or [word]

    def connect(self, address: str = "127.0.0.1:7401", **options: object):
        """Return a client of the node at an address of the pages."""
        return fa.sync.connect(self.local(address), connect_timeout=PATIENCE_SECONDS, **options)

    def close(self) -> None:
        for running in self._started:
            sys.stdout.write(running.said())  # pytest shows this if the test has failed
            running.kill()
