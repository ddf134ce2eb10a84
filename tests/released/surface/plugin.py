"""What flowactor's plugin brings to pytest. ``python -m pytest -p`` this module tells, and ends."""

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

PLACE = "SURFACE_OF_PLUGIN"
FIXTURE = re.compile(r"^(\w+) \[(\w+) scope\] -- .*flowactor/testing/", re.MULTILINE)
ALONE = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
ROOT = Path(__file__).parents[3]


def describe() -> dict[str, str]:
    """Fixtures with their scope, options with their type, and the marker with its options."""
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
            f"fixture {name}": f": {scope}" for name, scope in FIXTURE.findall(shown.stdout)
        }
        return fixtures | json.loads(told.read_text())


@pytest.hookimpl(trylast=True)
def pytest_addoption(parser: pytest.Parser) -> None:
    described = {
        f"option {name}": f": {(option.attrs().get('type') or str).__name__}"
        for option in parser.getgroup("flowactor").options
        for name in option.names()
    }
    Path(os.environ[PLACE]).write_text(json.dumps(described))


def pytest_collection_finish(session: pytest.Session) -> None:
    described = json.loads(Path(os.environ[PLACE]).read_text())
    for marker in session.config.getini("markers"):
        if marker.startswith("simulated("):
            given = marker.removeprefix("simulated(").partition("): ")[0]
            described["marker simulated"] = f"(*, {given})"
    Path(os.environ[PLACE]).write_text(json.dumps(described))
