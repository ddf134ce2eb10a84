"""Records the current commit as a release, so that later versions are tested against it.

The command writes the data fixtures of a new level, pins the surface, archives the package and the
manual, runs the tests of compatibility, and commits the new files. If a step fails, fix the cause
and run the command again. docs/contributing.md says what to do beforehand.
"""

import argparse
import json
import lzma
import os
import re
import shlex
import subprocess
import sys
import tomllib

from flowactor.limits import LEVEL
from tests.released.manual.archive import ARCHIVED
from tests.released.releases import HERE, TABLE, archive_of

ROOT = HERE.parents[1]
LEVELS_PAGE = ROOT / "docs/internals/levels.md"
FORMAT_ROWS = re.compile(r"^\| format and level .*\n(?:\|.*\n)+", re.MULTILINE)


def git(*arguments) -> bytes:
    return subprocess.check_output(["git", *arguments], cwd=ROOT)


def run_module(*arguments) -> None:
    """Run ``python -m`` with the code of this checkout, whichever flowactor is installed."""
    shown = shlex.join(["python", "-m", *map(str, arguments)])
    sys.stderr.write(f"[release] {shown}\n")
    command = [sys.executable, "-m", *arguments]
    if subprocess.call(command, cwd=ROOT, env=os.environ | {"PYTHONPATH": str(ROOT)}):
        sys.exit(f"`{shown}` failed, so nothing was committed")


def obstacle(releases: dict, version: str, level: int, *, updates_archive: bool) -> str:
    """Why this version cannot be recorded. Empty if it can."""
    latest = list(releases)[-1]
    released_level = releases[latest]["level"]
    if updates_archive:
        if (version, level) != (latest, released_level):
            return f"--update-archive needs the latest release, {latest} at level {released_level}"
    elif version in releases:
        return f"{version} is already released: set a new version in pyproject.toml, and commit it"
    elif level not in (released_level, released_level + 1):
        return (
            f"a release adds at most one level, but {latest} has {released_level}, not {level - 1}"
        )
    elif level > released_level:
        for name in (f"make_data_{level}.py", f"test_data_{level}.py"):
            if not (HERE / name).exists():
                return f"level {level} needs tests/released/{name}: see the README.md there"
    return ""


def with_released_level(page: str, level: int, version: str) -> str:
    """The page on levels, with the version in the row of this level."""
    before, heading, changes = page.partition("## Changes of each level")
    changes, count = re.subn(rf"(?m)^\| {level} \| [^|]+ \|", f"| {level} | {version} |", changes)
    if count != 1:
        sys.exit(f"the table in {LEVELS_PAGE} needs one row for level {level}")
    return before + heading + changes


def with_data_format(page: str, level: int, version: str, commit: str) -> str:
    """The page on levels, with a row for this format. It replaces the row of a failed attempt."""
    [table] = FORMAT_ROWS.findall(page)
    rows = [row for row in table.splitlines() if not row.startswith(f"| {level} |")]
    return page.replace(table, "\n".join([*rows, f"| {level} | {version} | {commit} |\n"]))


def freeze_level(version: str, commit: str) -> None:
    page = with_released_level(LEVELS_PAGE.read_text(), LEVEL, version)
    LEVELS_PAGE.write_text(with_data_format(page, LEVEL, version, commit))
    run_module(f"tests.released.make_data_{LEVEL}")


def main() -> None:
    parser = argparse.ArgumentParser("python -m tests.released.release", description=__doc__)
    parser.add_argument(
        "--update-archive",
        action="store_true",
        help="after a last fix, archive the latest release again; its data and surface stay",
    )
    updates_archive = parser.parse_args().update_archive
    if changed := git("status", "--short", "--", "flowactor", "pyproject.toml", *ARCHIVED):
        sys.exit(f"a release is a commit, so commit these changes first:\n{changed.decode()}")
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    commit = git("rev-parse", "--short=8", "HEAD").decode().strip()
    # A failed attempt may have left its version in the file, so read the committed table.
    releases = json.loads(git("show", f"HEAD:{TABLE.relative_to(ROOT)}"))
    if problem := obstacle(releases, version, LEVEL, updates_archive=updates_archive):
        sys.exit(problem)

    if all(release["level"] < LEVEL for release in releases.values()):
        freeze_level(version, commit)
    if not updates_archive:
        run_module("tests.released.make_surface", version)
    package = git("archive", "HEAD", "flowactor")
    archive_of(version).write_bytes(lzma.compress(package, preset=9 | lzma.PRESET_EXTREME))
    releases[version] = {"level": LEVEL, "commit": commit}
    TABLE.write_text(json.dumps(releases, indent=2) + "\n")
    run_module("tests.released.make_manual", version)
    run_module("tests.released.make_killed")

    run_module("pytest", "-m", "", HERE, *sorted(ROOT.glob("tests/processes/test_upgrade*.py")))
    run_module("pytest", "-m", "", *sorted(ROOT.glob("tests/ext/**/test_released.py")))
    paths = (HERE, LEVELS_PAGE)
    why = "Later versions must open its data, keep its surface and share a cluster with it."
    git("add", "--", *paths)
    git("commit", "-m", f"Record {commit} as version {version}", "-m", why, "--", *paths)
    sys.stderr.write(f"[release] {commit} is version {version}, at level {LEVEL}\n")


if __name__ == "__main__":
    main()
