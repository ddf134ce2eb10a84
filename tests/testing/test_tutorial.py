"""The testing guide is correct: its files are the examples, and its commands print what it shows.

Simulations are deterministic, so seeds, times and counts are compared too. After a change to the
simulator, update the numbers with

    pytest tests/testing/test_tutorial.py -m "" --rewrite-tutorial

This works as long as the words are the same. Check that the prose around the numbers still fits.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from importlib.metadata import entry_points
from pathlib import Path

import pytest

from tests.docs.blocks import PROGRAM, files_of
from tests.examples.programs import without_load_warnings

DOCS = Path(__file__).parents[2] / "docs"
PAGES = (DOCS / "guides/testing.md", DOCS / "guides/crash_test.md")
PAGE = "".join(page.read_text() for page in PAGES)
"""The second page continues the example of the first."""
EXAMPLES = DOCS / "examples/billing"
CONSOLE = re.compile(r"^```console\n\$ (.*?)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
FILE = re.compile(r'^```py\n(""".*?)^```$', re.DOTALL | re.MULTILINE)
NUMBER = re.compile(r"\b[0-9a-f]{16,32}\b|\d+(?:[.,]\d+)*")

DIFF = re.compile(r"^-(.*)\n\+(.*)$", re.MULTILINE)
FILES = ("billing", "test_order", "test_charge")


def as_pattern(output, number=re.escape):
    """What the page shows; three dots stand for anything.

    Args:
        output: of a command, as the page has it.
        number: the pattern for one of its numbers.
    """

    def piece(text):
        words, numbers = NUMBER.split(text), NUMBER.findall(text)
        return "".join(
            re.escape(word) + (number(numbers[place]) if place < len(numbers) else "")
            for place, word in enumerate(words)
        )

    parts = map(piece, output.rstrip("\n").split("..."))
    return re.compile("(?s:.*?)".join(parts) + r"\s*")


def renewed(output, printed):
    """What the page shows with the numbers of what was printed; None if there are other words."""
    found = as_pattern(output, lambda _: f"({NUMBER.pattern})").fullmatch(printed)
    numbers = iter(found.groups() if found else ())
    return NUMBER.sub(lambda _: next(numbers), output) if found else None


def compare(page, output, printed, rewrite):
    """Fail unless ``printed`` is what the page shows; or have the page show its numbers."""
    if rewrite and (new := renewed(output, printed)):
        page.write_text(page.read_text().replace(output, new))
        output = new
    assert as_pattern(output).fullmatch(printed), f"see --rewrite-tutorial:\n{printed}"


@pytest.fixture
def folder(tmp_path):
    for name in FILES:
        shutil.copy(EXAMPLES / f"{name}.py", tmp_path)
    return tmp_path


def run(command, folder):
    words = shlex.split(command)
    assert words[0] in {"flowactor", "pytest"}
    installed = any(found.name == "flowactor" for found in entry_points(group="pytest11"))
    plugins = {} if installed else {"PYTEST_PLUGINS": "flowactor.testing.pytest_entry"}
    environment = os.environ | plugins | {"PYTHONPATH": str(DOCS.parent), "COLUMNS": "100"}
    done = subprocess.run(
        [sys.executable, "-m", *words],
        cwd=folder,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert without_load_warnings(done.stderr) == ""
    return done.stdout


COMMANDS = range(len(CONSOLE.findall(PAGE)))


@pytest.mark.long
@pytest.mark.parametrize("place", COMMANDS, ids=lambda place: f"command {place + 1}")
def test_commands_of_the_tutorial_print_what_it_shows(place, folder, rewrite_tutorial):
    """Each command, on the shop as it is at that point of the page, to the last digit."""
    told = list(CONSOLE.finditer(PAGE))[place]
    if (fix := DIFF.search(PAGE)).start() < told.start():
        app = folder / "billing.py"
        app.write_text(app.read_text().replace(*fix.groups()))
    command, output = told.groups()
    [page] = [page for page in PAGES if told[0] in page.read_text()]
    compare(page, output, run(command, folder), rewrite_tutorial)
    assert not (folder / "data").exists()


@pytest.mark.long
def test_the_larger_shop(tmp_path):
    """Both of its tests find its bug with the flag. The real data directory is not touched."""
    shutil.copytree(DOCS / "examples/shop", tmp_path, dirs_exist_ok=True)
    printed = run("pytest -q test_step.py test_api.py --crash-test", tmp_path)
    assert printed.count("crash in step `charge` after the commit to payments (shop.py:28)") >= 2
    assert "payments has 2 rows instead of 1" in printed
    assert not (tmp_path / "data").exists()


def test_files_of_the_tutorial_are_the_examples():
    """What a reader saves is what is type-checked and run here."""
    assert FILE.findall(PAGE) == [(EXAMPLES / f"{name}.py").read_text() for name in FILES]


def test_the_readme_shows_the_same_example():
    """Its command, output and fix are those of the guide, and its step is that of the shop."""
    readme = (DOCS.parent / "README.md").read_text()
    [console] = CONSOLE.findall(readme)
    assert console in CONSOLE.findall(PAGE)
    [diff] = re.findall(r"(?s)```diff\n(.*?)```", readme)
    assert DIFF.findall(diff) == DIFF.findall(PAGE)
    before = "".join(line[1:] for line in diff.splitlines(keepends=True) if line[0] != "+")
    assert before in (EXAMPLES / "billing.py").read_text()


@pytest.mark.long
def test_the_tests_of_the_page_on_simulated_clusters_pass(tmp_path):
    """Its blocks, saved as one file, are two tests that pytest can run."""
    program = files_of(DOCS / "guides/simulated_clusters.md")[PROGRAM]
    (tmp_path / "test_page.py").write_text(program)
    assert "2 passed" in run("pytest -q", tmp_path)


def test_what_is_shown_is_compared():
    """Words and numbers alike; only three dots stand for anything."""
    pattern = as_pattern("seed 12 failed: ...\nat 1.5 s")
    assert pattern.fullmatch("seed 12 failed: a\nb\nat 1.5 s\n")
    assert not pattern.fullmatch("seed 7 failed: a\nb\nat 1.5 s\n")
    assert not pattern.fullmatch("seed 12 passed: a\nb\nat 1.5 s\n")
    assert not pattern.fullmatch("seed 12 failed: a\nb\nat 1.50 s\n")


def test_numbers_alone_are_written_anew():
    """Other words are for people to look at."""
    told = "seed 12 failed: ...\nrun 0123456789abcdef at 1.5 s\n"
    printed = "seed 7 failed: 3 times\nrun fedcba9876543210 at 0.25 s\n"
    assert renewed(told, printed) == "seed 7 failed: ...\nrun fedcba9876543210 at 0.25 s\n"
    assert renewed(told, printed.replace("failed", "passed")) is None
