"""The manual of a release: what its archive holds, and how to run its programs.

The archive has the paths of the repository. Besides the pages and the examples, it has the
release's own tests of those examples that need a server or a command, because only these tests
know how to drive them.
"""

import json
import os
import re
import subprocess
import sys
import tarfile
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from attrs import field, frozen

from tests.docs.blocks import PROGRAM, ROOT, files_of, name, save_files
from tests.processes.addresses import free_addresses
from tests.released.releases import HERE, SUPPORTED, manual_archive_of

ARCHIVED = (
    "README.md",
    ":(glob)docs/**/*.md",
    "docs/examples",
    # These pages are for maintainers, or describe earlier versions.
    ":!docs/internals",
    ":!docs/contributing.md",
    ":!docs/changelog.md",
    # These tests may use only the public API and each other, because they are never edited.
    "tests/docs/blocks.py",
    "tests/docs/test_first_steps.py",
    "tests/examples",
    "tests/ext/agents/test_refunds.py",
    "tests/ext/django/test_example.py",
    "tests/ext/test_openai_agents.py",
    "tests/ext/test_sentry.py",
    "tests/processes/addresses.py",
)
"""The pathspecs for ``git archive``."""
PYTEST_SETTINGS = "[pytest]\naddopts = --import-mode=importlib\nmarkers =\n long\n processes\n"
DEFAULT_ADDRESS = "127.0.0.1:7400"
PROGRAM_SECONDS_MAX = 360
MOMENT = re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d(\.\d+)?")
RACING_LINES = frozenset({"released 14A"})
"""The page cancels a run right after its start, so this line may depend on timing."""
ENVIRONMENT = {
    "PYTHONHASHSEED": "0",
    # Some fragments configure a bucket, an exporter or Sentry, and must reach none of them.
    "AWS_ENDPOINT_URL": "http://127.0.0.1:1",
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test",
    "OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:1",
    "SENTRY_DSN": "",
}


@frozen
class Manual:
    """An unpacked manual. Its folder is deleted with the object."""

    version: str
    _temporary: TemporaryDirectory = field(factory=TemporaryDirectory)

    @property
    def root(self) -> Path:
        return Path(self._temporary.name).resolve()

    def pages(self) -> list[str]:
        return sorted(name(page, self.root) for page in self.root.rglob("*.md"))

    def programs(self, *, integrations: bool) -> list[str]:
        """The pages with ``python`` blocks, either about the integrations or about the rest."""
        return [
            page
            for page in self.pages()
            if page.startswith("docs/integrations/") == integrations
            if PROGRAM in files_of(self.root / page)
        ]

    def tests(self, *, integrations: bool) -> list[str]:
        """The files with the release's own tests."""
        files = sorted(name(file, self.root) for file in self.root.glob("tests/**/test_*.py"))
        return [file for file in files if file.startswith("tests/ext/") == integrations]

    def run_program(self, page: str, folder: Path, package: Path = ROOT) -> str:
        """Run the page's ``python`` blocks with the flowactor in ``package``. Returns stdout."""
        save_files(self.root / page, folder)
        move_to_free_address(folder)
        return run_python(folder, PROGRAM, path=[package])

    def run_tests(self, file: str, folder: Path) -> None:
        """Run the release's tests in this file with today's flowactor."""
        options = ("-q", "--basetemp", folder / "tests")
        run_python(folder, "-m", "pytest", *options, self.root / file, path=[self.root, ROOT])


@cache
def manual_of(version: str) -> Manual:
    manual = Manual(version)
    with tarfile.open(manual_archive_of(version)) as archive:
        archive.extractall(manual.root, filter="data")
    # Without this file, Python would merge the folder with today's tests.
    (manual.root / "tests/__init__.py").touch()
    (manual.root / "pytest.ini").write_text(PYTEST_SETTINGS)
    return manual


def cases(parts_of) -> list[tuple[str, str]]:
    """Each part that the function finds in a supported manual, with its version. The part comes
    first, so that ``tests/soak.txt`` can name it for all versions.
    """
    return [(part, version) for version in SUPPORTED for part in parts_of(manual_of(version))]


def outputs_file(version: str) -> Path:
    """The file that says what the programs of the pages printed in the release."""
    return HERE / f"surface/{version}/manual_outputs.json"


def released_output(version: str, page: str) -> list[str]:
    return json.loads(outputs_file(version).read_text())[page]


def comparable(output: str) -> list[str]:
    """The lines without the current time, and sorted, because concurrent steps print too."""
    lines = MOMENT.sub("TIME", output).splitlines()
    return sorted(line for line in lines if line not in RACING_LINES)


def move_to_free_address(folder: Path) -> str:
    """Keep the saved files away from a node that the developer runs. Returns the new address."""
    [address] = free_addresses(1)
    for file in folder.glob("*.py"):
        file.write_text(file.read_text().replace(DEFAULT_ADDRESS, address))
    return address


def run_python(folder: Path, *arguments, path=(ROOT,)) -> str:
    """Run Python in the folder, and return stdout. The assertion quotes the output of a failure."""
    [unused] = free_addresses(1)  # for a program that would connect to the default address
    variables = {"PYTHONPATH": os.pathsep.join(map(str, path)), "FLOWACTOR_CONNECT": unused}
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=folder,
        env=os.environ | ENVIRONMENT | variables,
        capture_output=True,
        text=True,
        check=False,
        timeout=PROGRAM_SECONDS_MAX,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
