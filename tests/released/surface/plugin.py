"""What flowactor's plugin brings to pytest. ``python -m pytest -p`` this module tells, and ends."""

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from flowactor.testing import pytest_entry

PLACE = "SURFACE_OF_PLUGIN"
FIXTURE = re.compile(r"^(\w+)(?: \[(\w+) scope\])? -- .*flowactor/testing/", re.MULTILINE)
ALONE = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
ROOT = Path(__file__).parents[3]


def describe() -> dict[str, str]:
    """Fixtures with their scope, options with their type, and markers with their options."""
    with tempfile.TemporaryDirectory() as folder:
        told = Path(folder) / "told.json"
        doors = ("-p", "flowactor.testing.pytest_entry", "-p", __name__)
        shown = subprocess.run(
            [
                sys.executable,
                "-m",
                "pytest",
                *doors,
                "-p",
                "no:cacheprovider",
                "--fixtures",
                folder,
            ],
            cwd=folder,
            env=os.environ | ALONE | {PLACE: str(told), "PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
            check=True,
        )
        fixtures = {
            f"fixture {name}": f": {scope or 'function'}"
            for name, scope in FIXTURE.findall(shown.stdout)
        }
        return fixtures | json.loads(told.read_text())


@pytest.hookimpl(trylast=True)
def pytest_addoption(parser: pytest.Parser) -> None:
    described = {
        f"option {name}": f": {(option.attrs().get('type') or str).__name__}"
        for option in parser.getgroup("flowactor").options
        for name in option.names()
    }

    def note(name: str, action: str = "store", **_: object) -> None:
        described[f"option {name} with the action {action}"] = ": str"

    group = SimpleNamespace(addoption=note)  # pytest does not keep the name of an action
    pytest_entry.pytest_addoption(SimpleNamespace(getgroup=lambda _: group))
    Path(os.environ[PLACE]).write_text(json.dumps(described))


def pytest_collection_finish(session: pytest.Session) -> None:
    described = json.loads(Path(os.environ[PLACE]).read_text())
    for marker in session.config.getini("markers"):
        if marker in (pytest_entry.MARKER, pytest_entry.CRASH_MARKER):
            name, _, given = marker.partition("): ")[0].partition("(")
            described[f"marker {name}"] = f"(*, {given})"
    Path(os.environ[PLACE]).write_text(json.dumps(described))
