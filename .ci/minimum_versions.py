"""Prints pip constraints that pin each dependency of flowactor to its declared minimum version."""

import re
import sys
import tomllib
from pathlib import Path

project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]
extras = [needs for name, needs in project["optional-dependencies"].items() if name != "dev"]
for requirements in (project["dependencies"], *extras):
    for requirement in requirements:
        minimum = re.match(r"([\w.-]+)(?:\[.*\])?>=([\d.]+)", requirement)
        if minimum is None:
            sys.exit(f"pyproject.toml: {requirement!r} needs a minimum version, as in 'name>=1.2'")
        sys.stdout.write(f"{minimum[1]}=={minimum[2]}\n")
# Tests need FastAPI. Without this bound, pip tries dozens of releases to fit the old Starlette.
sys.stdout.write("fastapi<0.117\n")
